//! Locks through each of the public APIs. All run the same body: it reads both registers, sleeps, and writes both. If
//! others share the key, it checks instead that nobody wrote.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use lockattr::{Guard, Held, LockBuilder, LockError, Locker, distributed_lock};

use crate::belief::{Belief, Recorder};
use crate::cut::Told;
use crate::mischief;
use crate::register::Client;
use crate::share::Share;

/// What a client's task needs to make calls.
#[derive(Clone)]
pub(crate) struct Tools {
    pub(crate) locker: Locker,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) register: Client,
    pub(crate) ttl: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    Attribute,
    Run,
    Guard,
    /// A guard that is dropped on a thread without a runtime.
    DroppedElsewhere,
    /// A guard from a runtime that has ended.
    OutlivesItsRuntime,
    /// A guard whose process is forked while it is held; the child drops its copy.
    Forked,
}

/// One call.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) op: u64,
    pub(crate) keys: Vec<String>,
    pub(crate) way: Way,
    pub(crate) share: Share,
    pub(crate) wait: Duration,
    pub(crate) think: Duration,
    /// Whether the body blocks its thread while it sleeps, so that it cannot be cancelled there.
    pub(crate) blocking: bool,
    pub(crate) panics: bool,
}

impl Tools {
    fn builder(&self, call: &Call) -> LockBuilder {
        let builder = match call.keys.as_slice() {
            [key] => self.locker.lock(key),
            keys => self.locker.lock_many(keys),
        };
        let builder = builder.expires(self.ttl).wait(call.wait);
        match call.share {
            Share::Alone => builder,
            Share::Reads => builder.read(true),
            Share::Permit(permits) => builder.permits(permits),
        }
    }
}

pub(crate) async fn perform(context: &Tools, call: &Call) -> Result<(), LockError> {
    match (call.way, call.keys.as_slice()) {
        (Way::Attribute, keys) => match (call.share, keys) {
            (Share::Reads, _) => reading(context, keys, call).await,
            (Share::Permit(permits), _) => with_permits(context, keys, permits, call).await,
            (Share::Alone, [key]) => of_one(context, key, call).await,
            (Share::Alone, _) => of_several(context, keys, call).await,
        },
        (Way::Run, _) => context.builder(call).run(async |held| work(context, &held, call).await).await?,
        (Way::Guard, _) => {
            let guard = context.builder(call).acquire().await?;
            work(context, &guard.held(), call).await?;
            guard.release().await
        }
        (Way::DroppedElsewhere, _) => {
            let guard = context.builder(call).acquire().await?;
            work(context, &guard.held(), call).await?;
            dropped_elsewhere(context, guard);
            Ok(())
        }
        (Way::OutlivesItsRuntime, _) => {
            let guard = in_a_runtime_of_its_own(context, call)?;
            work(context, &guard.held(), call).await?;
            dropped_elsewhere(context, guard);
            Ok(())
        }
        (Way::Forked, _) => {
            let guard = context.builder(call).acquire().await?;
            let held = guard.held();
            let guard = mischief::fork(context, guard, &call.keys[0]);
            work(context, &held, call).await?;
            guard.release().await
        }
    }
}

#[distributed_lock(key = "{key}", expires = context.ttl, wait = call.wait, locker = context.locker, lease = lease)]
async fn of_one(context: &Tools, key: &str, call: &Call) -> Result<(), LockError> {
    work(context, &lease, call).await
}

#[distributed_lock(keys = keys, expires = context.ttl, wait = call.wait, locker = context.locker, lease = lease)]
async fn of_several(context: &Tools, keys: &[String], call: &Call) -> Result<(), LockError> {
    work(context, &lease, call).await
}

#[distributed_lock(
    keys = keys, mode = read, expires = context.ttl, wait = call.wait, locker = context.locker, lease = lease
)]
async fn reading(context: &Tools, keys: &[String], call: &Call) -> Result<(), LockError> {
    work(context, &lease, call).await
}

#[distributed_lock(
    keys = keys, permits = permits, expires = context.ttl, wait = call.wait, locker = context.locker, lease = lease
)]
async fn with_permits(context: &Tools, keys: &[String], permits: u32, call: &Call) -> Result<(), LockError> {
    work(context, &lease, call).await
}

fn dropped_elsewhere(context: &Tools, guard: Guard) {
    if thread::spawn(move || drop(guard)).join().is_err() {
        context.recorder.wrong("dropping a guard without a runtime panicked");
    }
}

fn in_a_runtime_of_its_own(context: &Tools, call: &Call) -> Result<Guard, LockError> {
    let request = context.builder(call);
    thread::scope(|scope| {
        let acquired = scope.spawn(move || {
            tokio::runtime::Builder::new_current_thread()
                .build()
                .map(|runtime| runtime.block_on(request.acquire()))
        });
        match acquired.join() {
            Ok(Ok(acquired)) => acquired,
            _ => Err(LockError::busy("no thread or no runtime could be started")),
        }
    })
}

/// The body of every call.
async fn work(context: &Tools, held: &Held, call: &Call) -> Result<(), LockError> {
    let (op, register) = (call.op, &context.register);
    let recording = Belief::enter((&context.recorder, register), op, held, call.blocking);
    let mut read = Vec::new();
    for key in held.keys() {
        let token = held.token_of(key).map_or(0, lockattr::lease::FencingToken::get);
        read.push((key, token, register.read(op, key, token, call.blocking)));
    }
    if call.blocking {
        thread::sleep(call.think);
    } else {
        tokio::time::sleep(call.think).await;
        let stops_by_itself = matches!(call.way, Way::Attribute | Way::Run);
        if !held.is_held() && stops_by_itself {
            // If the lock was lost just now, the body ends here.
            tokio::task::yield_now().await;
            context.recorder.wrong(format!("a body went on after its lock was lost (call {op})"));
        }
        held.check()?;
    }
    if call.panics {
        std::panic::panic_any(Told);
    }
    for (key, token, values) in read {
        match call.share {
            Share::Alone => register.write(op, key, token, values),
            Share::Reads | Share::Permit(_) => register.look(op, key, values),
        }
    }
    recording.finish();
    Ok(())
}
