//! Merges the minimum holds of a large rate limit into counted *buckets*, so that its record stays small.
//!
//! Invariant: a bucket counts each of its holds, and ends with the latest. So a permit may return late, but never early.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use super::{Group, Member, count_permits};
use crate::lease::Mode;
use crate::time::Moment;

/// A key with no more holds than this has no buckets.
const MAX_HOLDS_WITHOUT_BUCKETS: u64 = 64;
/// A merge makes every concurrent edit fail, so it waits until there are more single holds than this.
const MAX_SINGLE_HOLDS: usize = 32;
/// A bucket spans this fraction of its holds' length.
const BUCKETS_PER_HOLD: u64 = 32;

impl Member {
    /// How many permits this member keeps.
    pub(super) fn permits(&self) -> u32 {
        self.bucket.map_or(1, NonZeroU32::get)
    }

    fn hold_length(&self) -> Duration {
        self.expires.since(self.granted)
    }

    /// Equal for the holds that may share a bucket. On a store without a clock, a hold also ends by its token, which is the
    /// wall time of its grant (`aging`). So the holds must be close by both.
    fn bucket_key(&self) -> [u64; 3] {
        let millis = u64::try_from(self.hold_length().as_millis()).unwrap_or(u64::MAX);
        let span_micros = (millis.saturating_mul(1000) / BUCKETS_PER_HOLD).max(1);
        [millis, self.granted.as_nanos() / 1000 / span_micros, self.token / span_micros]
    }

    fn absorb(&mut self, other: &Self, now: Moment) {
        let length = self.hold_length().max(other.hold_length());
        self.bucket = NonZeroU32::new(self.permits().saturating_add(other.permits()));
        self.token = self.token.max(other.token);
        self.expires = self.expires.max(other.expires);
        self.granted = self.expires - length;
        self.ttl = now.until(self.expires);
    }
}

impl Group {
    pub(super) fn has_buckets(&self) -> bool {
        self.members.iter().any(|member| member.bucket.is_some())
    }

    /// How many more permits the members keep than they have lines.
    pub(super) fn permits_beyond_lines(&self) -> u32 {
        self.members.iter().map(|member| member.permits() - 1).fold(0, u32::saturating_add)
    }

    pub(super) fn merge_holds_if_many(&mut self, now: Moment) {
        let is_hold = |member: &Member| member.owner.is_none() && member.expires > now;
        let holds = || self.members.iter().filter(|member| is_hold(member));
        if !matches!(self.mode, Mode::Permits(_))
            || holds().filter(|hold| hold.bucket.is_none()).count() <= MAX_SINGLE_HOLDS
            || count_permits(holds()) <= MAX_HOLDS_WITHOUT_BUCKETS
        {
            return;
        }

        let mut buckets = BTreeMap::new();
        for hold in self.members.extract_if(.., |member| is_hold(member)) {
            match buckets.entry(hold.bucket_key()) {
                Entry::Occupied(mut bucket) => Member::absorb(bucket.get_mut(), &hold, now),
                Entry::Vacant(place) => {
                    place.insert(Member {
                        bucket: NonZeroU32::new(hold.permits()),
                        holder: Arc::default(),
                        ..hold
                    });
                }
            }
        }
        self.members.extend(buckets.into_values());

        // An edit limits the number of lines, by what the buckets counted when it was read. Changing the head makes it fail.
        self.barred_until = self.barred_until + Duration::from_nanos(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::{Holder, Lease, Owner};

    const LENGTH: Duration = Duration::from_secs(3200);
    const PERMITS: Mode = Mode::Permits(NonZeroU32::MAX);

    fn at(seconds: u64) -> Moment {
        Moment::default() + Duration::from_secs(seconds)
    }

    fn hold(granted: u64) -> Member {
        Member {
            owner: None,
            token: granted * 1_000_000,
            expires: at(granted) + LENGTH,
            ttl: LENGTH,
            granted: at(granted),
            holder: Arc::new(Holder::new("host", 7, "api")),
            bucket: None,
        }
    }

    /// A group with 65 holds that fit into one bucket.
    fn crowded(mode: Mode) -> Group {
        let lease = Lease { mode, ..Lease::new("k", Owner::random(), LENGTH) };
        Group { members: vec![hold(100); 65], ..Group::new(&lease) }
    }

    #[test]
    fn a_bucket_spans_a_thirty_second_of_the_hold_on_both_clocks() {
        assert_eq!(Member { token: 350_000_000, ..hold(250) }.bucket_key(), [3_200_000, 2, 3]);
    }

    #[test]
    fn a_merge_makes_buckets_of_live_holds_only() {
        let held = Member { owner: Some(Owner::random()), ..hold(100) };
        let mut group = crowded(PERMITS);
        group.members.extend([held.clone(), hold(0), hold(200)]);

        group.merge_holds_if_many(at(0) + LENGTH);

        let (kept, buckets) = group.members.split_at(2);
        assert_eq!(kept, [held, hold(0)]);
        assert!(buckets.iter().map(|member| member.bucket).eq([65, 1].map(NonZeroU32::new)));
        assert!(buckets.iter().all(|member| *member.holder == Holder::default()));
    }

    #[test]
    fn readers_and_a_few_new_holds_are_not_merged() {
        let mut merged = crowded(PERMITS);
        merged.merge_holds_if_many(at(100));
        merged.members.extend(vec![hold(100); MAX_SINGLE_HOLDS]);

        for mut group in [crowded(Mode::Shared), merged] {
            let before = group.clone();
            group.merge_holds_if_many(at(100));
            assert_eq!(group, before);
        }
    }
}
