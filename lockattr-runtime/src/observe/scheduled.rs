//! What `on_schedule` logs about a scheduled time whose work is not done.

use std::error::Error;
use std::time::Duration;

use jiff::Timestamp;
use tracing::{error, warn};

use crate::error::{LockError, Locked, format_with_causes};

pub(crate) fn retrying(locked: &Locked, time: Timestamp, error: &(dyn Error + 'static), pause: Duration) {
    let error = format_with_causes(error);
    warn!(template = locked.template(), scheduled_time = %time, %error, ?pause, "scheduled job failed, retrying");
}

pub(crate) fn gave_up(locked: &Locked, time: Timestamp, error: &(dyn Error + 'static)) {
    let error = format_with_causes(error);
    error!(template = locked.template(), scheduled_time = %time, %error, "scheduled job failed, giving up on this time");
}

pub(crate) fn dropped(locked: &Locked, time: Timestamp) {
    warn!(
        template = locked.template(),
        scheduled_time = %time,
        "too late for a scheduled time, because a run outlasted it or the process was paused; shorten the job"
    );
}

pub(crate) fn stopped_standing_by(locked: &Locked, time: Timestamp, error: &LockError) {
    warn!(
        template = locked.template(),
        scheduled_time = %time,
        %error,
        "stopped standing by while the key is held, so this process will not take over if that run fails"
    );
}

pub(crate) fn left_by_shutdown(locked: &Locked, time: Timestamp) {
    warn!(
        template = locked.template(),
        scheduled_time = %time,
        "shutting down before a scheduled time is known to be done; check that another process completes it"
    );
}

pub(crate) fn job_stopped(locked: &Locked, error: &LockError) {
    error!(template = locked.template(), %error, "scheduled job stopped");
}

pub(crate) fn store_unavailable(locked: &Locked, error: &LockError) {
    warn!(template = locked.template(), %error, "the store of a scheduled job is unavailable; it is tried again at the next time");
}
