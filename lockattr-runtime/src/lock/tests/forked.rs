//! A locker in a forked child.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{SECOND, is_key_held, store};
use crate::lease::Owner;
use crate::rt::env::Environment;
use crate::rt::future::BoxFuture;
use crate::store::contract::erased::erase;
use crate::{LockError, Locker, Moment, SimMachine};

/// An environment that can simulate a fork, after which its background threads are gone.
#[derive(Debug)]
struct ForkableEnv(SimMachine, AtomicBool);

impl Environment for ForkableEnv {
    fn now(&self) -> Moment {
        self.0.now()
    }
    fn start_executor(&self) -> std::io::Result<()> {
        Ok(())
    }
    fn spawn(&self, work: BoxFuture<'static, ()>) {
        assert!(!self.is_forked(), "there is no thread that could run it");
        tokio::spawn(work);
    }
    fn sleep_until(&self, at: Moment) -> BoxFuture<'static, ()> {
        if self.is_forked() {
            return Box::pin(std::future::pending());
        }
        let left = self.now().until(at);
        Box::pin(tokio::time::sleep(left))
    }
    fn random(&self) -> u64 {
        0
    }
    fn generate_owner(&self) -> Owner {
        Owner::random()
    }
    fn is_forked(&self) -> bool {
        self.1.load(Ordering::SeqCst)
    }

    fn check_blocking_allowed(&self) -> Result<(), &'static str> {
        self.0.check_blocking_allowed()
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_in_a_forked_child_ends_at_once_and_leaves_the_parents_locks() {
    let env = Arc::new(ForkableEnv(SimMachine::new(1), AtomicBool::new(false)));
    let locker = Locker::from_parts(erase(store()), env.clone());
    let guard = locker.lock("k").acquire().await.expect("it is free");
    env.1.store(true, Ordering::SeqCst);
    assert!(locker.held().is_empty());
    let ended = tokio::time::timeout(60 * SECOND, locker.shutdown(SECOND)).await;
    assert!(ended.expect("nothing here would end it later").is_empty());
    let error = guard.release().await.expect_err("it is the parent's");
    assert!(matches!(error, LockError::Forked { .. }), "{error}");
    assert!(is_key_held(&locker, "k").await);
}
