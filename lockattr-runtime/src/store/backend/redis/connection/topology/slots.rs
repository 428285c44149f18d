//! Which node of a cluster has a key: each key lies in one of 16384 slots, and each slot on one primary.
//!
//! The driver's `Slot::for_key` is not used: it needs the whole `cluster` feature.

use std::sync::Arc;

use crc::{CRC_16_XMODEM, Crc};
use redis::{Cmd, Value};

/// The number of hash slots in every Redis Cluster.
const SLOT_COUNT: u16 = 16_384;
/// The checksum that the Redis Cluster specification prescribes.
const CRC_16: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

/// Host and port of a node.
pub(super) type Address = (Arc<str>, u16);

/// The command that fetches the slot map.
pub(super) fn cluster_slots_command() -> Cmd {
    let mut command = redis::cmd("CLUSTER");
    command.arg("SLOTS");
    command
}

/// The slot of a key. If the key has a hash tag (`{...}`), only the tag is hashed, so that keys can share a slot.
pub(crate) fn hash_slot(key: &str) -> u16 {
    let tag = key.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
    let hashed = tag.map(|(tag, _)| tag).filter(|tag| !tag.is_empty()).unwrap_or(key);
    CRC_16.checksum(hashed.as_bytes()) % SLOT_COUNT
}

/// Parses the `host:port` in a `MOVED` or `ASK` redirect. If the host is missing, uses `queried_host`, the host of the
/// node that sent the redirect.
pub(super) fn parse_redirect_address(text: &str, queried_host: &str) -> Option<Address> {
    let (host, port) = text.rsplit_once(':')?;
    let host = if host.is_empty() || host == "?" { queried_host } else { host };
    Some((Arc::from(host), port.parse().ok()?))
}

/// A primary as listed in the response to `CLUSTER SLOTS`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PrimaryInfo {
    pub(super) address: Address,
    pub(super) replica_count: u32,
    pub(super) hostname: Option<String>,
}

/// Reads `cluster-announce-hostname` from the metadata of a node.
fn announced_hostname(metadata: &Value) -> Option<String> {
    let is_hostname = |key: &Value| matches!(key, Value::BulkString(key) if key == b"hostname");
    let (_, name) = metadata.as_map_iter()?.find(|(key, _)| is_hostname(key))?;
    redis::from_redis_value_ref(name).ok().filter(|name: &String| !name.is_empty())
}

/// One node's view of its cluster's slot map.
#[derive(Debug, Default)]
pub(super) struct SlotMap {
    pub(super) primaries: Vec<PrimaryInfo>,
    /// For each slot, the index of its primary in `primaries`.
    primary_index_by_slot: Vec<Option<usize>>,
}

impl SlotMap {
    /// Parses the response to `CLUSTER SLOTS`. `None` if it is malformed or names no primary, which means that the node
    /// has left its cluster. A node that does not know its own host omits it, and `queried_host` is used instead.
    pub(super) fn parse(response: &Value, queried_host: &str) -> Option<Self> {
        let mut slots = Self::default();
        let Value::Array(ranges) = response else { return None };
        for range in ranges {
            let Value::Array(parts) = range else { return None };
            let [Value::Int(first), Value::Int(last), Value::Array(primary), replicas @ ..] = &parts[..]
            else {
                return None;
            };
            let (host, port) = match &primary[..] {
                [Value::BulkString(host), Value::Int(port), ..] if !host.is_empty() && host != b"?" => {
                    (std::str::from_utf8(host).ok()?, port)
                }
                [_, Value::Int(port), ..] => (queried_host, port),
                _ => return None,
            };
            let address = (Arc::from(host), u16::try_from(*port).ok()?);
            let at = slots.primary_index_or_insert(address);
            slots.primaries[at].replica_count = u32::try_from(replicas.len()).ok()?;
            slots.primaries[at].hostname = primary.get(3).and_then(announced_hostname);
            for slot in u16::try_from(*first).ok()?..=u16::try_from(*last).ok()? {
                *slots.primary_index_mut(slot)? = Some(at);
            }
        }
        (!slots.primaries.is_empty()).then_some(slots)
    }

    fn primary_index_or_insert(&mut self, address: Address) -> usize {
        let known = self.primaries.iter().position(|primary| primary.address == address);
        known.unwrap_or_else(|| {
            self.primaries.push(PrimaryInfo { address, replica_count: 0, hostname: None });
            self.primaries.len() - 1
        })
    }

    fn primary_index_mut(&mut self, slot: u16) -> Option<&mut Option<usize>> {
        self.primary_index_by_slot.resize(usize::from(SLOT_COUNT), None);
        self.primary_index_by_slot.get_mut(usize::from(slot))
    }

    pub(super) fn primary_for_slot(&self, slot: u16) -> Option<&Address> {
        let owner = self.primary_index_by_slot.get(usize::from(slot)).copied().flatten()?;
        self.primaries.get(owner).map(|primary| &primary.address)
    }

    /// Records a `MOVED` redirect.
    pub(super) fn set_primary_for_slot(&mut self, slot: u16, to: Address) {
        let at = self.primary_index_or_insert(to);
        if let Some(owner) = self.primary_index_mut(slot) {
            *owner = Some(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_match_cluster_keyslot() {
        // The results of `CLUSTER KEYSLOT`.
        for (key, expected) in [
            ("123456789", 12_739),
            ("foo", 12_182),
            ("{locks}:job", 1_236),
            ("locks", 1_236),
            ("a{}{b}", 15_033),
            ("", 0),
        ] {
            assert_eq!(hash_slot(key), expected, "{key}");
        }
    }

    #[test]
    fn a_missing_host_defaults_to_the_queried_node() {
        let node = |host: &[u8], port| {
            Value::Array(vec![
                Value::BulkString(host.to_vec()),
                Value::Int(port),
                Value::BulkString(vec![b'x']),
            ])
        };
        let range = |first, last, nodes: &[Value]| {
            Value::Array([&[Value::Int(first), Value::Int(last)], nodes].concat())
        };

        let response = Value::Array(vec![
            range(0, 99, &[node(b"", 7000), node(b"b", 7001)]),
            range(100, 16_383, &[node(b"c", 7002)]),
        ]);
        let mut slots = SlotMap::parse(&response, "a").unwrap();

        let address = |host: &str, port| (Arc::from(host), port);
        assert_eq!(
            (slots.primary_for_slot(99), slots.primaries[0].replica_count),
            (Some(&address("a", 7000)), 1)
        );
        assert_eq!(slots.primary_for_slot(100), Some(&address("c", 7002)));

        slots.set_primary_for_slot(100, address("d", 7003));
        assert_eq!(
            (slots.primary_for_slot(100), slots.primary_for_slot(101)),
            (Some(&address("d", 7003)), Some(&address("c", 7002)))
        );

        assert!(SlotMap::parse(&Value::Nil, "a").is_none());
        assert!(SlotMap::parse(&Value::Array(Vec::new()), "a").is_none());
    }
}
