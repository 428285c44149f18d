//! What a request does after it has lost a race for its record.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use super::cas::{self, CasBackend, CasResult, Sequencer, Snapshot};
use super::waitlist;
use crate::error::StoreError;
use crate::lease::{KeyPosition, Lease, Mode, Owner};
use crate::store::contract::waitlist::{WaiterId, WaitlistRequest, WaitlistResponse};
use crate::store::rules::clock::ClockReading;
use crate::store::rules::ops::{self, Acquire, WatchEvent};
use crate::store::rules::record_data::RecordData;
use crate::time::Moment;

const TTL: Duration = Duration::from_secs(60);
const AT: ClockReading = ClockReading { now: Moment::from_nanos(1), wall: Duration::from_secs(1_000) };

/// Every write conflicts.
#[derive(Default)]
struct Crowded {
    sequencer: Sequencer,
    writes: AtomicU32,
    record: RecordData,
    /// Zero if the record never changes, as behind a broken proxy.
    tokens_per_race: u32,
}

fn snapshot(record: RecordData) -> Snapshot<()> {
    Snapshot { record, version: (), at: AT }
}

impl CasBackend for Crowded {
    type Version = ();

    fn sequencer(&self) -> &Sequencer {
        &self.sequencer
    }

    async fn read(&self, _: &str) -> Result<Snapshot<()>, StoreError> {
        let token = self.record.token + u64::from(self.writes.load(Relaxed) * self.tokens_per_race);
        Ok(snapshot(RecordData { token, ..self.record.clone() }))
    }

    async fn compare_and_swap(
        &self,
        _: &str,
        _: &Snapshot<()>,
        _: &RecordData,
        _: Option<&WatchEvent>,
    ) -> Result<CasResult, StoreError> {
        self.writes.fetch_add(1, Relaxed);
        Ok(CasResult::Conflict)
    }
}

#[tokio::test]
async fn a_join_gives_up_early_only_if_it_is_retried_and_races_with_others() {
    for (position, tokens_per_race, writes) in
        [(KeyPosition::First, 1, 2), (KeyPosition::Other, 1, 64), (KeyPosition::First, 0, 64)]
    {
        let mut backend = Crowded { tokens_per_race, ..Crowded::default() };
        let lease = Lease { mode: Mode::Shared, position, ..Lease::new("k", Owner::random(), TTL) };
        ops::step(&mut backend.record, Acquire(&Lease { owner: Owner::random(), ..lease.clone() }), AT)
            .unwrap();
        let error = cas::acquire(&backend, &lease).await.unwrap_err();
        assert!(error.has_lost_races() && !error.is_unknown());
        assert_eq!(backend.writes.load(Relaxed), writes);
    }
}

#[tokio::test]
async fn a_waiter_that_has_lost_a_race_for_the_list_reads_the_key_again() {
    let (backend, lease) = (Crowded::default(), Lease::new("k", Owner::random(), TTL));
    let mut held = RecordData::default();
    ops::step(&mut held, Acquire(&Lease::new("k", Owner::random(), TTL)), AT).unwrap();
    let read = |_| {
        let lock = if backend.writes.load(Relaxed) < 3 { held.clone() } else { RecordData::default() };
        async { Ok(vec![snapshot(lock), snapshot(RecordData::default())]) }
    };
    let request = WaitlistRequest::new(WaiterId(1), TTL);
    let status = waitlist::apply_request_with_cas(&backend, &lease, request, read).await.unwrap();
    assert!(
        matches!(&status.0, WaitlistResponse::Standing(standing) if standing.should_attempt),
        "{status:?}"
    );
    assert_eq!(backend.writes.load(Relaxed), 3);
}
