//! The operator commands: inspect locks, force-release them, and reopen windows.

mod doctor;
mod migrate;
mod table;
mod watch;

use std::fmt::Write as _;
use std::io::IsTerminal as _;
use std::time::Duration;

use lockattr::Locker;
use lockattr::lease::{FencingToken, Forced, Record, RecordState, Reopened};
use serde_json::{Value, json};

pub(crate) use self::doctor::doctor;
pub(crate) use self::migrate::migrate;
pub(crate) use self::watch::watch;
use crate::args::StoreArguments;
use crate::exit::{BUSY, CommandOutput, Failure, print_stderr};
use crate::format::{
    BOLD, DIM, describe_holder, duration_to_json_millis, escape_control_chars, format_rounded_duration,
    holder_json, holders, record_json, remaining_ttl_or_min_hold, shell_quote, styled,
};
use crate::store::{describe_store, open_existing};
use crate::store_url::redact_and_escape_key;

/// The number of records to read per request.
const PAGE_SIZE: usize = 1000;

pub(crate) async fn list(store: &StoreArguments, prefix: &str, json: bool) -> Result<CommandOutput, Failure> {
    let locker = open_existing(store).await?;
    let records = list_held_or_reserved_records(&locker, prefix).await?;
    if records.is_empty() {
        warn_if_default_store(store, &locker, json);
    }
    Ok(format_lock_list(&locker, prefix, &records, json).into())
}

/// Warns that no URL is set, so the default SQLite file is in use. `LOCKATTR_URL` is easily lost under sudo or cron,
/// and the default file then looks like a store without locks.
///
/// With `--json`, the warning is printed only on a terminal, because a script may parse stdout and stderr together.
fn warn_if_default_store(store: &StoreArguments, locker: &Locker, json: bool) {
    if store.url.is_none() && (!json || std::io::stderr().is_terminal()) {
        print_stderr(&format!("neither --url nor LOCKATTR_URL is set; using {}", describe_store(locker)));
    }
}

fn format_lock_list(locker: &Locker, prefix: &str, records: &[Record], json: bool) -> String {
    if json {
        records.iter().map(record_json).collect::<Value>().to_string()
    } else if records.is_empty() {
        // The message does not quote the prefix, which may be a URL with a password that the user passed by mistake.
        let which = if prefix.is_empty() { "" } else { " with that prefix" };
        format!("No locks{which} are held in {}.", describe_store(locker))
    } else {
        table::format_records(records)
    }
}

/// Lists every record that is not free and whose key starts with `prefix`.
async fn list_held_or_reserved_records(locker: &Locker, prefix: &str) -> Result<Vec<Record>, Failure> {
    let mut records: Vec<Record> = Vec::new();
    loop {
        let after = records.last().map(|last| last.key.to_string());
        let page = locker.list(prefix, after.as_deref(), PAGE_SIZE).await?;
        let is_last = page.len() < PAGE_SIZE;
        records.extend(page);
        if is_last {
            return Ok(records);
        }
    }
}

pub(crate) async fn show(store: &StoreArguments, key: &str, json: bool) -> Result<CommandOutput, Failure> {
    let locker = open_existing(store).await?;
    let found = locker.inspect(key).await?;
    if found.as_ref().is_none_or(|found| found.state == RecordState::Free && found.window_remaining.is_none())
    {
        warn_if_default_store(store, &locker, json);
    }
    if json {
        let free = json!({
            "key": redact_and_escape_key(key), "state": "free", "holders": [], "permits": null, "held_ms": null, "expires_in_ms": null, "token": null,
        });
        return Ok(found.as_ref().map_or(free, record_json).to_string().into());
    }
    if let Some(left) = found.as_ref().and_then(|found| found.window_remaining) {
        let key = redact_and_escape_key(key);
        return Ok(format!(
            "{} is not held, but was already acquired in the current --once-per window, which ends in {}.\n\
             To allow another run, use `lockattr reopen {}`. A failed run that used --rerun-failed \
             needs no reopening.",
            styled(BOLD, &key),
            format_rounded_duration(left),
            shell_quote(&key)
        )
        .into());
    }
    let Some(found) = found.filter(|found| found.state != RecordState::Free) else {
        let name = styled(BOLD, redact_and_escape_key(key));
        return Ok(match locker.taken_without_prefix(key).await? {
            Some(other) => {
                format!("{name} is free, but {} is held; omit the locker's prefix.", styled(BOLD, other.key))
            }
            None => format!("{name} is free."),
        }
        .into());
    };
    Ok(format_record_details(&found).into())
}

fn format_record_details(found: &Record) -> String {
    let name = styled(BOLD, &found.key);
    let mut text = match &found.state {
        RecordState::Kept { .. } => format!("{name} was released, but is reserved by a minimum hold.\n"),
        _ => format!("{name} is held.\n"),
    };
    let mut line = |name: &str, value: &str| {
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "  {} {value}", styled(DIM, format!("{name:<8}")));
    };
    for by in holders(&found.state) {
        line("holder", &describe_holder(by, &by.label));
        if !by.label.is_empty() && *by.label != *found.key {
            line("label", &escape_control_chars(&by.label));
        }
    }
    if let Some(age) = crate::format::time_since_acquired(&found.state) {
        line("acquired", &format!("{} ago", format_rounded_duration(age)));
    }
    if let Some(permits) = crate::format::total_permits(&found.state) {
        line("permits", &permits.to_string());
    }
    match (&found.state, remaining_ttl_or_min_hold(&found.state)) {
        (RecordState::Kept { .. }, Some(left)) => {
            line("free", &format!("in {}", format_rounded_duration(left)));
        }
        (_, Some(left)) => line("expires", &format!("in {} unless renewed", format_rounded_duration(left))),
        _ => {}
    }
    line("token", &found.token.to_string());
    line("to break", &format!("lockattr break {} --token {}", shell_quote(&found.key), found.token));
    text
}

/// Force-releases `key` if its fencing token is `token`.
pub(crate) async fn force_release(
    store: &StoreArguments,
    key: &str,
    token: FencingToken,
    json: bool,
) -> Result<CommandOutput, Failure> {
    let locker = open_existing(store).await?;
    // Read the record before releasing it, so that the output can name who held the lease with this token.
    let before = locker.inspect(key).await?.filter(|record| record.token == token);
    let is_released = locker.force_release(key, token).await? == Forced::Released;
    if !is_released {
        warn_if_default_store(store, &locker, json);
    }
    let state = before.map_or(RecordState::Free, |record| record.state);
    let (by, left) = (holders(&state), remaining_ttl_or_min_hold(&state).unwrap_or(Duration::ZERO));
    let code = if is_released { 0 } else { BUSY };
    let text = if json {
        let (holder_list, may_run) = if is_released { (by, left) } else { (Vec::new(), Duration::ZERO) };
        let holder_list: Vec<_> = holder_list.into_iter().map(holder_json).collect();
        json!({ "ended": is_released, "holders": holder_list, "may_run_ms": duration_to_json_millis(may_run) })
            .to_string()
    } else if !is_released {
        format!(
            "Nothing was released: {} is not held in {} with token {token}.\nRun `lockattr show {}` for the current \
             token.",
            styled(BOLD, redact_and_escape_key(key)),
            describe_store(&locker),
            shell_quote(&redact_and_escape_key(key))
        )
    } else if by.is_empty() {
        format!("{} is free.", styled(BOLD, key))
    } else {
        let holder_list: Vec<_> = by.into_iter().map(|by| describe_holder(by, key)).collect();
        format!(
            "{} is free. It was held by {}.\nThe holder will detect the loss within {}, but may keep running. Stop \
             that process first if the work must not overlap.",
            styled(BOLD, key),
            holder_list.join(" and "),
            format_rounded_duration(left)
        )
    };
    Ok(CommandOutput { text, code })
}

/// Reopens the `--once-per` window of `key`.
pub(crate) async fn reopen(store: &StoreArguments, key: &str, json: bool) -> Result<CommandOutput, Failure> {
    let locker = open_existing(store).await?;
    let outcome = locker.reopen(key).await?;
    if outcome == Reopened::NotUsed {
        warn_if_default_store(store, &locker, json);
    }
    let key = redact_and_escape_key(key);
    let name = styled(BOLD, &key);
    let (reason, text) = match outcome {
        Reopened::Reopened => (None, format!("Reopened the window of {name}; its job can run once more.")),
        Reopened::NotUsed => (
            Some("not_used"),
            format!("Nothing was reopened: {name} has no used window in {}.", describe_store(&locker)),
        ),
        _ => (
            Some("taken"),
            format!(
                "Nothing was reopened: {name} is held.\nWait until it is free, or run `lockattr show {}` to see how \
                 to break the lock.",
                shell_quote(&key)
            ),
        ),
    };
    let text =
        if json { json!({ "reopened": reason.is_none(), "reason": reason }).to_string() } else { text };
    Ok(CommandOutput { text, code: if reason.is_none() { 0 } else { BUSY } })
}
