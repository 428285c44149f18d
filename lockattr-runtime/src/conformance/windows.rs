//! `once_per`: one grant in each window of the store's wall clock, however its lease ended, unless it is reopened.

use std::num::NonZeroU32;
use std::time::{Duration, SystemTime};

use super::fixture::{Bench, WAIT_TIMEOUT, assert_busy, must_acquire, rival, take_over, wait_until_free};
use crate::lease::{Acquired, FencingToken, Forced, Lease, Mode, Owner, Released, Reopened};
use crate::store::{Feature, Store, StoreExt as _};
use crate::{LockError, Locker};

/// A window length such that the current window began a while ago and does not end during a case.
pub(super) fn long_window() -> Duration {
    let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    let hours = (1..=24).find(|hours| (600..hours * 3600 - 600).contains(&(wall % (hours * 3600))));
    Duration::from_secs(3600 * hours.expect("no window ends far enough in the future"))
}

pub(super) async fn a_window_has_one_grant_even_after_release<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = Lease { once_per: Some(long_window()), ..bench.lease("nightly") };
    must_acquire(store, &lease).await;
    store.release_one(&lease, None).await.unwrap();
    for _ in 0..3 {
        let remaining = assert_busy(store, &rival(&lease)).await;
        assert!(remaining <= long_window() && remaining > Duration::from_secs(60), "{remaining:?}");
    }
    let other = Lease { key: bench.key("other"), ..rival(&lease) };
    must_acquire(store, &other).await;
}

pub(super) async fn a_crash_uses_up_its_window<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = Lease { once_per: Some(long_window()), ..bench.short_lease("nightly") };
    must_acquire(store, &lease).await;
    wait_until_free(store, &lease.key).await;
    assert_busy(store, &rival(&lease)).await;
}

pub(super) async fn only_an_expired_provisional_lease_reopens_its_window<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    if !store.supports(Feature::RerunFailed) {
        let request =
            Locker::new(bench.new_handle().await).lock("nightly").once_per(long_window()).rerun_failed(true);
        let error = request.acquire().await.unwrap_err();
        assert!(matches!(error, LockError::Unsupported { .. }), "{error}");
        return;
    }
    let provisional = |like: &Lease| Lease { owner: Owner::random().into_provisional(), ..like.clone() };
    let [plain, job, broken] = ["plain", "job", "broken"]
        .map(|name| Lease { once_per: Some(long_window()), ..bench.short_lease(name) });
    must_acquire(store, &plain).await;
    must_acquire(store, &provisional(&job)).await;
    let token = must_acquire(store, &provisional(&broken)).await;
    assert_eq!(store.force_release(&broken.key, token).await.unwrap(), Forced::Released);
    wait_until_free(store, &plain.key).await;
    wait_until_free(store, &job.key).await;
    for request in [provisional(&plain), provisional(&broken), rival(&job)] {
        assert_busy(store, &request).await;
    }
    let standby = provisional(&job);
    take_over(&bench.new_handle().await, &standby).await;
    store.release_one(&standby, None).await.unwrap();
    assert_busy(store, &provisional(&job)).await;
}

pub(super) async fn a_late_success_uses_up_its_window<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let is_provisional = store.supports(Feature::RerunFailed) && store.supports(Feature::LateSuccess);
    let run = || Lease {
        owner: if is_provisional { Owner::random().into_provisional() } else { Owner::random() },
        once_per: Some(long_window()),
        ..bench.short_lease("nightly")
    };
    let lease = run();
    must_acquire(store, &lease).await;
    wait_until_free(store, &lease.key).await;
    assert_eq!(
        store.release_one(&Lease { is_success: true, ..lease }, None).await.unwrap(),
        Released::Released
    );
    assert_busy(&bench.new_handle().await, &run()).await;
}

pub(super) async fn the_next_window_has_another_grant<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = Lease { once_per: Some(Duration::from_secs(2)), ..bench.lease("often") };
    let mut tokens = Vec::new();
    for _ in 0..3 {
        let attempt = rival(&lease);
        tokens.push(take_over(store, &attempt).await);
        store.release_one(&attempt, None).await.unwrap();
    }
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

pub(super) async fn an_offset_moves_the_windows_or_is_refused<S: Store>(bench: &Bench<S>) {
    const DAY: Duration = Duration::from_hours(24);
    let store = &*bench.store;
    if !store.supports(Feature::WindowOffset) {
        let request =
            Locker::new(bench.new_handle().await).lock("nightly").once_per(DAY).window_offset(DAY / 2);
        let error = request.acquire().await.unwrap_err();
        assert!(matches!(error, LockError::Unsupported { .. }), "{error}");
        return;
    }
    let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    let of_day = |wall: Duration| Duration::new(wall.as_secs() % DAY.as_secs(), wall.subsec_nanos());
    let daily = |edge| Lease { once_per: Some(DAY), window_offset: of_day(edge), ..bench.lease("nightly") };
    let first = daily(wall + DAY / 2);
    must_acquire(store, &first).await;
    store.release_one(&first, None).await.unwrap();
    let left = assert_busy(store, &daily(wall + DAY / 2)).await;
    assert!(
        left.abs_diff(DAY / 2) < WAIT_TIMEOUT,
        "expected half a day to remain in the window, got {left:?}"
    );
    // The next window begins in a second by the store's clock, long before the first request's window ends.
    let edge = (wall + DAY / 2).saturating_sub(left) + Duration::from_secs(1);
    take_over(store, &daily(edge)).await;
}

pub(super) async fn a_request_without_a_window_does_not_care<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = Lease { once_per: Some(long_window()), ..bench.lease("nightly") };
    must_acquire(store, &lease).await;
    store.release_one(&lease, None).await.unwrap();
    let by_hand = Lease { once_per: None, ..rival(&lease) };
    must_acquire(store, &by_hand).await;
    store.release_one(&by_hand, None).await.unwrap();
    assert_busy(store, &rival(&lease)).await;
}

pub(super) async fn a_plain_holder_uses_no_later_window<S: Store>(bench: &Bench<S>) {
    const WINDOW: Duration = Duration::from_secs(2);
    let store = &*bench.store;
    let job = |name| Lease { once_per: Some(WINDOW), ..bench.lease(name) };
    let use_once = async |lease: Lease| {
        must_acquire(store, &lease).await;
        store.release_one(&lease, None).await.unwrap();
    };
    let holders = [
        ("plain", Mode::Exclusive, true),
        ("reader", Mode::Shared, store.supports(Feature::Shared)),
        ("permit", Mode::Permits(NonZeroU32::MIN), store.supports(Feature::Permits)),
    ];

    for (name, ..) in holders {
        use_once(job(name)).await;
    }
    tokio::time::sleep(WINDOW).await;
    for (name, mode, _) in holders.into_iter().filter(|(.., is_supported)| *is_supported) {
        use_once(Lease { mode, ..bench.lease(name) }).await;
        use_once(job(name)).await;
    }
}

pub(super) async fn a_reader_is_not_a_run_of_the_job<S: Store>(bench: &Bench<S>) {
    assert_share_is_no_run(bench, Mode::Shared).await;
}

pub(super) async fn a_permit_holder_is_not_a_run_of_the_job<S: Store>(bench: &Bench<S>) {
    assert_share_is_no_run(bench, Mode::Permits(NonZeroU32::MIN)).await;
}

async fn assert_share_is_no_run<S: Store>(bench: &Bench<S>, mode: Mode) {
    let store = &*bench.store;
    let use_once = async |lease: Lease| {
        must_acquire(store, &lease).await;
        store.release_one(&lease, None).await.unwrap();
    };
    let is_done = async |lease: Lease| {
        let response = store.acquire_one(&lease).await.unwrap();
        assert!(matches!(response, Acquired::Taken { .. }), "{response:?}");
        response.hints().blocking_run.map(|run| run.is_done)
    };
    let once_per = Some(long_window());
    let job = |name: &str| Lease { once_per, ..bench.lease(name) };

    use_once(job("ran")).await;
    // A store that implements the rules itself has no way to report a window as used but not done.
    if is_done(job("ran")).await.is_none() {
        return;
    }

    for (name, has_run) in [("ran", true), ("never", false)] {
        use_once(Lease { mode, ..bench.lease(name) }).await;
        assert_eq!(is_done(job(name)).await, Some(has_run), "only the job's own run may count as done");
        if store.supports(Feature::RerunFailed) {
            let standby = Lease { owner: Owner::random().into_provisional(), ..job(name) };
            assert_eq!(is_done(standby).await, Some(false), "a share must not count as a success");
        }
    }
}

pub(super) async fn collect_does_not_forget_a_window<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = Lease { once_per: Some(long_window()), ..bench.lease("nightly") };
    must_acquire(store, &lease).await;
    store.release_one(&lease, None).await.unwrap();
    store.collect(Duration::ZERO, 1000).await.unwrap();
    assert_busy(store, &rival(&lease)).await;
}

/// Whether the store supports reopening windows. If not, checks that a locker reports `Unsupported`.
async fn supports_reopen<S: Store>(bench: &Bench<S>) -> bool {
    let response = bench.store.reopen(&bench.key("never"), FencingToken::new(0)).await.unwrap();
    if response == Reopened::Unsupported {
        let error = Locker::new(bench.new_handle().await).reopen("never").await.unwrap_err();
        assert!(matches!(error, LockError::Unsupported { .. }), "{error}");
        return false;
    }
    assert_eq!(response, Reopened::NotUsed);
    true
}

pub(super) async fn an_unused_grant_leaves_its_window_open<S: Store>(bench: &Bench<S>) {
    if !supports_reopen(bench).await {
        return;
    }
    let store = &*bench.store;
    let live = Lease { once_per: Some(long_window()), ..bench.lease("nightly") };
    let first = must_acquire(store, &live).await;
    assert_eq!(store.release_one(&live.clone_with_window_unused(), None).await.unwrap(), Released::Released);

    let expired = Lease { once_per: live.once_per, ..bench.short_lease("nightly") };
    assert!(must_acquire(&bench.new_handle().await, &expired).await > first);
    wait_until_free(store, &expired.key).await;
    assert_eq!(
        store.release_one(&expired.clone_with_window_unused(), None).await.unwrap(),
        Released::Released
    );
    must_acquire(&bench.new_handle().await, &rival(&live)).await;
}

pub(super) async fn an_unused_lease_reopens_no_window_of_another_grant<S: Store>(bench: &Bench<S>) {
    if !supports_reopen(bench).await {
        return;
    }
    let store = &*bench.store;
    let ran = Lease { once_per: Some(long_window()), ..bench.lease("nightly") };
    let rejected = rival(&ran).clone_with_window_unused();
    must_acquire(store, &ran).await;
    assert_eq!(store.release_one(&rejected, None).await.unwrap(), Released::NotHeld);
    store.release_one(&ran, None).await.unwrap();
    for late in [rejected, ran.clone_with_window_unused()] {
        store.release_one(&late, None).await.unwrap();
        assert_busy(store, &rival(&ran)).await;
    }
    let shorter = Lease { once_per: Some(Duration::from_secs(1)), ..rival(&ran) };
    take_over(store, &shorter).await;
    store.release_one(&shorter.clone_with_window_unused(), None).await.unwrap();
    assert_busy(store, &rival(&ran)).await;
}

pub(super) async fn a_refused_key_leaves_the_windows_of_the_others_open<S: Store>(bench: &Bench<S>) {
    if !supports_reopen(bench).await {
        return;
    }
    let store = &*bench.store;
    let first = Lease { once_per: Some(long_window()), ..bench.lease("a") };
    let second = Lease { key: bench.key("b"), ..first.clone() };
    must_acquire(store, &rival(&second)).await;
    let response = store.acquire_many(&[first.clone(), second]).await.unwrap();
    assert!(matches!(response, Acquired::Taken { index: 1, .. }), "{response:?}");
    must_acquire(store, &rival(&first)).await;
}

pub(super) async fn an_operator_reopens_a_window_for_one_more_grant<S: Store>(bench: &Bench<S>) {
    if !supports_reopen(bench).await {
        return;
    }
    let store = &*bench.store;
    let lease = Lease { once_per: Some(long_window()), ..bench.lease("nightly") };
    let reopen = async |token| store.reopen(&lease.key, token).await.unwrap();
    let first = must_acquire(store, &lease).await;
    assert_eq!(reopen(first).await, Reopened::Taken, "a held key's window must not be reopened");
    store.release_one(&lease, None).await.unwrap();
    assert_busy(store, &rival(&lease)).await;
    assert_eq!(reopen(first).await, Reopened::Reopened);
    assert_eq!(reopen(first).await, Reopened::NotUsed);

    let crashed = Lease { once_per: lease.once_per, ..bench.short_lease("nightly") };
    let second = must_acquire(&bench.new_handle().await, &crashed).await;
    wait_until_free(store, &lease.key).await;
    assert_eq!(reopen(first).await, Reopened::Taken, "a delayed duplicate must not reopen the window");
    assert_busy(store, &rival(&lease)).await;
    assert_eq!(reopen(second).await, Reopened::Reopened);
    assert!(must_acquire(&bench.new_handle().await, &rival(&lease)).await > second);
}
