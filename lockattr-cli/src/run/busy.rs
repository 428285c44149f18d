//! Explains why a run did not get its lock.

use std::time::Duration;

use lockattr::lease::{Holder, RecordState};
use lockattr::{Locker, UsedWindow};

use crate::text::{holder, limit, quoted, taken, time};

/// The record only improves the message, so an unresponsive store must not delay the exit for long.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn used_window(key: &str, used: &UsedWindow) -> String {
    format!(
        "{} was already acquired{} in this {} window; the next window starts in {}",
        quoted(key),
        by(used.last_holder.as_deref(), key),
        limit(used.length),
        time(used.next_in)
    )
}

/// Completes "KEY is …". A busy error names only a holder, so this reads the rest from the record.
pub(super) async fn reason(locker: &Locker, key: &str, blocker: Option<&Holder>, delay: Duration) -> String {
    let by = by(blocker, key);
    let detail = match tokio::time::timeout(INSPECT_TIMEOUT, locker.inspect(key)).await {
        Ok(Ok(Some(record))) => match record.state {
            RecordState::Free if !delay.is_zero() => {
                Some(format!("blocked by --lock-delay {} after a lease held{by} expired", limit(delay)))
            }
            RecordState::Shared { .. } | RecordState::Kept { .. } => taken(&record, key),
            _ => None,
        },
        _ => None,
    };
    detail.unwrap_or_else(|| format!("held{by}"))
}

fn by(who: Option<&Holder>, key: &str) -> String {
    who.map(|who| format!(" by {}", holder(who, key))).unwrap_or_default()
}
