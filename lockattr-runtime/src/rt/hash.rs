//! The hasher of maps whose keys are owners.

use std::hash::Hasher;

use super::random::SPLITMIX_INCREMENT;

/// Owners are random already, so they need no keyed hash. A fixed one also keeps simulations repeatable.
#[derive(Default)]
pub(crate) struct OwnerHasher(u64);

impl Hasher for OwnerHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        for word in bytes.as_chunks().0 {
            self.0 = (self.0 ^ u64::from_le_bytes(*word)).wrapping_mul(SPLITMIX_INCREMENT).rotate_left(32);
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
