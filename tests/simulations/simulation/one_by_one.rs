//! A store that cannot acquire several keys atomically.

use lockattr::store::custom::{Feature, Store};

use super::network::Network;

/// Acquires several keys one by one, with the default methods of `Store`.
#[derive(Clone)]
pub(super) struct OneByOneStore(pub(super) Network);

impl Store for OneByOneStore {
    lockattr::__forward_store!(0: info acquire waitlist renew release inspect list collect watch audit
        administer);

    fn supports(&self, feature: Feature) -> bool {
        !matches!(feature, Feature::ManyKeys | Feature::AtomicMany) && self.0.supports(feature)
    }
}
