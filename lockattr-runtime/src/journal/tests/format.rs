use std::num::NonZeroU32;
use std::time::Duration;

use uuid::Uuid;

use super::lease;
use crate::journal::format::{
    FREE_SLOT, FileId, Header, decode_slot, decode_slots, encode_block, encode_slot,
};
use crate::lease::{Lease, Mode, Owner};
use crate::rt::random;

#[test]
fn random_headers_and_leases_survive_a_round_trip() {
    for seed in 0..2_000 {
        let mut state = seed;
        let mut next = || random::next(&mut state);
        let mut duration = || Duration::from_secs(next() >> 1) + Duration::from_nanos(next() | 1);
        let (ttl, window, window_offset, birth_time) = (duration(), duration(), duration(), duration());
        let uuid = Uuid::from_u64_pair(next(), next());
        let file_id = FileId { device: next(), inode: next(), birth_time };
        let header =
            Header { boot_id: uuid, file_id, store_hash: std::array::from_fn(|_| next().to_le_bytes()[0]) };
        assert_eq!(Header::decode(&header.encode()), Some(header), "seed {seed}");

        let owner = Owner::from_uuid(uuid);
        let owner = if seed % 2 == 0 { owner.into_provisional() } else { owner };
        let mode = match next() % 3 {
            0 => Mode::Exclusive,
            1 => Mode::Shared,
            _ => Mode::Permits(NonZeroU32::new(u32::try_from(next() >> 32).unwrap() | 1).unwrap()),
        };
        let key: String =
            (0..=next() % 95).map(|_| ['a', '/', 'é', '🔒'][usize::try_from(next() % 4).unwrap()]).collect();
        let plain = Lease { mode, ..Lease::new(key, owner, ttl) };
        let written = Lease { once_per: Some(window), window_offset, ..plain.clone() };
        let decoded = decode_slot(&encode_slot(&written).unwrap());
        assert_eq!(decoded, Some(if owner.is_provisional() { written } else { plain }), "seed {seed}");
    }
}

#[test]
fn only_keys_that_a_store_can_hold_are_decoded() {
    let longest = Lease { owner: Owner::random().into_provisional(), ..lease(&"k".repeat(383)) };
    assert_eq!(decode_slot(&encode_slot(&longest).unwrap()), Some(longest));
    assert_eq!(encode_slot(&lease(&"k".repeat(384))), None);
    for key in ["", "a\nb"] {
        assert_eq!(decode_slot(&encode_slot(&lease(key)).unwrap()), None);
    }
}

#[test]
fn a_torn_or_corrupt_slot_is_ignored() {
    let (old, new) = (lease("old"), lease("new key"));
    let (old_slot, new_slot) = (encode_slot(&old).unwrap(), encode_slot(&new).unwrap());
    for at in 0..usize::from(new_slot[0]) + 10 {
        let torn = [&new_slot[..at], &old_slot[at..]].concat();
        assert!(decode_slot(&torn).is_none_or(|lease| lease == old || lease == new), "byte {at}");
        let mut corrupt = new_slot;
        corrupt[at] ^= 1;
        let found = decode_slots(&[&corrupt[..], &FREE_SLOT[..], &old_slot[..], &new_slot[..at]].concat());
        assert_eq!(found.concat(), std::slice::from_ref(&old), "byte {at}");
    }
}

#[test]
fn a_header_of_another_version_is_rejected() {
    let header = |version: &str| Header::decode(&encode_block(&[version.as_bytes(), &[0; 76][..]].concat()));
    assert!(header("lockattr-journal-1\n").is_some());
    assert_eq!(header("lockattr-journal-2\n"), None);
}
