//! One mutex per key, which saves compare-and-swap retries between the tasks of a process.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;

use crate::rt::env::Env;
use crate::rt::future::run_until_cancelled;
use crate::rt::sync::Mutex;

/// How long a request waits for its key's mutex before replacing it with a new one. This is
/// well below the timeout of an acquisition attempt, which is a second or more.
const KEY_MUTEX_TIMEOUT: Duration = Duration::from_millis(250);

/// Serializes this process's requests to join a group, using one mutex per key. If many requests read a
/// record at once, only one of them could write it.
///
/// This only avoids retries, and is not needed for correctness. A mutex may be held by a future that is neither polled
/// nor dropped, so waiters replace it if it has not changed hands within a timeout.
#[derive(Default)]
pub(crate) struct KeyMutexes(Mutex<HashMap<Arc<str>, KeyMutex>>);

#[derive(Clone, Default)]
struct KeyMutex {
    mutex: Arc<tokio::sync::Mutex<()>>,
    handoffs: u64,
}

impl KeyMutexes {
    /// Locks the mutex for `key`. Returns `None` instead of waiting if the keeper cannot provide a timer, because the
    /// wait might then never end.
    pub(super) async fn lock(&self, key: &str, env: &Env) -> Option<OwnedMutexGuard<()>> {
        loop {
            let KeyMutex { mutex, handoffs } = self.get_or_insert(key);
            if let Ok(guard) = Arc::clone(&mutex).try_lock_owned() {
                return Some(guard);
            }
            if env.is_forked() || env.start_executor().is_err() {
                return None;
            }
            let timeout = env.sleep_until(env.now() + KEY_MUTEX_TIMEOUT);
            let guard = run_until_cancelled(timeout, pin!(Arc::clone(&mutex).lock_owned())).await;
            if let Some(current) = self.0.lock().get_mut(key).filter(|it| Arc::ptr_eq(&it.mutex, &mutex)) {
                if guard.is_some() {
                    current.handoffs += 1;
                } else if current.handoffs == handoffs {
                    *current = KeyMutex::default();
                }
            }
            if guard.is_some() {
                return guard;
            }
        }
    }

    fn get_or_insert(&self, key: &str) -> KeyMutex {
        let mut mutexes = self.0.lock();
        if mutexes.len() == mutexes.capacity() {
            mutexes.retain(|_, entry| Arc::strong_count(&entry.mutex) > 1);
            let in_use = mutexes.len();
            mutexes.reserve(in_use);
        }
        mutexes.entry(key.into()).or_default().clone()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use super::*;
    use crate::rt::env::SystemEnv;

    #[tokio::test]
    async fn an_unpolled_future_does_not_block_its_key() {
        let env: Env = Arc::new(SystemEnv::new());
        let mutexes = KeyMutexes::default();
        let first = mutexes.lock("k", &env).await;
        let mut second = pin!(mutexes.lock("k", &env));
        assert!(poll_fn(|cx| Poll::Ready(second.as_mut().poll(cx).is_pending())).await);
        // The mutex now passes to `second`, which is never polled again.
        drop(first);
        let third = tokio::time::timeout(Duration::from_secs(60), mutexes.lock("k", &env)).await;
        assert!(third.is_ok(), "no turn comes");
    }

    #[tokio::test]
    async fn a_queue_that_moves_keeps_its_mutex() {
        let env: Env = Arc::new(SystemEnv::new());
        let mutexes = KeyMutexes::default();
        let first = mutexes.lock("k", &env).await;
        let (mut second, mut third) = (pin!(mutexes.lock("k", &env)), pin!(mutexes.lock("k", &env)));
        assert!(poll_fn(|cx| Poll::Ready(second.as_mut().poll(cx).is_pending())).await);
        assert!(poll_fn(|cx| Poll::Ready(third.as_mut().poll(cx).is_pending())).await);
        drop(first);
        let _second = second.await;
        tokio::time::sleep(KEY_MUTEX_TIMEOUT * 2).await;
        assert!(poll_fn(|cx| Poll::Ready(third.as_mut().poll(cx).is_pending())).await);
    }
}
