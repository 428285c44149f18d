//! Explains why a run did not get its lock.

use std::time::Duration;

use lockattr::lease::{Holder, RecordState};
use lockattr::{Locker, UsedWindow};

use crate::format::{
    describe_holder, describe_state_unless_free, format_exact_duration, format_rounded_duration, shell_quote,
};

/// The timeout for reading a busy key's record. The record only adds detail to the error message, so an unresponsive
/// store must not delay the exit for long.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) const NEAR_BOUNDARY_WARNING: &str = "warning: this run was skipped close to a --once-per window boundary, where the job \
    can run twice and then miss a run; pass its cron schedule to --once-per, or set --window-offset";

/// Whether the current time is close to the start or the end of the `--once-per` window. Always `false` for a window
/// shorter than a minute, where a job is often near a boundary by chance.
pub(super) fn is_near_window_boundary(used: &UsedWindow) -> bool {
    let distance = used.next_in.min(used.length.saturating_sub(used.next_in));
    used.length >= Duration::from_secs(60) && distance < (used.length / 20).min(Duration::from_secs(30))
}

pub(super) fn used_window_message(key: &str, used: &UsedWindow, is_scheduled: bool) -> String {
    let when = if is_scheduled {
        "for this scheduled time".to_owned()
    } else {
        format!("in this {} window", format_exact_duration(used.length))
    };
    let by = format_by_holder_suffix(used.last_holder.as_deref(), key);
    format!(
        "{} was already acquired{by} {when}; the next window starts in {}",
        shell_quote(key),
        format_rounded_duration(used.next_in)
    )
}

/// Describes why `key` is busy, as a phrase such as "held by process 7 on web1". A busy error only names a holder, so
/// this reads further details from the key's record.
pub(super) async fn describe_busy_reason(
    locker: &Locker,
    key: &str,
    blocker: Option<&Holder>,
    delay: Duration,
) -> String {
    let by = format_by_holder_suffix(blocker, key);
    let detail = match tokio::time::timeout(INSPECT_TIMEOUT, locker.inspect(key)).await {
        Ok(Ok(Some(record))) => match record.state {
            RecordState::Free if !delay.is_zero() => Some(format!(
                "blocked by --lock-delay {} after a lease held{by} expired",
                format_exact_duration(delay)
            )),
            RecordState::Shared { .. } | RecordState::Kept { .. } => describe_state_unless_free(&record, key),
            _ => None,
        },
        _ => None,
    };
    detail.unwrap_or_else(|| format!("held{by}"))
}

fn format_by_holder_suffix(who: Option<&Holder>, key: &str) -> String {
    who.map(|who| format!(" by {}", describe_holder(who, key))).unwrap_or_default()
}
