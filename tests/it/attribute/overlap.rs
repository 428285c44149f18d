//! What a call returns if another holder has run beside a body that finished.

use std::panic::catch_unwind;
use std::time::Duration;

use lockattr::{LockError, distributed_lock, unit};

use crate::support::{locker, run};

/// Breaks the lock, and lets another holder run, before any renewal can notice.
fn overlap(key: &str) {
    let rival = || {
        run(async {
            let token = locker().inspect(key).await.unwrap().unwrap().token;
            locker().force_release(key, token).await.unwrap();
            locker().lock(key).run(async |_| ()).await.unwrap();
        });
    };
    std::thread::scope(|scope| scope.spawn(rival).join().unwrap());
}

#[track_caller]
fn assert_overlapped<T: std::fmt::Debug>(result: Result<T, LockError>) {
    let error = result.unwrap_err();
    assert!(error.is_lost() && error.has_finished() && !error.is_retryable(), "{error}");
    assert!(error.to_string().ends_with("check its effects instead of retrying"), "{error}");
}

#[test]
fn every_kind_of_call_reports_it() {
    #[distributed_lock(key = "overlap-async")]
    async fn asynchronous() -> Result<(), LockError> {
        overlap("overlap-async");
        Ok(())
    }
    #[distributed_lock(key = "overlap-finish", on_cancel = finish)]
    async fn finishing() -> Result<(), LockError> {
        overlap("overlap-finish");
        Ok(())
    }
    #[distributed_lock(key = "overlap-plain")]
    fn plain() -> Result<(), LockError> {
        overlap("overlap-plain");
        Ok(())
    }
    let key = "overlap-builder";
    assert_overlapped(run(asynchronous()));
    assert_overlapped(run(finishing()));
    assert_overlapped(plain());
    assert_overlapped(run(locker().lock(key).run(async |_| overlap(key))));
    assert_overlapped(run(locker().lock(key).run_to_completion(async |_| overlap(key))));
    assert_overlapped(locker().blocking().run(locker().lock(key), |_| overlap(key)));
    assert_overlapped(run(unit(async { locker().lock(key).in_unit().await.map(|_| overlap(key)) })));
}

#[test]
fn the_bodys_own_error_is_kept() {
    #[distributed_lock(key = "overlap-declined")]
    async fn asynchronous() -> anyhow::Result<()> {
        overlap("overlap-declined");
        anyhow::bail!("declined")
    }
    #[distributed_lock(key = "overlap-declined", on_cancel = finish)]
    async fn finishing() -> anyhow::Result<()> {
        overlap("overlap-declined");
        anyhow::bail!("declined")
    }
    #[distributed_lock(key = "overlap-declined")]
    fn plain() -> anyhow::Result<()> {
        overlap("overlap-declined");
        anyhow::bail!("declined")
    }
    #[async_trait::async_trait]
    trait Payment {
        #[distributed_lock(key = "overlap-declined", on_error = panic)]
        async fn boxed(&self) -> anyhow::Result<()> {
            overlap("overlap-declined");
            anyhow::bail!("declined")
        }
    }
    impl Payment for () {}
    let fallible = locker().lock("overlap-declined").run_fallible(async |_| {
        overlap("overlap-declined");
        anyhow::bail!("declined")
    });
    for result in [run(asynchronous()), run(finishing()), plain(), run(().boxed()), run(fallible).unwrap()] {
        assert_eq!(result.unwrap_err().to_string(), "declined");
    }
}

#[test]
fn on_error_and_on_lost_apply() {
    #[distributed_lock(key = "overlap-options", on_error = panic)]
    fn panics() {
        overlap("overlap-options");
    }
    #[distributed_lock(key = "overlap-options", on_error = handle(|_| "handler"))]
    fn handled() -> &'static str {
        overlap("overlap-options");
        "body"
    }
    #[distributed_lock(key = "overlap-options", on_lost = continue)]
    async fn continues() -> Result<u32, LockError> {
        overlap("overlap-options");
        Ok(7)
    }
    locker();
    assert!(catch_unwind(panics).is_err());
    assert_eq!((handled(), run(continues()).unwrap()), ("handler", 7));
}

#[test]
fn a_detached_call_reports_a_lease_that_has_ended() {
    #[distributed_lock(key = "overlap-detached", expires = 1, renew = false, release = detached)]
    async fn asynchronous() -> Result<(), LockError> {
        std::thread::sleep(Duration::from_secs(1));
        Ok(())
    }
    #[distributed_lock(key = "overlap-detached-plain", expires = 1, renew = false, release = detached)]
    fn plain(has_rival: bool) -> Result<(), LockError> {
        std::thread::sleep(Duration::from_secs(1));
        let rival = || {
            locker()
                .blocking()
                .run(locker().lock("overlap-detached-plain").wait(Duration::from_secs(30)), drop)
        };
        if has_rival { std::thread::scope(|scope| scope.spawn(rival).join().unwrap()) } else { Ok(()) }
    }
    assert_overlapped(run(asynchronous()));
    plain(false).unwrap();
    assert_overlapped(plain(true));
}
