//! A request works on any runtime, and after the runtime of its handle has ended.

use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};

use super::fixture::{Bench, POLL_INTERVAL, acquire_with_retries, block_on, must_acquire, resend, rival};
use crate::lease::{Released, Renewed};
use crate::store::{ListRequest, Store, StoreExt as _};

/// The waker of a minimal executor that parks its thread.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn block_on_without_tokio<T>(work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        if let Poll::Ready(response) = work.as_mut().poll(&mut Context::from_waker(&waker)) {
            return response;
        }
        thread::park();
    }
}

pub(super) async fn a_handle_outlives_the_runtime_it_was_made_on<S: Store>(bench: &Bench<S>) {
    let lease = bench.lease("outlived");
    thread::scope(|scope| {
        let ended = scope.spawn(|| {
            let store = block_on(async {
                let store = bench.new_handle().await;
                must_acquire(&store, &lease).await;
                store
            });
            assert!(matches!(block_on(store.renew(&lease)).unwrap(), Renewed::Renewed { .. }));
            assert_eq!(block_on(store.release_one(&lease, None)).unwrap(), Released::Released);
        });
        ended.join().expect("a handle should outlive its runtime");
    });
    must_acquire(&*bench.store, &rival(&lease)).await;
}

pub(super) async fn verbs_run_under_any_executor<S: Store>(bench: &Bench<S>) {
    let lease = bench.lease("plain");
    thread::scope(|scope| {
        let ended = scope.spawn(|| {
            let store = block_on(bench.new_handle());
            block_on_without_tokio(must_acquire(&store, &lease));
            assert!(matches!(block_on_without_tokio(store.renew(&lease)).unwrap(), Renewed::Renewed { .. }));
            assert!(block_on_without_tokio(store.inspect(&lease.key)).unwrap().is_some());
            assert_eq!(
                block_on_without_tokio(store.list(ListRequest::new(&bench.prefix, None, 10))).unwrap().len(),
                1
            );
            block_on_without_tokio(store.audit()).unwrap();
            assert_eq!(block_on_without_tokio(store.release_one(&lease, None)).unwrap(), Released::Released);
        });
        ended.join().expect("the store should work without a runtime");
    });
}

pub(super) async fn threads_with_runtimes_of_their_own_share_a_handle<S: Store>(bench: &Bench<S>) {
    const GRANTS: usize = 10;
    let (inside, tokens) = (Arc::new(AtomicUsize::new(0)), Arc::new(Mutex::new(Vec::new())));
    let contender = |_| {
        let (store, lease) = (Arc::clone(&bench.store), bench.lease("threads"));
        let (inside, tokens) = (Arc::clone(&inside), Arc::clone(&tokens));
        let contend = async move {
            for _ in 0..GRANTS {
                let (lease, token) = acquire_with_retries(&*store, &lease).await;
                assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two threads held the lock at once");
                tokens.lock().unwrap().push(token);
                tokio::task::yield_now().await;
                inside.fetch_sub(1, Ordering::SeqCst);
                resend(|| store.release_one(&lease, None)).await;
                tokio::time::sleep(POLL_INTERVAL / 10).await;
            }
        };
        // Keep this runtime running meanwhile, since a driver's connection may live on it.
        tokio::task::spawn_blocking(|| block_on(contend))
    };
    let threads: Vec<_> = (0..4).map(contender).collect();
    for thread in threads {
        thread.await.expect("a contending thread failed");
    }
    let tokens = tokens.lock().unwrap();
    assert_eq!(tokens.len(), 4 * GRANTS);
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}
