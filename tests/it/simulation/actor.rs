//! A task of the program under test: it acquires locks, works under them and releases them, or cancels the call.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use lockattr::{Held, LockError, Wait};
use tokio::time::{sleep, timeout};

use super::chance::Chance;
use super::scene::Scene;
use super::weather::Sharing;
use super::wish::{Cancel, Way, Wish};
use super::witness::Fault;

/// How a call ended. `None` means that its future was dropped.
pub(super) type Ended = Option<Result<(), LockError>>;

pub(super) async fn act(world: Arc<Scene>, machine: usize, mut rng: Chance) {
    for _ in 0..world.weather.rounds {
        sleep(rng.up_to(world.weather.longest_ttl() / 4)).await;
        let spec = Wish::draw(&world.weather, &mut rng);
        let op = world.witness.begin(machine, &spec);
        let generation = world.generation(machine);
        let call = Catch(Box::pin(pursue(Arc::clone(&world), op, spec.clone(), rng.split())));
        let outcome: Ended = match spec.cancel {
            None => call.await,
            Some(Cancel::Polls(polls)) => GiveUp { left: polls, work: call }.await,
            Some(Cancel::After(time)) => timeout(time, call).await.ok().flatten(),
        };
        world.ended(op, generation, &outcome);
    }
}

async fn pursue(world: Arc<Scene>, op: u64, spec: Wish, mut rng: Chance) -> Result<(), LockError> {
    let locker = world.locker_of(op);
    let builder = spec.builder(&locker, op);
    match spec.way {
        Way::Release | Way::Drop => {
            let guard = builder.acquire().await?;
            world.believes(op, &guard.held());
            Watched::new(&world, op, false, work(&world, op, &spec, guard.held(), rng)).await;
            if spec.way == Way::Release { guard.release().await } else { Ok(()) }
        }
        Way::Run | Way::RunOn | Way::Again | Way::Reentrant => {
            let stops_on_loss = spec.way != Way::RunOn;
            let body = async |held: Held| {
                world.believes(op, &held);
                if spec.way == Way::Again {
                    let again = locker.lock(held.key()).wait(Wait::Forever).acquire().await;
                    if !matches!(again, Err(LockError::WouldDeadlock { .. } | LockError::ShuttingDown { .. }))
                    {
                        world
                            .witness
                            .fault(Fault::Undeclared, || format!("{op} locked its own key: {again:?}"));
                    }
                }
                if spec.way == Way::Reentrant {
                    let inner = rng.split();
                    let again = spec.lock(&locker, [held.key()]).reentrant(true).run(async |again| {
                        if again.token() != held.token() {
                            world
                                .witness
                                .fault(Fault::Undeclared, || format!("{op} has another token inside"));
                        }
                        Watched::new(&world, op, stops_on_loss, work(&world, op, &spec, again, inner)).await;
                    });
                    let again = again.await;
                    if !matches!(again, Ok(()) | Err(LockError::Lost { .. })) {
                        world
                            .witness
                            .fault(Fault::Undeclared, || format!("{op} did not enter again: {again:?}"));
                    }
                }
                Watched::new(&world, op, stops_on_loss, work(&world, op, &spec, held, rng)).await;
            };
            builder.run(body).await
        }
    }
}

/// The work under the lock: some writes happen at once, others arrive later.
async fn work(world: &Arc<Scene>, op: u64, spec: &Wish, held: Held, mut rng: Chance) {
    for step in 0..=spec.steps {
        if spec.panics == Some(step) {
            // This skips the panic hook, which would print the panic.
            resume_unwind(Box::new(BodyPanics));
        }
        // A holder that shares a key does not write what the key protects.
        for key in held.keys().filter(|_| spec.sharing == Sharing::Nothing) {
            let token = held.token_of(key).map_or(0, u64::from);
            if held.is_held() {
                world.write(op, key, token);
            }
            if rng.percent(30) {
                let (world, key, delay) = (Arc::clone(world), key.to_owned(), rng.up_to(spec.expires * 2));
                tokio::spawn(async move {
                    sleep(delay).await;
                    world.write_unchecked(&key, token);
                });
            }
        }
        if step == spec.steps || (spec.way != Way::RunOn && held.check().is_err()) {
            return;
        }
        sleep(rng.up_to(spec.expires / 2)).await;
    }
}

/// A body whose lock is checked before each poll, and whose drop is recorded.
struct Watched<'a, F> {
    scene: &'a Arc<Scene>,
    op: u64,
    stops: bool,
    work: Pin<Box<F>>,
}

impl<'a, F: Future> Watched<'a, F> {
    fn new(world: &'a Arc<Scene>, op: u64, stops_on_loss: bool, work: F) -> Self {
        world.witness.op(op, |op| op.body_alive = true);
        Self { scene: world, op, stops: stops_on_loss, work: Box::pin(work) }
    }
}

impl<F: Future> Future for Watched<'_, F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        self.scene.polled(self.op, self.stops);
        self.work.as_mut().poll(cx)
    }
}

impl<F> Drop for Watched<'_, F> {
    fn drop(&mut self) {
        self.scene.body_ended(self.op);
    }
}

struct BodyPanics;

/// Resolves to `None` if the body panics.
struct Catch<F>(Pin<Box<F>>);

impl<F: Future<Output = Result<(), LockError>>> Future for Catch<F> {
    type Output = Ended;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Ended> {
        match catch_unwind(AssertUnwindSafe(|| self.0.as_mut().poll(cx))) {
            Ok(poll) => poll.map(Some),
            Err(panic) if panic.is::<BodyPanics>() => Poll::Ready(None),
            Err(panic) => resume_unwind(panic),
        }
    }
}

/// Drops the future after a number of polls.
struct GiveUp<F> {
    left: usize,
    work: Catch<F>,
}

impl<F: Future<Output = Result<(), LockError>>> Future for GiveUp<F> {
    type Output = Ended;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Ended> {
        let Some(polls_left) = self.left.checked_sub(1) else { return Poll::Ready(None) };
        self.left = polls_left;
        Pin::new(&mut self.work).poll(cx)
    }
}
