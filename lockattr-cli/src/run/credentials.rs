//! Warns if temporary AWS credentials will expire during a job, which then loses its lock.

use std::time::Duration;

use jiff::Timestamp;

use super::report::write_with_timeout;
use crate::args::{RunArguments, StoreArguments};
use crate::exit::print_stderr;
use crate::format::format_rounded_duration;
use crate::store::normalize_urls_and_reject_memory;

/// For a job without `--max-hold`. Fresh credentials usually last an hour, and cause no warning.
const ASSUMED_JOB_DURATION: Duration = Duration::from_secs(30 * 60);

pub(super) fn warn_if_credentials_expire_soon(options: &RunArguments, store: &StoreArguments) {
    let needed = options.max_hold.unwrap_or(ASSUMED_JOB_DURATION);
    if let Some(left) = time_until_expiry(store).filter(|left| *left < needed) {
        let warning = format!(
            "warning: the AWS credentials expire in {}, and the lock is lost if the command still runs by then; export \
             longer-lived ones, or use a role",
            format_rounded_duration(left)
        );
        write_with_timeout(move || print_stderr(&warning));
    }
}

/// `None` unless the store uses credentials from the environment, and those state their expiry.
fn time_until_expiry(store: &StoreArguments) -> Option<Duration> {
    let expiry: Timestamp = std::env::var("AWS_CREDENTIAL_EXPIRATION").ok()?.trim().parse().ok()?;
    std::env::var_os("AWS_ACCESS_KEY_ID").filter(|id| !id.is_empty())?;
    let urls = normalize_urls_and_reject_memory(&store.url).ok()?;
    let is_used =
        urls.iter().any(|url| (url.starts_with("s3:") || url.starts_with("dynamodb:")) && !url.contains('@'));
    is_used.then(|| expiry.duration_since(Timestamp::now()).try_into().unwrap_or_default())
}
