//! A task of the program under test: it acquires locks, works under them and releases them, or cancels the call.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use lockattr::{Held, LockError, Wait};
use tokio::time::{sleep, timeout};

use super::call_spec::{CallSpec, CallStyle, Cancel};
use super::history::Violation;
use super::nemesis::partition;
use super::scenario::Sharing;
use super::world::World;
use crate::rng::Rng;

/// How a call ended. `None` means that its future was dropped.
pub(super) type CallOutcome = Option<Result<(), LockError>>;

pub(super) async fn run_actor(world: Arc<World>, machine: usize, mut rng: Rng) {
    for _ in 0..world.scenario.rounds {
        sleep(rng.duration_up_to(world.scenario.longest_ttl() / 4)).await;
        let spec = CallSpec::random(&world.scenario, &mut rng);
        run_checked_call(&world, machine, &spec, rng.split()).await;
        if let Some(outage) = spec.outage_after_body
            && !world.with_host(machine, |host| host.network.is_healed())
        {
            // The network heals when the last task ends, which would cut the outage short.
            sleep(outage).await;
        }
    }
}

/// Makes one call from `machine`, records it in the history, and checks how it ends.
pub(super) async fn run_checked_call(
    world: &Arc<World>,
    machine: usize,
    spec: &CallSpec,
    rng: Rng,
) -> CallOutcome {
    let op = world.history.begin_call(machine, spec);
    let generation = world.generation(machine);
    let call = CatchPanic(Box::pin(run_call(Arc::clone(world), op, spec.clone(), rng)));
    let outcome: CallOutcome = match spec.cancel {
        None => call.await,
        Some(Cancel::AfterPolls(polls)) => CancelAfterPolls { polls_left: polls, work: call }.await,
        Some(Cancel::After(time)) => timeout(time, call).await.ok().flatten(),
    };
    world.on_call_ended(op, generation, &outcome);
    outcome
}

async fn run_call(world: Arc<World>, op: u64, spec: CallSpec, mut rng: Rng) -> Result<(), LockError> {
    let locker = world.locker_of(op);
    let builder = spec.builder(&locker, op);
    match spec.style {
        CallStyle::ReleaseGuard | CallStyle::DropGuard => {
            let guard = builder.acquire().await?;
            world.on_acquired(op, &guard.held());
            CheckedBody::new(&world, op, false, work(&world, op, &spec, guard.held(), rng)).await;
            if end_body(&world, op, &spec).is_ok() {
                guard.mark_success();
            }
            if spec.style == CallStyle::ReleaseGuard { guard.release().await } else { Ok(()) }
        }
        CallStyle::Finish => {
            let machine = world.history.with_call(op, |op| op.machine).unwrap_or_default();
            let machine = world.with_host(machine, |host| host.machine.clone());

            // In a task of its own, the body must still pause and crash with its machine.
            let body = |held: Held| {
                machine.run(async move {
                    world.on_acquired(op, &held);
                    let _check = MustFinish(&world, op);
                    CheckedBody::new(&world, op, true, work(&world, op, &spec, held, rng)).await;
                    end_body(&world, op, &spec)
                })
            };
            builder.run_fallible_to_completion(body).await.map(|_| ())
        }
        CallStyle::Run
        | CallStyle::Expire
        | CallStyle::ContinueOnLoss
        | CallStyle::SelfDeadlock
        | CallStyle::Reentrant => {
            let stops_on_loss = spec.style != CallStyle::ContinueOnLoss;
            let body = async |held: Held| {
                world.on_acquired(op, &held);
                if spec.style == CallStyle::SelfDeadlock {
                    let again = locker.lock(held.key()).wait(Wait::Forever).acquire().await;
                    if !matches!(again, Err(LockError::WouldDeadlock { .. } | LockError::ShuttingDown { .. }))
                    {
                        world.history.record_violation(Violation::UnexpectedOutcome, || {
                            format!("{op} locked its own key: {again:?}")
                        });
                    }
                }

                if spec.style == CallStyle::Reentrant {
                    let inner = rng.split();
                    let builder = spec.share(locker.lock(held.key())).on_cancel(spec.on_cancel);
                    let again = builder.reentrant(true).run(async |again| {
                        if again.token() != held.token() {
                            world.history.record_violation(Violation::UnexpectedOutcome, || {
                                format!("{op} has another token inside")
                            });
                        }
                        CheckedBody::new(&world, op, stops_on_loss, work(&world, op, &spec, again, inner))
                            .await;
                    });
                    let again = again.await;
                    if !matches!(again, Ok(()) | Err(LockError::Lost { .. })) {
                        world.history.record_violation(Violation::UnexpectedOutcome, || {
                            format!("{op} did not enter again: {again:?}")
                        });
                    }
                }

                CheckedBody::new(&world, op, stops_on_loss, work(&world, op, &spec, held, rng)).await;
                end_body(&world, op, &spec)
            };
            builder.run_fallible(body).await.map(|_| ())
        }
    }
}

struct MustFinish<'a>(&'a World, u64);

impl Drop for MustFinish<'_> {
    fn drop(&mut self) {
        self.0.on_finishing_body_dropped(self.1);
    }
}

struct BodyFails;

/// Records and returns the result of a body that has finished its work, and starts the outage that follows it.
fn end_body(world: &Arc<World>, op: u64, spec: &CallSpec) -> Result<(), BodyFails> {
    let now = world.clock.oracle_time();
    let machine = world.history.with_call(op, |op| {
        op.body_ended = true;
        op.succeeded_at = (!spec.fails).then_some(now);
        op.machine
    });
    if let Some((machine, outage)) = machine.zip(spec.outage_after_body) {
        partition(world, machine, outage);
    }
    if spec.fails { Err(BodyFails) } else { Ok(()) }
}

/// The work under the lock: some writes happen at once, others arrive later.
async fn work(world: &Arc<World>, op: u64, spec: &CallSpec, held: Held, mut rng: Rng) {
    for step in 0..=spec.steps {
        if spec.panic_at_step == Some(step) {
            world.history.with_call(op, |op| op.body_ended = true);
            // This skips the panic hook, which would print the panic.
            resume_unwind(Box::new(BodyPanics));
        }

        // A holder that shares a key does not write what the key protects.
        for key in held.keys().filter(|_| spec.sharing == Sharing::Exclusive) {
            let token = held.token_of(key).map_or(0, u64::from);
            if held.is_held() {
                world.write(op, key, token);
            }
            if rng.percent(30) {
                let (world, key, delay) =
                    (Arc::clone(world), key.to_owned(), rng.duration_up_to(spec.expires * 2));
                tokio::spawn(async move {
                    sleep(delay).await;
                    world.write_unchecked(&key, token);
                });
            }
        }

        if step == spec.steps || (spec.style != CallStyle::ContinueOnLoss && held.check().is_err()) {
            return;
        }
        sleep(rng.duration_up_to(spec.expires / 2)).await;
    }
}

/// A body whose lock is checked before each poll, and whose drop is recorded.
struct CheckedBody<'a, F> {
    world: &'a Arc<World>,
    op: u64,
    stops_on_loss: bool,
    is_suspended: bool,
    work: Pin<Box<F>>,
}

impl<'a, F: Future> CheckedBody<'a, F> {
    fn new(world: &'a Arc<World>, op: u64, stops_on_loss: bool, work: F) -> Self {
        world.history.with_call(op, |op| op.body_alive = true);
        Self { world, op, stops_on_loss, is_suspended: false, work: Box::pin(work) }
    }
}

impl<F: Future> Future for CheckedBody<'_, F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        self.world.on_body_poll(self.op, self.stops_on_loss);
        self.is_suspended = false;
        let poll = self.work.as_mut().poll(cx);
        self.is_suspended = poll.is_pending();
        poll
    }
}

impl<F> Drop for CheckedBody<'_, F> {
    fn drop(&mut self) {
        if self.is_suspended {
            self.world.history.record_cut_off(self.op, self.world.clock.elapsed());
        }
        self.world.on_body_dropped(self.op);
    }
}

struct BodyPanics;

/// Resolves to `None` if the body panics.
struct CatchPanic<F>(Pin<Box<F>>);

impl<F: Future<Output = Result<(), LockError>>> Future for CatchPanic<F> {
    type Output = CallOutcome;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<CallOutcome> {
        match catch_unwind(AssertUnwindSafe(|| self.0.as_mut().poll(cx))) {
            Ok(poll) => poll.map(Some),
            Err(panic) if panic.is::<BodyPanics>() => Poll::Ready(None),
            Err(panic) => resume_unwind(panic),
        }
    }
}

/// Drops the future after a number of polls.
struct CancelAfterPolls<F> {
    polls_left: usize,
    work: CatchPanic<F>,
}

impl<F: Future<Output = Result<(), LockError>>> Future for CancelAfterPolls<F> {
    type Output = CallOutcome;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<CallOutcome> {
        let Some(polls_left) = self.polls_left.checked_sub(1) else { return Poll::Ready(None) };
        self.polls_left = polls_left;
        Pin::new(&mut self.work).poll(cx)
    }
}
