//! Acquiring a lock from the store: acquire it or keep a place, then sleep until a wakeup or the next attempt.

mod acquisition;
mod admission;
mod attempt;
mod end;
mod reentry;
pub(crate) mod request;
mod wait;

use std::panic::Location;
use std::time::Duration;

use tracing::Instrument as _;

use self::acquisition::Acquisition;
use self::request::Request;
use super::engine::shared::Shared;
use super::guard::Guard;
use super::locker::Locker;
use super::state::retry::{Next, Reason};
use crate::error::{LockError, Locked};
use crate::observe;
use crate::options::{LockOptions, Wait};
use crate::time::Moment;

impl Locker {
    /// Takes all of `keys` or none. There must be at least one; order and duplicates do not matter.
    ///
    /// `place` is the caller's place in the source code, for errors.
    pub(crate) async fn enter(
        &self,
        keys: Vec<Locked>,
        #[cfg_attr(not(feature = "cron"), expect(unused_mut))] mut options: LockOptions,
        place: &'static Location<'static>,
    ) -> Result<Guard, LockError> {
        let shared = &self.shared;
        let name = keys.first().cloned().unwrap_or_else(|| Locked::plain(""));
        #[cfg(feature = "cron")]
        options
            .resolve_schedule()
            .map_err(|reason| LockError::InvalidOptions { locked: name.clone(), reason })?;
        let started = shared.env.now();
        let mut unfinished = Unfinished { shared, name: &name, started, armed: true };
        let span = observe::acquiring(&name, shared.store.name());
        let waits = options.wait != Wait::AtMost(Duration::ZERO);
        let entered = if options.reentrant {
            Box::pin(self.enter_again(keys, &options, place, started)).instrument(span).await
        } else {
            Box::pin(self.take_anew(keys, &options, place, started)).instrument(span).await
        };
        unfinished.armed = false;
        if let Err(error) = &entered {
            let waited = shared.env.now().since(started);
            observe::not_acquired(error, shared.store.name(), waited, waits);
        }
        entered
    }

    /// Takes all of `keys` anew, which were requested at `started`.
    pub(super) async fn take_anew(
        &self,
        keys: Vec<Locked>,
        options: &LockOptions,
        place: &'static Location<'static>,
        started: Moment,
    ) -> Result<Guard, LockError> {
        let shared = &self.shared;
        let mut acquisition = Acquisition::new(self, Request::new(self, keys, options, place, started)?);
        acquisition.start_upkeep()?;
        acquisition.refuse_deadlock()?;
        let (lease, grant) = loop {
            acquisition.wait_for_attempt().await?;
            let (sent, settled) = (shared.env.now(), shared.leases.settled());
            if let Some(offered) = acquisition.offered(sent) {
                break offered;
            }
            #[cfg(feature = "cron")]
            acquisition.check_interval(sent)?;
            let Some((mut answer, tokens)) = acquisition.ask(sent).await else { continue };
            if tokens.len() > 1 && acquisition.is_near_capacity() {
                // Boxed, so that the futures of requests for one key stay small.
                answer = Box::pin(acquisition.reject_unless_renewable()).await.unwrap_or(answer);
            }
            let now = shared.env.now();
            let next = acquisition.judge(answer, sent, now)?;
            if let Next::Enter(term) = &next
                && let Some(kept) = acquisition.keep(term.clone(), tokens, now)
            {
                break kept;
            }
            acquisition.end_attempt(answer, sent, now);
            match next {
                Next::Enter(_) => {}
                Next::Again { at, fresh } => {
                    acquisition.tell_attempt(answer);
                    if fresh {
                        acquisition.discard_lease().await;
                    }
                    acquisition.schedule(answer, at);
                }
                Next::GiveUp(Reason::Busy) if !acquisition.has_waited_for_own_release => {
                    Box::pin(acquisition.wait_for_own_release(answer, settled)).await?;
                }
                Next::GiveUp(reason) => return Err(acquisition.failed(reason)),
            }
        };
        acquisition.granted(lease, grant)
    }
}

/// Reports the end of an acquisition, also if its future is dropped.
struct Unfinished<'a> {
    shared: &'a Shared,
    name: &'a Locked,
    started: Moment,
    armed: bool,
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        if self.shared.env.is_forked() {
            return;
        }
        self.shared.tell_waiting();
        if self.armed {
            let waited = self.shared.env.now().since(self.started);
            observe::acquire_cancelled(self.name, self.shared.store.name(), waited);
        }
    }
}
