//! The log targets and the parts of messages that other code recognizes, above all the CLI. Users filter their logs by
//! the targets, so these keep their values even if a module moves.

/// The target of warnings that the CLI shows too, such as those that explain a skipped or repeated job.
pub const OPERATOR_LOG_TARGET: &str = "lockattr_runtime::store::operator";
/// The target of warnings about a call that may have missed its work.
pub const JOBS_TARGET: &str = "lockattr_runtime::observe::jobs";
/// The target of the warning about a call just before the end of a minimum hold.
pub const EARLY_CALL_TARGET: &str = "lockattr_runtime::observe::jobs::early";
/// The target of the warning about `CRON_TZ`.
pub const TIME_ZONE_TARGET: &str = "lockattr_runtime::schedule::zone";
/// The target of the warning about differing permit counts.
pub const PERMITS_TARGET: &str = "lockattr_runtime::observe::permits";
/// The target of the warning about a takeover.
pub const TAKEOVER_TARGET: &str = "lockattr_runtime::observe::takeover";
/// The target of the warning about an unusable takeover directory.
pub const TAKEOVER_DIRECTORY_TARGET: &str = "lockattr_runtime::observe::takeover::directory";
/// The target of the warning about a grace period.
pub const GRACE_TARGET: &str = "lockattr_runtime::grace";

/// The name of the event for a grant after an expiry. Its field `before` is the holder whose lease has expired.
pub const GRANT_AFTER_EXPIRY_EVENT: &str = "grant after expiry";

/// It begins the error for a request that an overloaded store has not sent.
pub const OVERLOADED: &str = "the store is overloaded";
/// It begins the error of a failed name lookup.
pub const DNS_ERROR: &str = "DNS error";

/// Why a call waits for the end of a grace period.
pub const GRACE_MESSAGE: &str = "the server is new, or has restarted or failed over, so it grants no locks during a grace \
    period in which the holders of lost locks stop; `lockattr_grace=0` in the URL turns that protection off";
