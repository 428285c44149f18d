//! Pauses: nothing is granted during one, and the job's last run counts afterwards as it did before.

use std::num::NonZeroU32;
use std::time::Duration;

use super::fixture::{
    Bench, assert_busy, eventually, must_acquire, rival, state, take_over, wait_until_free,
};
use super::windows::long_window;
use crate::lease::{
    Acquired, Forced, Lease, Mode, Owner, Paused, RecordState, Released, Renewed, Reopened, RunOutcome,
    TakenReason,
};
use crate::store::{Feature, ListRequest, Store, StoreExt as _};
use crate::{LockError, Locker};

const HOUR: Duration = Duration::from_hours(1);
const YEAR: Duration = Duration::from_hours(366 * 24);

/// A locker on another handle, if the store can pause. If not, checks that the locker reports `Unsupported`.
async fn locker_if_supported<S: Store>(bench: &Bench<S>) -> Option<Locker> {
    let locker = Locker::new(bench.new_handle().await).prefix(&bench.prefix).unwrap();
    if let Some(response) = bench.store.pause(&bench.key("never"), HOUR).await.unwrap() {
        assert_eq!(response, Paused::NoWindow);
        return bench.store.supports(Feature::OncePer).then_some(locker);
    }

    for result in [locker.pause("never", HOUR).await, locker.resume("never").await] {
        assert!(matches!(result, Err(LockError::Unsupported { .. })), "{result:?}");
    }
    None
}

/// The same request by another owner, with `rerun_failed` if the store has it.
fn standby(store: &impl Store, like: &Lease) -> Lease {
    let owner = if store.supports(Feature::RerunFailed) {
        Owner::random().into_provisional()
    } else {
        Owner::random()
    };
    Lease { owner, ..like.clone() }
}

async fn succeed_and_pause<S: Store>(bench: &Bench<S>, name: &str) -> Lease {
    let store = &*bench.store;
    let run = standby(store, &Lease { once_per: Some(long_window()), ..bench.lease(name) });
    must_acquire(store, &run).await;
    store.release_one(&Lease { is_success: true, ..run.clone() }, None).await.unwrap();

    assert_eq!(store.pause(&run.key, YEAR).await.unwrap(), Some(Paused::Changed));
    run
}

async fn assert_paused(store: &impl Store, lease: &Lease) {
    let response = store.acquire_one(lease).await.unwrap();
    assert!(matches!(response, Acquired::Taken { reason: TakenReason::Paused, .. }), "{response:?}");
}

/// Asserts the last run's outcome, if the store reports runs and their results.
async fn assert_outcome(store: &impl Store, key: &str, expected: RunOutcome) {
    let record = store.inspect(key).await.unwrap().expect("the record must be kept");
    if let Some(run) = record.last_run.filter(|_| store.supports(Feature::RerunFailed)) {
        assert_eq!(run.outcome, expected, "{key}");
    }
}

async fn send_late_requests(store: &impl Store, run: &Lease) {
    assert_eq!(store.renew(run).await.unwrap(), Renewed::Lost);
    let success = Lease { is_success: true, ..run.clone() };
    store.release_one(&success, store.supports(Feature::Keep).then_some(HOUR)).await.unwrap();
    for late in [success, run.clone(), Lease { is_unused: true, ..run.clone() }] {
        store.release_one(&late, None).await.unwrap();
    }
}

pub(super) async fn only_an_idle_job_can_be_paused<S: Store>(bench: &Bench<S>) {
    let Some(locker) = locker_if_supported(bench).await else { return };
    let store = &*bench.store;

    let plain = bench.lease("plain");
    must_acquire(store, &plain).await;
    store.release_one(&plain, None).await.unwrap();
    assert_eq!(locker.pause("plain", HOUR).await.unwrap(), Paused::NoWindow);
    must_acquire(store, &rival(&plain)).await;

    let run = Lease { once_per: Some(long_window()), ..bench.lease("job") };
    let assert_left_alone = async || {
        assert_eq!(locker.pause("job", HOUR).await.unwrap(), Paused::Held);
        assert_eq!(locker.resume("job").await.unwrap(), Paused::NotPaused);
        assert_busy(store, &bench.lease("job")).await;
    };
    let token = must_acquire(store, &run).await;
    assert_left_alone().await;

    if store.supports(Feature::Keep) {
        store.release_one(&run, Some(24 * HOUR)).await.unwrap();
        assert_left_alone().await;
        assert_eq!(store.force_release(&run.key, token).await.unwrap(), Forced::Released);
    }
}

pub(super) async fn a_pause_blocks_every_call_and_is_never_done<S: Store>(bench: &Bench<S>) {
    let Some(locker) = locker_if_supported(bench).await else { return };
    let store = &*bench.store;
    succeed_and_pause(bench, "job").await;

    for (feature, mode) in
        [(Feature::Shared, Mode::Shared), (Feature::Permits, Mode::Permits(NonZeroU32::MIN))]
    {
        if store.supports(feature) {
            assert_paused(store, &Lease { mode, ..bench.lease("job") }).await;
        }
    }

    // The first round's key may still be being released during the second.
    for (other, wait) in [("a", Duration::ZERO), ("c", Duration::from_millis(50))] {
        let several = locker.lock_many([other, "job"]);
        for call in [locker.lock("job"), locker.lock("job").once_per(long_window()), several] {
            let error = call.wait(wait).acquire().await.unwrap_err();
            assert!(error.is_paused() && !error.is_done() && error.to_string().contains("resume"), "{error}");
        }
    }

    if store.supports(Feature::Keep) {
        let other = bench.lease("b");
        must_acquire(store, &other).await;
        store.release_one(&other, Some(HOUR)).await.unwrap();
        let error =
            locker.lock_many(["b", "job"]).min_hold(HOUR).wait(Duration::ZERO).acquire().await.unwrap_err();
        assert!(error.is_busy() && !error.is_done(), "a pause is not the other key's minimum hold: {error}");
    }
}

pub(super) async fn no_other_request_ends_a_pause_or_erases_its_run<S: Store>(bench: &Bench<S>) {
    let Some(locker) = locker_if_supported(bench).await else { return };
    let store = &*bench.store;
    let run = succeed_and_pause(bench, "job").await;
    let token = store.inspect(&run.key).await.unwrap().unwrap().token;

    assert_eq!(locker.force_release("job", token).await.unwrap(), Forced::Paused);
    assert_eq!(locker.force_release_holder("job", token).await.unwrap(), Forced::Paused);
    assert_ne!(store.force_release_holder(&run.key, token).await.unwrap(), Some(Forced::Released));
    let reopened = store.reopen(&run.key, token).await.unwrap();
    assert!(matches!(reopened, Reopened::Paused | Reopened::Unsupported), "{reopened:?}");
    send_late_requests(store, &run).await;

    let listed = store
        .list(ListRequest::new(&run.key, None, 10))
        .await
        .unwrap()
        .pop()
        .expect("a paused key must be listed");
    let is_whole = matches!(listed.state, RecordState::Kept { remaining } if remaining.abs_diff(YEAR) < HOUR);
    assert!(listed.is_paused && is_whole, "{listed:?}");

    assert_eq!(locker.resume("job").await.unwrap(), Paused::Changed);
    assert_eq!(locker.resume("job").await.unwrap(), Paused::NotPaused);
    assert_outcome(store, &run.key, RunOutcome::Succeeded).await;
    assert_busy(store, &standby(store, &run)).await;
    assert!(must_acquire(store, &bench.lease("job")).await > token);
}

pub(super) async fn a_pause_ends_by_itself_and_invents_no_success<S: Store>(bench: &Bench<S>) {
    if locker_if_supported(bench).await.is_none() {
        return;
    }
    let store = &*bench.store;
    let pause = async |run: &Lease, time: Duration| {
        assert_eq!(store.pause(&run.key, time).await.unwrap(), Some(Paused::Changed));
    };

    // The window of `brief` ends before its lease, so only the pause keeps its record.
    let brief = Lease { once_per: Some(Duration::from_secs(1)), ..bench.short_lease("brief") };
    let once = Lease { once_per: Some(long_window()), ..bench.short_lease("once") };
    let rerun = standby(store, &Lease { key: bench.key("rerun"), ..once.clone() });
    for crashed in [&brief, &once, &rerun] {
        must_acquire(store, crashed).await;
    }

    let done = succeed_and_pause(bench, "done").await;
    pause(&done, brief.ttl).await;
    eventually("the shortened pause to end", async || {
        (state(store, &done.key).await == Some(RecordState::Free)).then_some(())
    })
    .await;
    let token = store.inspect(&done.key).await.unwrap().unwrap().token;
    assert_eq!(store.force_release(&done.key, token).await.unwrap(), Forced::StaleToken);
    assert_outcome(store, &done.key, RunOutcome::Succeeded).await;
    take_over(store, &bench.lease("done")).await;

    for crashed in [&brief, &once, &rerun] {
        wait_until_free(store, &crashed.key).await;
        pause(crashed, HOUR).await;
        send_late_requests(store, crashed).await;
    }
    store.collect(Duration::ZERO, 1000).await.unwrap();
    for crashed in [&brief, &once, &rerun] {
        assert_paused(store, &standby(store, crashed)).await;
        pause(crashed, Duration::ZERO).await;
    }

    assert_outcome(store, &once.key, RunOutcome::ForceReleased).await;
    assert_busy(store, &standby(store, &once)).await;
    if store.supports(Feature::RerunFailed) {
        let late = store.release_one(&Lease { is_success: true, ..rerun.clone() }, None).await.unwrap();
        assert_eq!(late, Released::NotHeld, "a late success must not look recorded");
        assert_outcome(store, &rerun.key, RunOutcome::Failed).await;
        must_acquire(store, &standby(store, &rerun)).await;
    }
}
