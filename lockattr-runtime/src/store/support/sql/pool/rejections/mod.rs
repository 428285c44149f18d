//! Spares a full or recovering server most logins, each of which costs it a process and a log line.

use std::time::Duration;

use tokio::sync::MutexGuard;
use tokio::time::{Instant, timeout};

use crate::error::StoreError;
use crate::rt::sync::Mutex;
use crate::store::support::sql::login::ConnectError;

/// Every request logs in until the rejections have lasted this long, so that a brief one fails no extra call. As long
/// a time without any ends the streak.
const MIN_STREAK: Duration = Duration::from_secs(1);
/// How long requests fail with the last rejection instead of logging in.
const REUSE_TIME: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Rejections {
    streak: Mutex<Option<Streak>>,
    /// Held by the request that logs in for the others.
    turn: tokio::sync::Mutex<()>,
}

struct Streak {
    first: Instant,
    last: Instant,
    error: StoreError,
}

impl Rejections {
    /// Fails with a recent rejection, or lets the caller log in. It must keep the guard until it has recorded the result.
    pub(super) async fn wait_for_turn(&self) -> Result<Option<MutexGuard<'_, ()>>, ConnectError> {
        if !self.check_streak()? {
            return Ok(None);
        }

        // The server may have recovered, so the others await this login's result. One that hangs must not block them.
        let turn = timeout(MIN_STREAK, self.turn.lock()).await.ok();
        Ok(if self.check_streak()? { turn } else { None })
    }

    /// Whether the server keeps rejecting logins. Fails if it has just done so again.
    fn check_streak(&self) -> Result<bool, ConnectError> {
        let streak = self.streak.lock();
        match streak.as_ref().filter(|streak| streak.last - streak.first >= MIN_STREAK) {
            Some(Streak { last, error, .. }) if last.elapsed() < REUSE_TIME => {
                Err(ConnectError { error: error.duplicate().into(), is_from_server: true, is_full: false })
            }
            streak => Ok(streak.is_some_and(|streak| streak.last.elapsed() < MIN_STREAK)),
        }
    }

    pub(super) fn record(&self, error: &StoreError) {
        let mut streak = self.streak.lock();
        let now = Instant::now();
        let first =
            streak.take().filter(|streak| now - streak.last < MIN_STREAK).map_or(now, |streak| streak.first);
        *streak = Some(Streak { first, last: now, error: error.duplicate() });
    }

    pub(super) fn reset(&self) {
        *self.streak.lock() = None;
    }
}

#[cfg(test)]
mod tests;
