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
use crate::address::typed;
use crate::args::StoreArguments;
use crate::exit::{Answer, BUSY, Failure, complain};
use crate::store::{open_existing, place_of};
use crate::text::{
    BOLD, DIM, holder, holders, left, milliseconds, person, quoted, record, shown, styled, time,
};

/// The number of records to read per request.
const PAGE: usize = 1000;

pub(crate) async fn list(store: &StoreArguments, prefix: &str, json: bool) -> Result<Answer, Failure> {
    let locker = open_existing(store).await?;
    let records = all(&locker, prefix).await?;
    if records.is_empty() {
        mention_fallback(store, &locker, json);
    }
    Ok(listed(&locker, prefix, &records, json).into())
}

/// The URL is easily lost under sudo or cron, and the default file then looks like a store without locks. The notice is
/// omitted when a script reads JSON, because it may have merged stdout and stderr.
fn mention_fallback(store: &StoreArguments, locker: &Locker, json: bool) {
    if store.url.is_none() && (!json || std::io::stderr().is_terminal()) {
        complain(&format!("neither --url nor LOCKATTR_URL is set; using {}", place_of(locker)));
    }
}

fn listed(locker: &Locker, prefix: &str, records: &[Record], json: bool) -> String {
    if json {
        records.iter().map(record).collect::<Value>().to_string()
    } else if records.is_empty() {
        // The prefix is not repeated, because it may be a misplaced URL.
        let which = if prefix.is_empty() { "" } else { " with that prefix" };
        format!("No locks{which} are held in {}.", place_of(locker))
    } else {
        table::of(records)
    }
}

/// Lists every record that is not free and whose key starts with `prefix`.
async fn all(locker: &Locker, prefix: &str) -> Result<Vec<Record>, Failure> {
    let mut records: Vec<Record> = Vec::new();
    loop {
        let after = records.last().map(|last| last.key.to_string());
        let page = locker.list(prefix, after.as_deref(), PAGE).await?;
        let is_last = page.len() < PAGE;
        records.extend(page);
        if is_last {
            return Ok(records);
        }
    }
}

pub(crate) async fn show(store: &StoreArguments, key: &str, json: bool) -> Result<Answer, Failure> {
    let locker = open_existing(store).await?;
    let found = locker.inspect(key).await?;
    if found.as_ref().is_none_or(|found| found.state == RecordState::Free && found.window_remaining.is_none())
    {
        mention_fallback(store, &locker, json);
    }
    if json {
        let free = json!({
            "key": typed(key), "state": "free", "holders": [], "permits": null, "held_ms": null, "expires_in_ms": null, "token": null,
        });
        return Ok(found.as_ref().map_or(free, record).to_string().into());
    }
    if let Some(left) = found.as_ref().and_then(|found| found.window_remaining) {
        let key = typed(key);
        return Ok(format!(
            "{} is not held, but was already acquired in the current --once-per window, which ends in {}.\n\
             To allow another run, use `lockattr reopen {}`. A failed run that used --rerun-failed \
             needs no reopening.",
            styled(BOLD, &key),
            time(left),
            quoted(&key)
        )
        .into());
    }
    let Some(found) = found.filter(|found| found.state != RecordState::Free) else {
        let name = styled(BOLD, typed(key));
        return Ok(match locker.taken_without_prefix(key).await? {
            Some(other) => {
                format!("{name} is free, but {} is held; omit the locker's prefix.", styled(BOLD, other.key))
            }
            None => format!("{name} is free."),
        }
        .into());
    };
    Ok(details(&found).into())
}

fn details(found: &Record) -> String {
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
        line("holder", &holder(by, &by.label));
        if !by.label.is_empty() && *by.label != *found.key {
            line("label", &shown(&by.label));
        }
    }
    if let Some(age) = crate::text::age(&found.state) {
        line("acquired", &format!("{} ago", time(age)));
    }
    if let Some(permits) = crate::text::permits(&found.state) {
        line("permits", &permits.to_string());
    }
    match (&found.state, left(&found.state)) {
        (RecordState::Kept { .. }, Some(left)) => line("free", &format!("in {}", time(left))),
        (_, Some(left)) => line("expires", &format!("in {} unless renewed", time(left))),
        _ => {}
    }
    line("token", &found.token.to_string());
    line("to break", &format!("lockattr break {} --token {}", quoted(&found.key), found.token));
    text
}

/// Force-releases `key` if its fencing token is `token`.
pub(crate) async fn end(
    store: &StoreArguments,
    key: &str,
    token: FencingToken,
    json: bool,
) -> Result<Answer, Failure> {
    let locker = open_existing(store).await?;
    // Read first, so that the output can name the holder of the lease with this token.
    let before = locker.inspect(key).await?.filter(|record| record.token == token);
    let is_released = locker.force_release(key, token).await? == Forced::Released;
    if !is_released {
        mention_fallback(store, &locker, json);
    }
    let state = before.map_or(RecordState::Free, |record| record.state);
    let (by, left) = (holders(&state), left(&state).unwrap_or(Duration::ZERO));
    let code = if is_released { 0 } else { BUSY };
    let text = if json {
        let (holder_list, may_run) = if is_released { (by, left) } else { (Vec::new(), Duration::ZERO) };
        let holder_list: Vec<_> = holder_list.into_iter().map(person).collect();
        json!({ "ended": is_released, "holders": holder_list, "may_run_ms": milliseconds(may_run) })
            .to_string()
    } else if !is_released {
        format!(
            "Nothing was released: {} is not held in {} with token {token}.\nRun `lockattr show {}` for the current \
             token.",
            styled(BOLD, typed(key)),
            place_of(&locker),
            quoted(&typed(key))
        )
    } else if by.is_empty() {
        format!("{} is free.", styled(BOLD, key))
    } else {
        let holder_list: Vec<_> = by.into_iter().map(|by| holder(by, key)).collect();
        format!(
            "{} is free. It was held by {}.\nThe holder will detect the loss within {}, but may keep running. Stop \
             that process first if the work must not overlap.",
            styled(BOLD, key),
            holder_list.join(" and "),
            time(left)
        )
    };
    Ok(Answer { text, code })
}

/// Reopens the `--once-per` window of `key`.
pub(crate) async fn reopen(store: &StoreArguments, key: &str, json: bool) -> Result<Answer, Failure> {
    let locker = open_existing(store).await?;
    let outcome = locker.reopen(key).await?;
    if outcome == Reopened::NotUsed {
        mention_fallback(store, &locker, json);
    }
    let key = typed(key);
    let name = styled(BOLD, &key);
    let (reason, text) = match outcome {
        Reopened::Reopened => (None, format!("Reopened the window of {name}; its job can run once more.")),
        Reopened::NotUsed => (
            Some("not_used"),
            format!("Nothing was reopened: {name} has no used window in {}.", place_of(&locker)),
        ),
        _ => (
            Some("taken"),
            format!(
                "Nothing was reopened: {name} is held.\nWait until it is free, or run `lockattr show {}` to see how \
                 to break the lock.",
                quoted(&key)
            ),
        ),
    };
    let text =
        if json { json!({ "reopened": reason.is_none(), "reason": reason }).to_string() } else { text };
    Ok(Answer { text, code: if reason.is_none() { 0 } else { BUSY } })
}
