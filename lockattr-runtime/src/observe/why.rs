//! Why a store no longer has a lease: what its record says after the loss.
//!
//! Invariant: it is asked after the loss was told, and nothing waits for the answer. It may never come.

use std::sync::Arc;
use std::time::Duration;

use tracing::warn;

use crate::error::Locked;
use crate::lease::{FencingToken, Holder, Lease, Mode, Record, RecordState};
use crate::store::contract::erased::ErasedStore;

/// How long the store may take to answer.
const PATIENCE: Duration = Duration::from_secs(2);

/// Asks `store` for the records of a lost lock, and logs what they say. The leases have the last of their tokens.
pub(crate) async fn tell(store: Arc<dyn ErasedStore>, locked: Locked, leases: Vec<(Lease, FencingToken)>) {
    let asked = tokio::time::timeout(PATIENCE, async {
        for (lease, last) in &leases {
            let record = store.inspect(&lease.key).await.ok()?;
            if let Some(why) = why(record.as_ref(), lease.mode, *last, leases.len() == 1) {
                return Some((why, record));
            }
        }
        None
    });
    if let Ok(Some((why, record))) = asked.await {
        let (template, store) = (locked.template(), store.name());
        let now_held_by = record.as_ref().and_then(holder).map(tracing::field::display);
        warn!(template, store, now_held_by, "why the lock was lost: {why}");
    }
}

/// What `record` says about a lease whose last token was `last`; `None` if that may still be held.
fn why(record: Option<&Record>, mode: Mode, last: FencingToken, is_alone: bool) -> Option<&'static str> {
    let Some(record) = record else {
        return Some("the store has no record of it; the store lost data, or the key was deleted");
    };
    if record.token < last {
        return Some(
            "the store's record is older than the lock, so the store lost data, possibly in a failover",
        );
    }
    if mode != Mode::Exclusive {
        // Others take the key without ending this lease.
        return None;
    }
    match record.token.get() - last.get() {
        // Of several leases, the others have been given back meanwhile.
        0 => is_alone
            .then_some("its lease expired early in the store; check both machines for clock drift or jumps"),
        1 if record.state == RecordState::Free => {
            Some("it was force-released, for example with `lockattr break`")
        }
        _ => Some(
            "the key has been acquired again since: the lock was force-released, the store lost data, or \
             the lease expired early in the store",
        ),
    }
}

fn holder(record: &Record) -> Option<&Holder> {
    match &record.state {
        RecordState::Held { holder, .. } => Some(holder),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_record_has_its_own_reason() {
        let record = |token, state| Record::new("k".into(), FencingToken::new(token), state);
        let held = || RecordState::Held {
            remaining: PATIENCE,
            age: PATIENCE,
            holder: Arc::new(Holder::new("web-1", 7, "k")),
        };
        for (record, reason) in [
            (None, "no record"),
            (Some(record(9, held())), "older than the lock"),
            (Some(record(10, RecordState::Free)), "clock drift"),
            (Some(record(11, RecordState::Free)), "it was force-released"),
            (Some(record(11, held())), "acquired again"),
            (Some(record(99, RecordState::Free)), "acquired again"),
        ] {
            let said = why(record.as_ref(), Mode::Exclusive, FencingToken::new(10), true);
            assert!(said.is_some_and(|said| said.contains(reason)), "{record:?}: {said:?}");
        }
        // Another key of the request, or another holder of a shared key, may be the reason.
        let given_back = record(10, RecordState::Free);
        assert_eq!(why(Some(&given_back), Mode::Exclusive, FencingToken::new(10), false), None);
        assert_eq!(why(Some(&record(99, held())), Mode::Shared, FencingToken::new(10), true), None);
    }
}
