//! Locks through each of the public APIs. All run the same body: it reads both registers, sleeps, and writes both. If
//! others share the key, it checks instead that nobody wrote.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use lockattr::{Guard, Held, LockBuilder, LockError, Locker, distributed_lock};

use crate::cancel::InjectedPanic;
use crate::fork;
use crate::jobs::{self, Job};
use crate::mode::LockMode;
use crate::register::RegisterClient;
use crate::validity::{HoldRecording, Recorder};

/// What a client's task needs to make calls.
#[derive(Clone)]
pub(crate) struct CallContext {
    pub(crate) locker: Locker,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) register: RegisterClient,
    pub(crate) ttl: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Api {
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
    pub(crate) api: Api,
    pub(crate) mode: LockMode,
    pub(crate) wait: Duration,
    pub(crate) work_time: Duration,
    /// Whether the body blocks its thread while it sleeps, so that it cannot be cancelled there.
    pub(crate) blocking: bool,
    pub(crate) panics: bool,
    /// Set in job rows, whose calls have their own options and body.
    pub(crate) job: Option<Job>,
}

impl CallContext {
    fn builder(&self, call: &Call) -> LockBuilder {
        let builder = match call.keys.as_slice() {
            [key] => self.locker.lock(key),
            keys => self.locker.lock_many(keys),
        };
        let builder = builder.expires(self.ttl).wait(call.wait);
        match call.mode {
            LockMode::Alone => builder,
            LockMode::Reads => builder.read(true),
            LockMode::Permit(permits) => builder.permits(permits),
        }
    }
}

pub(crate) async fn perform(context: &CallContext, call: &Call) -> Result<(), LockError> {
    if let Some(job) = call.job {
        return Box::pin(jobs::perform(context, call, job)).await;
    }

    match (call.api, call.keys.as_slice()) {
        (Api::Attribute, keys) => match (call.mode, keys) {
            (LockMode::Reads, _) => lock_for_reading(context, keys, call).await,
            (LockMode::Permit(permits), _) => lock_with_permits(context, keys, permits, call).await,
            (LockMode::Alone, [key]) => lock_one(context, key, call).await,
            (LockMode::Alone, _) => lock_several(context, keys, call).await,
        },
        (Api::Run, _) => {
            context.builder(call).run(async |held| critical_section(context, &held, call).await).await?
        }
        (Api::Guard, _) => {
            let guard = context.builder(call).acquire().await?;
            critical_section(context, &guard.held(), call).await?;
            guard.release().await
        }
        (Api::DroppedElsewhere, _) => {
            let guard = context.builder(call).acquire().await?;
            critical_section(context, &guard.held(), call).await?;
            drop_without_runtime(context, guard);
            Ok(())
        }
        (Api::OutlivesItsRuntime, _) => {
            let guard = acquire_on_temporary_runtime(context, call)?;
            critical_section(context, &guard.held(), call).await?;
            drop_without_runtime(context, guard);
            Ok(())
        }
        (Api::Forked, _) => {
            let guard = context.builder(call).acquire().await?;
            let held = guard.held();
            let guard = fork::fork_with_guard(context, guard, &call.keys[0]);
            critical_section(context, &held, call).await?;
            guard.release().await
        }
    }
}

#[distributed_lock(key = "{key}", expires = context.ttl, wait = call.wait, locker = context.locker, held = lease)]
async fn lock_one(context: &CallContext, key: &str, call: &Call) -> Result<(), LockError> {
    critical_section(context, &lease, call).await
}

#[distributed_lock(keys = keys, expires = context.ttl, wait = call.wait, locker = context.locker, held = lease)]
async fn lock_several(context: &CallContext, keys: &[String], call: &Call) -> Result<(), LockError> {
    critical_section(context, &lease, call).await
}

#[distributed_lock(
    keys = keys, mode = read, expires = context.ttl, wait = call.wait, locker = context.locker, held = lease
)]
async fn lock_for_reading(context: &CallContext, keys: &[String], call: &Call) -> Result<(), LockError> {
    critical_section(context, &lease, call).await
}

#[distributed_lock(
    keys = keys, permits = permits, expires = context.ttl, wait = call.wait, locker = context.locker, held = lease
)]
async fn lock_with_permits(
    context: &CallContext,
    keys: &[String],
    permits: u32,
    call: &Call,
) -> Result<(), LockError> {
    critical_section(context, &lease, call).await
}

fn drop_without_runtime(context: &CallContext, guard: Guard) {
    if thread::spawn(move || drop(guard)).join().is_err() {
        context.recorder.report_violation("dropping a guard without a runtime panicked");
    }
}

fn acquire_on_temporary_runtime(context: &CallContext, call: &Call) -> Result<Guard, LockError> {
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
async fn critical_section(context: &CallContext, held: &Held, call: &Call) -> Result<(), LockError> {
    let (op, register) = (call.op, &context.register);
    let recording = HoldRecording::enter((&context.recorder, register), op, held, call.blocking);

    let mut read = Vec::new();
    for key in held.keys() {
        let token = held.token_of(key).map_or(0, lockattr::FencingToken::get);
        read.push((key, token, register.read(op, key, token, call.blocking)));
    }

    if call.blocking {
        thread::sleep(call.work_time);
    } else {
        let stops_by_itself = matches!(call.api, Api::Attribute | Api::Run);
        // A guard's owner stops too, or its interval would outlast the loss.
        tokio::select! {
            () = tokio::time::sleep(call.work_time) => {}
            () = held.lost(), if !stops_by_itself => {}
        }
        if !held.is_held() && stops_by_itself {
            // If the lock was lost just now, the body ends here.
            tokio::task::yield_now().await;
            context.recorder.report_violation(format!("a body went on after its lock was lost (call {op})"));
        }
        held.check()?;
    }

    if call.panics {
        std::panic::panic_any(InjectedPanic);
    }

    for (key, token, values) in read {
        match call.mode {
            LockMode::Alone => register.write(op, key, token, values),
            LockMode::Reads | LockMode::Permit(_) => register.check_unchanged(op, key, values),
        }
    }

    recording.finish();
    Ok(())
}
