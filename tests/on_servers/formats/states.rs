//! What each key that `tests/formats/writer.rs` leaves must mean to this release.
//!
//! Whether a window is still the current one depends on the date, so no call here asks for a used window.

use std::time::{Duration, UNIX_EPOCH};

use lockattr::lease::{Mode, Record, RecordState, RunOutcome};
use lockattr::store::custom::Store;
use lockattr::{LockBuilder, LockError, Locker, Ticket};

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Free,
    /// Free, after a run with `once_per`.
    Ran(RunOutcome),
    Held,
    Readers(usize),
    /// The number of holders, of two permits.
    Permits(usize),
    Kept,
    Paused,
}

impl State {
    fn blocks(self) -> bool {
        !matches!(self, Self::Free | Self::Ran(_))
    }
}

fn keys_of(group: &str) -> Vec<(String, State)> {
    use RunOutcome::{Failed, Succeeded, Unknown};
    use State::{Free, Held, Kept, Paused, Permits, Ran, Readers};

    let long = "long".repeat(200);
    let keys: &[(&str, State)] = match group {
        "locks" => &[
            ("free", Free),
            ("kept", Kept),
            ("window", Ran(Unknown)),
            ("held", Held),
            ("Escaped/ é%=*.:'", Held),
            (&long, Held),
            ("readers", Readers(2)),
            ("permits", Permits(2)),
        ],
        "marker" => &[("marked", Free)],
        "waiters" => &[("awaited", Held), ("passed-on", Free)],
        "tickets" => &[("ticket", Held), ("reader-ticket", Readers(1)), ("permit-ticket", Permits(1))],
        "reruns" => &[("rerun-succeeded", Ran(Succeeded)), ("rerun-failed", Ran(Failed))],
        "one-off" => &[("one-off:1", Free)],
        "pause" => &[("paused", Paused)],
        "outcomes" => &[("job-succeeded", Ran(Succeeded)), ("job-failed", Ran(Failed))],
        "counts" => &[("counted", Kept)],
        "notes" => &[
            ("after-success", Ran(Failed)),
            ("after-failure", Ran(Failed)),
            ("never-succeeded", Ran(Failed)),
        ],
        other => panic!("unknown group `{other}`"),
    };
    keys.iter().map(|&(key, state)| (key.to_owned(), state)).collect()
}

async fn inspect(locker: &Locker, key: &str, expected: State) -> Record {
    let record =
        locker.inspect(key).await.unwrap().unwrap_or_else(|| panic!("the record of {key} is missing"));
    let (state, holders) = match &record.state {
        RecordState::Free if record.window_remaining.is_some() => {
            (State::Ran(record.last_run.as_ref().unwrap().outcome), &[][..])
        }
        RecordState::Free => (State::Free, &[][..]),
        RecordState::Kept { .. } => (if record.is_paused { State::Paused } else { State::Kept }, &[][..]),
        RecordState::Held { holder, .. } => (State::Held, std::slice::from_ref(holder)),
        RecordState::Shared { mode: Mode::Shared, holders, .. } => {
            (State::Readers(holders.len()), &holders[..])
        }
        RecordState::Shared { mode: Mode::Permits(permits), holders, .. } if permits.get() == 2 => {
            (State::Permits(holders.len()), &holders[..])
        }
        other => panic!("{key} is {other:?}"),
    };
    let subject = if matches!(expected, State::Ran(_)) { "last run" } else { "state" };
    assert_eq!(state, expected, "the {subject} of {key}: {record:?}");
    for holder in holders {
        assert!(&*holder.host == "writer" && !holder.label.is_empty(), "{record:?}");
        assert!(key.starts_with(&*holder.label), "{record:?}");
    }
    record
}

/// Checks what the notes in a label say about the last run, and that only the note of a cancellation is shown.
fn assert_notes(record: &Record) {
    let time = Some(UNIX_EPOCH + Duration::from_secs(1_799_375_400));
    let expected = match &*record.key {
        "after-success" => (time, false, "after-success"),
        "after-failure" => (time, true, "after-failure"),
        "never-succeeded" => (None, true, "never-succeeded"),
        "cancelled" => (time, false, "cancelled [lockattr: cancelled]"),
        _ => return,
    };
    let run = record.last_run.as_ref().unwrap();
    assert_eq!((run.last_success, run.follows_failure, &*run.holder.as_ref().unwrap().label), expected);
}

async fn assert_busy(request: LockBuilder, key: &str) {
    let result = request.wait(Duration::ZERO).acquire().await;
    assert!(matches!(result, Err(LockError::Busy { .. })), "{key}: {result:?}");
}

/// Acquires and releases a key. The wait is for the dump's waiters, which are dead.
async fn assert_granted(request: LockBuilder, stored: &Record) {
    let guard = request.wait(Duration::from_secs(60)).acquire().await.unwrap();
    assert!(guard.token() > stored.token, "{} follows {stored:?}", guard.token());
    guard.release().await.unwrap();
}

pub(super) async fn check(store: impl Store + Clone, name: &str, groups: &str, tickets: &str) {
    let locker = Locker::new(store.clone());
    let mut keys = Vec::new();
    // Before any grant, which may start a collection of the old records.
    for (key, state) in groups.split_whitespace().flat_map(keys_of) {
        let record = inspect(&locker, &key, state).await;
        assert_notes(&record);
        keys.push((key, state, record));
    }
    assert!(!keys.is_empty());
    // A store without a clock counts the last milliseconds of settling from its first read, so this key has no fixed state.
    if groups.contains("notes") {
        let record = locker.inspect("cancelled").await.unwrap().unwrap();
        assert_notes(&record);
        assert_granted(locker.lock("cancelled"), &record).await;
    }
    let (blocked, free): (Vec<_>, Vec<_>) = keys.iter().partition(|(_, state, _)| state.blocks());

    let listed = locker.list("", None, 100).await.unwrap();
    let mut listed: Vec<_> = listed.iter().map(|record| (&record.key, record.token)).collect();
    let mut expected: Vec<_> = blocked.iter().map(|(_, _, record)| (&record.key, record.token)).collect();
    listed.sort();
    expected.sort();
    assert_eq!(listed, expected);

    for (key, state, record) in &free {
        let request = locker.lock(key);
        if key == "rerun-failed" {
            let year = Duration::from_secs(365 * 24 * 3600);
            assert_granted(request.once_per(year).rerun_failed(true), record).await;
        } else if *state == State::Free {
            assert_granted(request, record).await;
        }
    }

    store.collect(Duration::ZERO, 100).await.unwrap();
    // DynamoDB leaves collection to the table's TTL.
    for (key, ..) in free.iter().filter(|(_, state, _)| *state == State::Free && name != "dynamodb") {
        assert_eq!(locker.inspect(key).await.unwrap(), None, "{key} was not collected");
    }

    let tickets: Vec<Ticket> = tickets.lines().map(|line| line.parse().unwrap()).collect();
    for (key, state, record) in blocked {
        inspect(&locker, key, *state).await;
        assert_busy(locker.lock(key), key).await;
        match state {
            State::Readers(_) => assert_granted(locker.lock(key).read(true), record).await,
            State::Permits(1) => assert_granted(locker.lock(key).permits(2), record).await,
            State::Permits(_) => assert_busy(locker.lock(key).permits(2), key).await,
            // Its minimum holds, mostly stored as counts, keep all permits but one.
            State::Kept if key == "counted" => {
                let last = locker.lock(key).permits(100).acquire().await.unwrap();
                assert_busy(locker.lock(key).permits(100), key).await;
                last.release().await.unwrap();
            }
            _ => {}
        }

        if key.ends_with("ticket") {
            let ticket = tickets.iter().find(|ticket| ticket.key() == key).unwrap();
            locker.renew(ticket).await.unwrap();
            locker.release(ticket).await.unwrap();
        } else if *state == State::Paused {
            locker.resume(key).await.unwrap();
        } else {
            let token = locker.inspect(key).await.unwrap().unwrap().token;
            locker.force_release(key, token).await.unwrap();
        }
        assert_granted(locker.lock(key), record).await;
    }
}
