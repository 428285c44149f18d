//! What a store must do, and how a locker calls it.

mod audit;
mod built_in;
pub(crate) mod erased;
mod feature;
mod forward;
pub(crate) mod health;
mod listing;
mod monitor;
pub(crate) mod pin;
pub(crate) mod store;
mod takeover;
mod ttl_range;
mod usage;
pub(crate) mod waitlist;
pub(crate) mod watch;

pub use self::audit::{Audit, Finding, Level};
pub(crate) use self::built_in::built_in_store_methods;
pub use self::feature::Feature;
pub use self::monitor::{Occasion, ServerMonitor};
pub use self::store::Store;
pub use self::takeover::TakeoverInfo;
pub use self::ttl_range::TtlRange;
pub use self::usage::Usage;
pub use self::waitlist::{WaitlistRequest, WaitlistStatus};
pub use self::watch::{Wake, Watch};
