//! Releases the lock of a body that has ended, and finds out whether another holder may have run beside that body.
//!
//! Invariant: a loss replaces the body's result only if the store cannot show that nobody else was granted the key.

use std::pin::pin;
use std::time::Duration;

use super::Guard;
use crate::error::{LockError, LossCause};
use crate::held::HeldState;
use crate::held::validity::Status;
use crate::lease::{Mode, Released, TRANSIENT_RETENTION};
use crate::options::OnLost;

/// How long a call whose lease has ended may spend reading its keys' records.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How the release after a body has ended.
pub(crate) struct AfterBody {
    /// `Lost` if another holder may have run beside the body.
    pub(crate) exclusion: Result<(), LockError>,
    /// The next release would probably fail just as slowly, so leave that to the background.
    pub(crate) has_store_failed: bool,
}

impl Guard {
    /// Releases all keys. The future is large, so box it unless it is the caller's last.
    pub(crate) async fn release_after_body(&mut self) -> AfterBody {
        if self.inner.env.is_forked() {
            return AfterBody { exclusion: Ok(()), has_store_failed: false };
        }
        let (mut loss, mut has_store_failed) = self.release_and_find_loss().await;
        let mut exclusion = loss.map_or(Ok(()), |cause| self.overlap_error(&self.hold, cause));
        for mut guard in std::mem::take(&mut self.reentered_guards) {
            if has_store_failed {
                loss = known_loss(&guard.hold);
            } else {
                (loss, has_store_failed) = Box::pin(guard.release_and_find_loss()).await;
            }
            exclusion = exclusion.and(loss.map_or(Ok(()), |cause| self.overlap_error(&guard.hold, cause)));
        }
        AfterBody { exclusion, has_store_failed }
    }

    /// Like [`release_after_body`](Self::release_after_body), but judges without the store, and releases nothing.
    pub(crate) fn check_exclusion(&self) -> Result<(), LockError> {
        if self.inner.env.is_forked() {
            return Ok(());
        }
        let mut holds = self.reentered_guards.iter().chain([self]).map(|guard| &guard.hold);
        holds.try_for_each(|hold| known_loss(hold).map_or(Ok(()), |cause| self.overlap_error(hold, cause)))
    }

    /// Releases this guard's own hold. Returns why others may have had its keys, and whether the store has failed.
    async fn release_and_find_loss(&mut self) -> (Option<LossCause>, bool) {
        // Judge before the release, because a lease that expires while that is in flight has covered the body.
        let loss = known_loss(&self.hold);
        let is_decisive = self.has_result_at_stake();
        let loss = match self.send_release(is_decisive).await {
            Some(Err(_)) => return (loss, true),
            // The record still names this owner, so nobody was granted the key after it. A group's record says less.
            Some(Ok(Released::Released | Released::AlreadyReleased))
                if self.hold.leases[0].mode == Mode::Exclusive =>
            {
                None
            }
            None | Some(Ok(Released::Released)) => loss,
            Some(Ok(_)) => loss.or_else(|| excludes_others(&self.hold).then_some(LossCause::NotOurs)),
        };
        let is_cleared = loss.is_some() && is_decisive && Box::pin(self.was_granted_to_nobody_else()).await;
        (loss.filter(|_| !is_cleared), false)
    }

    /// Whether the records show no grant after ours.
    async fn was_granted_to_nobody_else(&self) -> bool {
        // A store that has lost its data has no record until the next grant. But every store may forget a later holder's
        // record after this long.
        let renewed_at = self.hold.excludes_others_until() - self.hold.leases[0].ttl;
        let is_recent = self.inner.env.now() < renewed_at + TRANSIENT_RETENTION;
        let reads = pin!(async {
            for (lease, last) in self.hold.leases_with_last_token() {
                let record = self.inner.store.inspect(&lease.key).await;
                // After a loss of data, a later grant's token can lie inside our block.
                let is_ours_or_older =
                    |token: u64| token == last.get() || token + u64::from(lease.tokens.max(1)) <= last.get();
                if !record.is_ok_and(|record| record.map_or(is_recent, |r| is_ours_or_older(r.token.get()))) {
                    return false;
                }
            }
            true
        });
        self.inner.with_timeout(INSPECT_TIMEOUT, reads).await == Some(true)
    }

    /// A body that was cut off or has failed has its error already.
    fn has_result_at_stake(&self) -> bool {
        self.on_lost == OnLost::Cancel && !self.frame.is_suspended.get() && !self.frame.has_failed.get()
    }

    fn overlap_error(&self, hold: &HeldState, cause: LossCause) -> Result<(), LockError> {
        // A pinned transaction has excluded others by itself.
        if self.has_result_at_stake() && !hold.was_pinned() {
            Err(hold.lost_error(cause).after_body())
        } else {
            Ok(())
        }
    }
}

/// Whether the store still keeps others out, by this process's clock. That outlasts a loss by `max_hold` or a shutdown.
fn excludes_others(hold: &HeldState) -> bool {
    hold.env.now() < hold.excludes_others_until()
}

/// Why the lease no longer keeps others out, if this process knows that without asking.
fn known_loss(hold: &HeldState) -> Option<LossCause> {
    // The status is not refreshed, so that a loss is still logged as one that came after the body.
    match hold.cached_status() {
        Status::Lost(cause @ (LossCause::NotOurs | LossCause::Unconfirmed)) => Some(cause),
        _ if excludes_others(hold) => None,
        Status::Lost(cause) => Some(cause),
        Status::Held | Status::Closed => Some(LossCause::Expired),
    }
}
