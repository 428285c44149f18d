//! What a campaign reports about its failures.

use std::time::Duration;

use crate::error::{LockError, Locked};

pub(crate) fn log_campaign_failure(locked: &Locked, store: &'static str, error: &LockError) {
    error!(template = locked.template(), store, %error, "leader election stopped");
}

/// A background campaign has met a permanent store error, and retries slowly from now on.
pub(crate) fn log_campaign_suspended(locked: &Locked, store: &'static str, error: &LockError) {
    error!(template = locked.template(), store, %error, "leader election suspended until the store recovers");
}

/// The store works again, `after` a background campaign was suspended.
pub(crate) fn log_campaign_resumed(locked: &Locked, store: &'static str, after: Duration) {
    warn!(template = locked.template(), store, ?after, "leader election resumed");
}
