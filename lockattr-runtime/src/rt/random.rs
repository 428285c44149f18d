//! `SplitMix64` (G. Steele, D. Lea, C. Flood, "Fast splittable pseudorandom number generators", 2014), for jitter and
//! seeded tests. Not for secrets.

use std::hash::Hasher;

/// The constant that is added to the generator's state for each number.
pub(crate) const SPLITMIX_INCREMENT: u64 = 0x9e37_79b9_7f4a_7c15;

pub(crate) fn next(state: &mut u64) -> u64 {
    *state = state.wrapping_add(SPLITMIX_INCREMENT);
    let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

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
