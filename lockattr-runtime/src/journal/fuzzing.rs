//! The entry point for the journal's target in `fuzz/`, compiled only by cargo-fuzz.

use super::format::{self, BLOCK_BYTES, Header};

/// Parses `bytes` as a journal.
///
/// # Panics
///
/// If what is decoded does not survive a round trip, or is not grouped by owner and sorted by key.
pub fn fuzz_journal(bytes: &[u8]) {
    // With a correct checksum, mutations reach the fields.
    let with_checksums: Vec<u8> = bytes.chunks(BLOCK_BYTES - 10).flat_map(format::encode_block).collect();
    for file in [bytes, with_checksums.as_slice()] {
        if let Some(header) = Header::decode(file) {
            assert_eq!(Header::decode(&header.encode()), Some(header));
        }
        for leases in format::decode_slots(file) {
            assert!(leases.is_sorted_by(|a, b| a.owner == b.owner && a.key < b.key));
            for lease in &*leases {
                assert!(lease.once_per.is_none() || lease.owner.is_provisional());
                let decoded = format::encode_slot(lease).and_then(|slot| format::decode_slot(&slot));
                assert_eq!(decoded.as_ref(), Some(lease));
            }
        }
    }
}
