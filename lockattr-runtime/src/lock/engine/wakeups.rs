//! Hints from the store. A locker has one stream of them, from its first waiter until no task waits any more.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use super::claim::Claim;
use super::shared::Shared;
use crate::error::Locked;
use crate::rt::future::{either, until};
use crate::store::contract::{Feature, Wake, Watch};

/// How often we check whether a task still waits.
const LOOK: Duration = Duration::from_secs(30);

/// Starts to listen, unless the locker listens already or its store has nothing to say. Call it from a task
/// that is already queued. A stream that is about to end looks for waiters once more, and would otherwise
/// miss that task.
pub(crate) fn start(shared: &Arc<Shared>) {
    if shared.watching.swap(true, Ordering::AcqRel) {
        return;
    }
    if let Some(watch) = shared.store.watch() {
        let weak = Arc::downgrade(shared);
        watch.take_at_once(move |wake| match (weak.upgrade(), wake) {
            (Some(shared), Wake::Granted(turn)) => {
                shared.leases.deliver(turn, shared.env.now()).map_err(Wake::Granted)
            }
            (Some(shared), Wake::Wanted(key)) => {
                shared.others.want(key, shared.env.now());
                Ok(())
            }
            (_, wake) => Err(wake),
        });
        listen_for_turns(shared, &watch);
        shared.env.spawn(Box::pin(listen(watch, Arc::downgrade(shared))));
    }
}

async fn listen(mut watch: Watch, weak: Weak<Shared>) {
    let look = weak.upgrade().map(|shared| shared.env.sleep_until(shared.env.now() + LOOK));
    let Some(mut time_to_look) = look else { return };
    loop {
        let Some(gone) = weak.upgrade().map(|shared| Arc::clone(&shared.gone)) else { return };
        // A grant is only taken from the stream while there is a locker to look after it.
        let heard = poll_fn(|cx| match weak.upgrade() {
            Some(shared) => watch.poll(cx).map(|wake| Some((shared, wake))),
            None => Poll::Ready(None),
        });
        let wake = until(either(pin!(gone.notified()), &mut time_to_look), pin!(heard)).await;
        match wake {
            Some(Some((shared, Some(wake)))) => hear(&shared, &watch, wake),
            // The store has ended the stream, and would end the next one too.
            Some(Some((shared, None))) => {
                shared.others.listen(0, shared.env.now());
                return;
            }
            Some(None) => return,
            None => {
                let Some(shared) = weak.upgrade() else { return };
                // This comes first. Otherwise the store might grant a key to a waiter that arrives now,
                // through a stream that nobody reads.
                shared.others.listen(0, shared.env.now());
                // A late grant of a lease that is in use would otherwise find nobody, and end the lease.
                let may_be_granted = shared.store.supports(Feature::Queue)
                    && (shared.leases.count() != (0, 0) || !shared.detached.lock().is_empty());
                if shared.queue.waiting() > 0 || may_be_granted {
                    listen_for_turns(&shared, &watch);
                    time_to_look = shared.env.sleep_until(shared.env.now() + LOOK);
                    continue;
                }
                drop(watch);
                shared.watching.store(false, Ordering::Release);
                // A task may have joined the queue meanwhile, and found that the locker was listening.
                if shared.queue.waiting() > 0 {
                    start(&shared);
                }
                return;
            }
        }
    }
}

/// Has the store send the grants of its queue through `watch`, if it has a queue. A store may learn only from
/// its server that it has none, so this is asked each time.
fn listen_for_turns(shared: &Shared, watch: &Watch) {
    let number = if shared.store.supports(Feature::Queue) { watch.number() } else { 0 };
    shared.others.listen(number, shared.env.now());
}

fn hear(shared: &Arc<Shared>, watch: &Watch, wake: Wake) {
    match wake {
        Wake::Freed(key) => shared.queue.wake(&key),
        Wake::Missed => {
            listen_for_turns(shared, watch);
            shared.queue.wake_all();
        }
        // The answer to a request that a waiter sent earlier. If the waiter has gone, the key is given back.
        Wake::Granted(turn) => {
            if let Err(turn) = shared.leases.deliver(turn, shared.env.now())
                && !shared.detached.lock().contains(&turn.owner)
            {
                let locked = Locked::new("a key that nobody waits for", &*turn.key);
                shared.leases.add([turn.clone().into_lease()].into(), locked.clone(), None);
                drop(Claim::of_nobody(shared, turn, locked));
            }
        }
        Wake::Wanted(key) => shared.others.want(key, shared.env.now()),
    }
}
