//! The bytes of a journal: a header block, then one block (a slot) for each lease.
//!
//! A block has the length of its payload in two bytes, the payload, the payload's checksum in eight bytes, and zeros.
//! Numbers are little-endian. A slot that does not decode is free.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use uuid::Uuid;

use crate::lease::{Lease, Mode, Owner};

/// Divides the page size, so that no block spans two pages.
pub(super) const BLOCK_BYTES: usize = 512;
/// Limits a file to 8 MiB, since a scan reads it whole.
pub(super) const MAX_SLOTS: usize = 16_383;
pub(super) const FREE_SLOT: Block = [0; BLOCK_BYTES];
const MAGIC_AND_VERSION: &[u8] = b"lockattr-journal-1\n";
const MAX_KEY_BYTES: usize = 383;

pub(super) type Block = [u8; BLOCK_BYTES];

/// Tells a file from its copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct FileId {
    pub(super) device: u64,
    pub(super) inode: u64,
    /// Since the Unix epoch, or zero if the file system does not record it.
    pub(super) birth_time: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) boot_id: Uuid,
    pub(super) file_id: FileId,
    pub(super) store_hash: [u8; 32],
}

impl Header {
    pub(super) fn encode(&self) -> Block {
        let mut payload = MAGIC_AND_VERSION.to_vec();
        payload.extend_from_slice(self.boot_id.as_bytes());
        payload.extend_from_slice(&self.file_id.device.to_le_bytes());
        payload.extend_from_slice(&self.file_id.inode.to_le_bytes());
        push_duration(&mut payload, self.file_id.birth_time);
        payload.extend_from_slice(&self.store_hash);
        encode_block(&payload)
    }

    pub(super) fn decode(block: &[u8]) -> Option<Self> {
        let mut rest = decode_block(block)?.strip_prefix(MAGIC_AND_VERSION)?;
        let boot_id = Uuid::from_bytes(take(&mut rest)?);
        let device = u64::from_le_bytes(take(&mut rest)?);
        let inode = u64::from_le_bytes(take(&mut rest)?);
        let birth_time = take_duration(&mut rest)?;
        let store_hash = take(&mut rest)?;
        rest.is_empty().then_some(Self { boot_id, file_id: FileId { device, inode, birth_time }, store_hash })
    }
}

/// The position of a slot in the file.
pub(super) fn slot_offset(index: usize) -> u64 {
    ((index + 1) * BLOCK_BYTES) as u64
}

/// Returns `None` if the key is too long.
pub(super) fn encode_slot(lease: &Lease) -> Option<Block> {
    if lease.key.len() > MAX_KEY_BYTES {
        return None;
    }
    let (mode, permits) = match lease.mode {
        Mode::Exclusive => (0, 0),
        Mode::Shared => (1, 0),
        Mode::Permits(permits) => (2, permits.get()),
    };
    let mut payload = Vec::with_capacity(BLOCK_BYTES);
    payload.extend_from_slice(lease.owner.as_uuid().as_bytes());
    payload.push(mode);
    payload.extend_from_slice(&permits.to_le_bytes());
    push_duration(&mut payload, lease.ttl);
    // Any other owner's window stays used after its death, so its release must not be able to give the window back.
    if lease.owner.is_provisional() {
        push_duration(&mut payload, lease.once_per.unwrap_or_default());
        push_duration(&mut payload, lease.window_offset);
    }
    payload.extend_from_slice(lease.key.as_bytes());
    Some(encode_block(&payload))
}

pub(super) fn decode_slot(block: &[u8]) -> Option<Lease> {
    let mut rest = decode_block(block)?;
    let owner = Owner::from_uuid(Uuid::from_bytes(take(&mut rest)?));
    let mode = match (u8::from_le_bytes(take(&mut rest)?), u32::from_le_bytes(take(&mut rest)?)) {
        (0, 0) => Mode::Exclusive,
        (1, 0) => Mode::Shared,
        (2, permits) => Mode::Permits(NonZeroU32::new(permits)?),
        _ => return None,
    };
    let ttl = take_duration(&mut rest)?;
    let (window, window_offset) = if owner.is_provisional() {
        (take_duration(&mut rest)?, take_duration(&mut rest)?)
    } else {
        (Duration::ZERO, Duration::ZERO)
    };
    let once_per = (!window.is_zero()).then_some(window);
    let key = str::from_utf8(rest).ok()?;
    let is_valid = (1..=MAX_KEY_BYTES).contains(&key.len()) && !key.contains(char::is_control);
    is_valid.then(|| Lease { mode, once_per, window_offset, ..Lease::new(key, owner, ttl) })
}

/// Decodes what follows the header into each owner's leases, with the keys in byte order.
pub(super) fn decode_slots(bytes: &[u8]) -> Vec<Arc<[Lease]>> {
    let mut owners = BTreeMap::<Owner, BTreeMap<Arc<str>, Lease>>::new();
    for lease in bytes.as_chunks::<BLOCK_BYTES>().0.iter().filter_map(|block| decode_slot(block)) {
        owners.entry(lease.owner).or_default().insert(Arc::clone(&lease.key), lease);
    }
    owners.into_values().map(|leases| leases.into_values().collect()).collect()
}

/// The payload must be at least ten bytes shorter than a block.
pub(super) fn encode_block(payload: &[u8]) -> Block {
    let length = u16::try_from(payload.len()).expect("a payload is shorter than a block");
    let end = 2 + payload.len();
    let mut block = FREE_SLOT;
    block[..2].copy_from_slice(&length.to_le_bytes());
    block[2..end].copy_from_slice(payload);
    block[end..end + 8].copy_from_slice(&checksum(payload).to_le_bytes());
    block
}

fn decode_block(mut block: &[u8]) -> Option<&[u8]> {
    let length = u16::from_le_bytes(take(&mut block)?);
    let (payload, mut rest) = block.split_at_checked(length.into())?;
    (u64::from_le_bytes(take(&mut rest)?) == checksum(payload)).then_some(payload)
}

/// 64-bit FNV-1a. It runs for every acquisition, and only has to detect accidents.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

fn push_duration(payload: &mut Vec<u8>, duration: Duration) {
    payload.extend_from_slice(&duration.as_secs().to_le_bytes());
    payload.extend_from_slice(&duration.subsec_nanos().to_le_bytes());
}

fn take_duration(bytes: &mut &[u8]) -> Option<Duration> {
    let seconds = u64::from_le_bytes(take(bytes)?);
    let nanos = u32::from_le_bytes(take(bytes)?);
    (nanos < 1_000_000_000).then(|| Duration::new(seconds, nanos))
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*first)
}
