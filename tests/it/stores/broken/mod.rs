//! Deliberately broken stores: the conformance suite must detect each one and explain the violation.

mod cells;
mod reversed;

use std::future::{Ready, ready};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use lockattr::conformance::{cases, run};
use lockattr::lease::{Forced, Record, RecordState};
use lockattr::store::custom::{
    AcquireRequest, Acquired, AdminAction, Administered, Feature, Lease, ReleaseRequest, Released, Renewed,
    Store, StoreInfo, WaitlistRequest, WaitlistStatus, Watch,
};
use lockattr::store::{Audit, MemoryStore, StoreError};
use lockattr_runtime::store::StoreExt as _;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// Every acquisition fails.
    FailsAlways,
    /// Applies the token floor to the last token of a block instead of the first.
    FloorAppliesToLastToken,
    /// Treats an expired lease as not held by its owner, even if nobody else has acquired the key since.
    RejectsExpiredRelease,
    /// An operator cannot force-release an expired lease.
    CannotForceExpired,
    /// Aligns all windows to the Unix epoch.
    IgnoresOffsets,
    /// Reports that it lacks window offsets. This is not a violation.
    LacksOffsetSupport,
    /// A failed acquisition uses up its window.
    WastesWindows,
    /// Gives an expired success no minimum hold.
    ForgetsLateSuccess,
    /// Gives an expired success no minimum hold, and reports that. This is not a violation.
    LacksLateSuccessSupport,
    /// Rounds TTLs down to whole seconds.
    WholeSeconds,
    /// Responds to a repeated request with the full TTL instead of the remaining time.
    ReportsFullTtl,
    /// Reports that a shorter renewal left the lease unchanged, but still expires it early.
    EndsWithTheShorterTtl,
    /// Responds to the release of an overtaken owner with `AlreadyReleased` instead of `NotHeld`.
    ReportsOvertakenAsReleased,
}

/// A memory store with one fault.
#[derive(Debug)]
struct Broken(MemoryStore, Fault);

impl Broken {
    async fn is_free(&self, key: &str) -> bool {
        let record = self.0.inspect(key).await.unwrap();
        record.is_some_and(|record| record.state == RecordState::Free)
    }

    fn apply_fault(&self, lease: &Lease) -> Lease {
        let mut lease = lease.clone();
        if self.1 == Fault::FloorAppliesToLastToken {
            lease.token_floor = lease.token_floor.map(|floor| floor + 1 - u64::from(lease.tokens));
        }
        if self.1 == Fault::WholeSeconds {
            lease.ttl = Duration::from_secs(lease.ttl.as_secs());
        }
        if self.1 == Fault::IgnoresOffsets {
            lease.window_offset = Duration::ZERO;
        }
        lease
    }
}

#[deny(clippy::missing_trait_methods, reason = "a method that is missing here would hide the fault")]
impl Store for Broken {
    lockattr::__forward_store!(0: waiters close_idle_connections estimate_usage list);

    fn info(&self) -> StoreInfo {
        let mut info = self.0.info();
        info.name = "broken";
        info
    }

    fn supports(&self, feature: Feature) -> bool {
        match feature {
            Feature::WindowOffset => {
                self.1 != Fault::LacksOffsetSupport && self.0.supports(Feature::WindowOffset)
            }
            Feature::LateSuccess => {
                self.1 != Fault::LacksLateSuccessSupport && self.0.supports(Feature::LateSuccess)
            }
            Feature::FinishCancelled => false,
            _ => self.0.supports(feature),
        }
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired, StoreError> {
        let ([lease], None) = (&*request.leases, request.waiting) else {
            return self.0.acquire(request).await;
        };
        if self.1 == Fault::FailsAlways {
            return Err(StoreError::refused("the table is missing"));
        }
        let mut response = self.0.acquire_one(&self.apply_fault(lease)).await?;
        if self.1 == Fault::ReportsFullTtl
            && let Acquired::Granted { remaining, .. } = &mut response
            && let Some(RecordState::Held { age, .. }) =
                self.0.inspect(&lease.key).await?.map(|record| record.state)
        {
            // The record was read a moment later.
            *remaining += age.saturating_sub(Duration::from_millis(10));
        }
        Ok(response)
    }

    async fn waitlist(&self, lease: &Lease, request: WaitlistRequest) -> Result<WaitlistStatus, StoreError> {
        self.0.waitlist(lease, request).await
    }

    async fn renew(&self, lease: &Lease) -> Result<Renewed, StoreError> {
        let response = self.0.renew(&self.apply_fault(lease)).await?;
        if self.1 == Fault::EndsWithTheShorterTtl
            && let Renewed::Renewed { remaining } = response
            && lease.ttl < remaining
        {
            let (store, lease) = (self.0.clone(), lease.clone());
            tokio::spawn(async move {
                tokio::time::sleep(lease.ttl).await;
                store.release_one(&lease, None).await
            });
        }
        Ok(response)
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, StoreError> {
        let ([lease], keep) = (&*request.leases, request.keep) else { return self.0.release(request).await };
        if self.1 == Fault::RejectsExpiredRelease && self.is_free(&lease.key).await {
            return Ok(Released::NotHeld);
        }
        let mut lease = lease.clone();
        lease.is_unused &= self.1 != Fault::WastesWindows;
        lease.is_success &= !matches!(self.1, Fault::ForgetsLateSuccess | Fault::LacksLateSuccessSupport);
        let response = self.0.release_one(&lease, keep).await?;
        let is_wrong = self.1 == Fault::ReportsOvertakenAsReleased && response == Released::NotHeld;
        Ok(if is_wrong { Released::AlreadyReleased } else { response })
    }

    async fn inspect(&self, key: &str) -> Result<Option<Record>, StoreError> {
        self.0.inspect(key).await
    }

    async fn collect(&self, retention: Duration, limit: usize) -> Result<usize, StoreError> {
        self.0.collect(retention, limit).await
    }

    fn watch(&self) -> Option<Watch> {
        self.0.watch()
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        self.0.audit().await
    }

    async fn administer(&self, key: &str, action: AdminAction) -> Result<Option<Administered>, StoreError> {
        let is_forced = matches!(action, AdminAction::ForceRelease(_));
        if is_forced && self.1 == Fault::CannotForceExpired && self.is_free(key).await {
            return Ok(Some(Administered::Forced(Forced::StaleToken)));
        }
        self.0.administer(key, action).await
    }
}

fn open_with_fault(fault: Fault) -> impl Fn(String) -> Ready<Broken> {
    let records = MemoryStore::new();
    move |_| ready(Broken(records.clone(), fault))
}

/// Defines a test that runs one conformance case on a broken store, given as a fault or as a function that opens it.
/// The case must fail with a message that contains all of `words`.
macro_rules! finds {
    ($test:ident: $fault:ident, $($case:tt)*) => {
        finds!($test: open_with_fault(Fault::$fault), $($case)*);
    };
    ($test:ident: $open:expr, $theme:ident::$case:ident, $words:expr) => {
        #[test]
        fn $test() {
            let open = $open;
            let name = concat!("it::broken::", stringify!($case));
            let ended =
                catch_unwind(AssertUnwindSafe(|| run(open, stringify!($case), name, cases::$theme::$case)));
            let panic = ended.expect_err("the suite does not see the fault");
            let text = panic.downcast_ref::<String>().expect("a text");
            for word in $words {
                assert!(text.contains(word), "{word:?} is not in this text:\n{text}");
            }
        }
    };
}

finds!(persistent_errors_are_reported: FailsAlways, contention::eight_tasks_never_overlap, [
    "store `broken` violates a rule: eight tasks never overlap",
    "100 consecutive failures",
    "the table is missing",
]);
finds!(a_wrong_token_floor_is_found: FloorAppliesToLastToken, fencing::a_token_floor_moves_the_whole_block, [
    "violates a rule: a token floor moves the whole block",
    "a renewal should move the block of ten tokens to the floor",
    "- acquire \"floor\" by owner 1 for 600s, 10 tokens → Granted",
    "- renew \"floor\" by owner 1 for 600s, 10 tokens, token floor ",
]);
finds!(a_rejected_release_of_an_expired_lease_is_found: RejectsExpiredRelease, release::an_expired_lease_is_released_without_a_lock_delay, [
    "violates a rule: an expired lease is released without a lock delay",
    "left: NotHeld",
    "release \"late\" by owner 1 for 1s → NotHeld",
]);
finds!(a_lease_that_cannot_be_forced_is_found: CannotForceExpired, operators::an_expired_lease_can_be_forced, [
    "violates a rule: an expired lease can be forced",
    "administer (\"expired\", ForceRelease(FencingToken(",
    "→ Some(Forced(StaleToken))",
]);
finds!(
    a_wrong_response_to_an_overtaken_owner_is_found:
    ReportsOvertakenAsReleased, expiry::an_expired_holder_does_not_disturb_its_successor, [
        "violates a rule: an expired holder does not disturb its successor",
        "right: NotHeld",
        "→ AlreadyReleased",
    ]
);
finds!(a_window_consumed_by_an_unused_grant_is_found: WastesWindows, windows::an_unused_grant_leaves_its_window_open, [
    "violates a rule: an unused grant leaves its window open",
    "unused → Released",
]);
finds!(a_forgotten_late_success_is_found: ForgetsLateSuccess, minimum_hold::a_late_success_is_kept, [
    "expected a minimum hold",
    "success and keep it for 600s → Released",
]);
finds!(an_offset_that_is_ignored_is_found: IgnoresOffsets, windows::an_offset_moves_the_windows_or_is_refused, [
    "violates a rule: an offset moves the windows or is refused",
    "expected half a day to remain in the window",
]);

finds!(
    version_numbers_that_restart_are_found:
    cells::storage(), retention::earlier_holders_of_collected_keys_are_refused, [
        "collected1 to be held, got Ok(Granted",
        "collect (0ns, 1000)",
    ]
);
finds!(
    an_update_that_creates_a_missing_key_is_found:
    cells::storage(), retention::a_renewal_does_not_recreate_a_collected_key, ["a deleted lease was renewed",]
);
finds!(a_ttl_rounded_down_to_seconds_is_found: WholeSeconds, expiry::an_expired_lease_is_taken_over_but_not_before_its_time, [
    "taken over after",
]);
finds!(a_whole_ttl_for_a_repeated_request_is_found:
    ReportsFullTtl, duplicates::a_live_owner_gets_its_token_again_and_no_more_time, [
        "remain of",
    ]
);
finds!(
    a_lease_that_ends_with_a_late_renewal_is_found:
    EndsWithTheShorterTtl, duplicates::a_shorter_renewal_that_lands_late_shortens_nothing, [
        "to be held, got Ok(Granted",
    ]
);
finds!(
    a_minimum_hold_that_ends_with_its_process_is_found:
    cells::storage(), minimum_hold::a_minimum_hold_outlasts_its_process, [
        "kept to be held, got Ok(Granted",
    ]
);
finds!(
    a_group_that_ends_with_one_readers_process_is_found:
    cells::storage(), sharing::a_reader_stays_in_when_the_process_of_another_ends, [
        "k to be held, got Ok(Granted",
    ]
);
finds!(
    a_slow_store_that_reverses_its_waiters_is_found:
    reversed::storage(), waitlist::lockers_are_served_in_arrival_order, ["a later waiter was served first",]
);

#[test]
fn a_store_that_rejects_window_offsets_passes_their_conformance_case() {
    let open = |_| async { Broken(MemoryStore::new(), Fault::LacksOffsetSupport) };
    let case = cases::windows::an_offset_moves_the_windows_or_is_refused;
    run(open, "no_offsets", "it::broken::no_offsets", case);
}

#[test]
fn a_store_that_keeps_no_late_success_passes_its_conformance_case() {
    let open = open_with_fault(Fault::LacksLateSuccessSupport);
    run(open, "no_late_success", "it::broken::no_late_success", cases::minimum_hold::a_late_success_is_kept);
}

#[tokio::test]
async fn the_self_test_finds_rounded_leases_and_releases_by_a_wrong_owner() {
    for (fault, words) in
        [(Fault::WholeSeconds, "expiry failed"), (Fault::ReportsOvertakenAsReleased, "ownership failed")]
    {
        let records = MemoryStore::new();
        super::self_test_report::assert_fails(
            &super::self_test_report::run(|| Broken(records.clone(), fault)).await,
            words,
        );
    }
}
