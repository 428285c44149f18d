//! A lost lock whose body runs on, because a transaction of the application keeps the lock from everybody else.
//!
//! Invariant: while a body runs on, the store is asked whether the transaction is still open. However the asking ends,
//! the body is woken then, and stops.

use std::time::Duration;

use crate::held::HeldState;
use crate::held::validity::Validity;
use crate::lock::engine::shared::Shared;
use crate::rt::future::until;

/// The pause between two questions.
const PAUSE: Duration = Duration::from_millis(250);

/// Ends the time of the bodies, also if the store's driver panics.
struct End<'a>(&'a HeldState);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.step(Validity::forget_pin);
        self.0.guards.wake_bodies();
    }
}

/// Waits until the bodies of a lost lock have to stop, and wakes them.
pub(super) async fn watch(shared: &Shared, hold: &HeldState) {
    let end = End(hold);
    while let Some(last) = hold.runs_on_until()
        && !hold.guards.are_gone()
    {
        let sent = shared.env.now();
        if hold.step(|term| term.may_be_open())
            && let Some(asking) = hold.ask_if_kept()
        {
            let answer = until(shared.env.sleep_until(last), asking).await;
            let now = shared.env.now();
            match answer {
                Some(Ok(true)) => hold.step(|term| term.pinned(sent)),
                Some(Ok(false)) => hold.step(|term| term.not_pinned(now)),
                Some(Err(error)) => {
                    tracing::debug!(%error, "failed to check whether a lost lock is still pinned");
                }
                None => {}
            }
        }
        let last = hold.runs_on_until().unwrap_or_default();
        shared.env.sleep_until((shared.env.now() + PAUSE).min(last)).await;
    }
    drop(end);
}
