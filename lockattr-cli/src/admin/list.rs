//! `lockattr list`: the held locks, and optionally the free keys with a recent run.

use std::io::{IsTerminal as _, stdout};
use std::time::Duration;

use lockattr::lease::{Record, RecordState};
use lockattr::{LockError, Locker};

use super::doctor::PROBE_KEY;
use super::table;
use crate::args::StoreArguments;
use crate::exit::{CommandOutput, Failure};
use crate::format::{describe_pause, format_exact_duration, holders};
use crate::store::{describe_store, open_existing};

pub(crate) async fn list(
    store: &StoreArguments,
    prefix: &str,
    recent: Option<Duration>,
    json: bool,
) -> Result<CommandOutput, Failure> {
    let locker = open_existing(store).await?;
    let mut records = list_records(&locker, prefix, recent).await?;
    if !prefix.starts_with("lockattr") {
        records.retain(|record| !is_left_by_doctor(record));
    }
    if !json && stdout().is_terminal() {
        // The last rows stay on the screen, however many minimum holds precede them.
        records.sort_by_key(is_held);
    }

    let mut lines = vec![format_lock_list(&locker, prefix, recent, &records, json)];
    if !json {
        lines.extend(records.iter().filter_map(|record| describe_pause(store, record)));
    }
    Ok(lines.join("\n").into())
}

pub(crate) async fn list_waiting(
    store: &StoreArguments,
    prefix: &str,
    json: bool,
) -> Result<CommandOutput, Failure> {
    let locker = open_existing(store).await?;
    let records = locker.list_waiting(prefix).await.map_err(|error| match error {
        // The library's remedy is an option in Rust.
        LockError::Unsupported { store, .. } => Failure::usage(format!(
            "this {store} store does not record who waits; omit --waiting to see the held locks"
        )),
        error => error.into(),
    })?;
    Ok(if records.is_empty() && !json {
        format!(
            "No waiting process is recorded{} in {}.\nSome stores record them only under heavy contention.\nTasks that wait behind their own process are not counted.",
            if prefix.is_empty() { "" } else { " for this prefix" },
            describe_store(&locker)
        )
    } else {
        format_lock_list(&locker, prefix, None, &records, json)
    }
    .into())
}

pub(super) fn is_held(record: &Record) -> bool {
    !holders(&record.state).is_empty()
}

fn is_left_by_doctor(record: &Record) -> bool {
    record.state == RecordState::Free
        && (&*record.key == PROBE_KEY || record.key.starts_with("lockattr-self-test:"))
}

pub(super) fn format_lock_list(
    locker: &Locker,
    prefix: &str,
    recent: Option<Duration>,
    records: &[Record],
    json: bool,
) -> String {
    if json {
        serde_json::json!(records).to_string()
    } else if records.is_empty() {
        // The message does not quote the prefix, which may be a URL with a password that the user passed by mistake.
        let which = if prefix.is_empty() { "" } else { " with that prefix" };
        let or_recent =
            recent.map_or_default(|time| format!(" or were used within {}", format_exact_duration(time)));
        let hint = if prefix.contains(['*', '{']) {
            "\nA prefix is not a pattern: end it before any `*` or `{`."
        } else {
            ""
        };
        format!("No locks{which} are held{or_recent} in {}.{hint}", describe_store(locker))
    } else {
        table::format_records(records, recent.is_some())
    }
}

/// Lists every record whose key starts with `prefix`, and that is not free or whose last run started within `recent`.
pub(super) async fn list_records(
    locker: &Locker,
    prefix: &str,
    recent: Option<Duration>,
) -> Result<Vec<Record>, Failure> {
    let page_size = locker.list_page_size();
    let mut records: Vec<Record> = Vec::new();
    loop {
        let after = records.last().map(|last| last.key.to_string());
        let page = match recent {
            Some(within) => locker.list_with_recent_runs(prefix, after.as_deref(), page_size, within).await?,
            None => locker.list(prefix, after.as_deref(), page_size).await?,
        };
        let is_last = page.len() < page_size;
        records.extend(page);
        if is_last {
            return Ok(records);
        }
    }
}
