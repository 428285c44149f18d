//! Leadership as a value: a background campaign, and the handle that observes it.

use std::future::pending;
use std::pin::pin;

use tokio::sync::watch;

use super::{Leader, LockBuilder};
use crate::error::LockError;
use crate::held::Held;
use crate::lease::FencingToken;
use crate::lock::engine::renewal;
use crate::lock::state::exit_delay::ExitDelay;
use crate::observe;
use crate::rt::future::run_until_cancelled;

/// A handle to a background leader election, created by [`LockBuilder::campaign`].
///
/// Dropping the last clone ends the campaign and releases the lock in the background. If a clone lives until the process
/// exits, call [`Locker::shutdown`](crate::Locker::shutdown) first, or the successor must wait for the lease to expire.
#[derive(Debug)]
#[must_use = "dropping the handle ends the campaign"]
pub struct Leadership {
    state: watch::Receiver<CampaignState>,
    /// The last value that `changed` returned.
    last_reported_token: Option<FencingToken>,
}

#[derive(Debug)]
enum CampaignState {
    Following,
    Leading(Held),
    Ended(LockError),
}

impl Clone for Leadership {
    fn clone(&self) -> Self {
        Self { state: self.state.clone(), last_reported_token: None }
    }
}

impl Leadership {
    /// Returns `true` if this process leads.
    ///
    /// This checks the lease's deadline, so it is `false` right after a long pause. A pause can also follow the
    /// check, so send the [`token`](Self::token) with writes that must not come from a former leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.token().is_some()
    }

    /// Returns the fencing token of the current term, or `None` if this process does not lead.
    #[must_use]
    pub fn token(&self) -> Option<FencingToken> {
        match &*self.state.borrow() {
            CampaignState::Leading(held) if held.is_held() => Some(held.token()),
            _ => None,
        }
    }

    /// Returns the error that has ended the campaign, if any. See [`changed`](Self::changed).
    #[must_use]
    pub fn error(&self) -> Option<LockError> {
        match &*self.state.borrow() {
            CampaignState::Ended(error) => Some(error.clone()),
            _ => None,
        }
    }

    /// Waits until the [`token`](Self::token) differs from what this handle returned last, and returns it.
    ///
    /// A new handle or a clone reports a current term at once. A caller that is slow may see one term follow another without a `None`.
    ///
    /// # Errors
    ///
    /// Once the campaign has ended, returns the permanent error of [`lead`](LockBuilder::lead), or
    /// [`LockError::ShuttingDown`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn changed(&mut self) -> Result<Option<FencingToken>, LockError> {
        let mut is_running = true;
        loop {
            let token = self.token();
            if std::mem::replace(&mut self.last_reported_token, token) != token {
                return Ok(token);
            }
            if let Some(error) = self.error() {
                return Err(error);
            }
            if !is_running {
                return Err(LockError::Setup {
                    reason: "the campaign has panicked; check the log".to_owned(),
                });
            }
            is_running = self.state.changed().await.is_ok();
        }
    }
}

impl LockBuilder {
    /// Campaigns for leadership in the background, and returns a handle that shows whether this process leads.
    ///
    /// The campaign follows the rules of [`lead`](Self::lead), and needs no runtime. As with a guard, the lease is renewed
    /// even while the application is stuck.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), lockattr::LockError> {
    /// # let locker = lockattr::Locker::connect("memory:").await?;
    /// let mut leadership = locker.lock("scheduler").campaign()?;
    /// let token = leadership.changed().await?;
    /// assert!(leadership.is_leader() && token == leadership.token());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`LockError::InvalidOptions`] for an option that `lead` rejects. Later errors are logged, and reported
    /// by [`Leadership::changed`].
    #[doc(alias = "is_leader")]
    pub fn campaign(self) -> Result<Leadership, LockError> {
        self.validate_election_options()?;
        let env = self.locker.shared.env.clone();
        if env.is_forked() {
            return Err(LockError::Forked { locked: self.first_key_name() });
        }
        renewal::start_renewal_task(&self.locker.shared)?;
        let (sender, state) = watch::channel(CampaignState::Following);
        // A dropped handle's release is due before the campaign has woken up to start it.
        let exit_delay = ExitDelay::register();
        env.spawn(Box::pin(async move {
            self.run_campaign(sender).await;
            drop(exit_delay);
        }));
        Ok(Leadership { state, last_reported_token: None })
    }

    async fn run_campaign(self, state: watch::Sender<CampaignState>) {
        let (locked, store, sender) = (self.first_key_name(), self.locker.shared.store.name(), state.clone());
        let campaign = pin!(self.lead(async move |leader: Leader| {
            sender.send_replace(CampaignState::Leading(Held::clone(&leader)));
            let _term = StepDownOnDrop(sender);
            pending::<()>().await;
        }));
        let error = match run_until_cancelled(pin!(state.closed()), campaign).await {
            None => return,
            Some(Ok(_)) => LockError::ShuttingDown { locked },
            Some(Err(error)) => {
                observe::log_campaign_failure(&locked, store, &error);
                error
            }
        };
        state.send_replace(CampaignState::Ended(error));
    }
}

/// Publishes the end of a leadership term when its body is cancelled, which is before the lock is released.
struct StepDownOnDrop(watch::Sender<CampaignState>);

impl Drop for StepDownOnDrop {
    fn drop(&mut self) {
        self.0.send_replace(CampaignState::Following);
    }
}
