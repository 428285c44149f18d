//! A store that cannot acquire several keys atomically.

use lockattr::store::{Feature, Store};

use super::network::Network;

/// Acquires several keys one by one, with the default methods of `Store`.
#[derive(Clone)]
pub(super) struct OneByOneStore(pub(super) Network);

impl Store for OneByOneStore {
    lockattr::__forward_store!(0: name ttl_range supports_rerun_failed keeps_late_success finishes_cancelled_requests
        acquire join has_waitlist waitlist renew release inspect list force_release collect watch audit);

    fn supports(&self, feature: Feature) -> bool {
        feature != Feature::AtomicMany && self.0.supports(feature)
    }
}
