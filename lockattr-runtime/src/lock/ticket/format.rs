//! A ticket as a string: `lockattr1.` and these fields in unpadded base64url. Numbers are big-endian.
//!
//! | bytes | field |
//! |---|---|
//! | 16 | owner |
//! | 8, 8 | token; token ceiling, or 0 |
//! | 8 | TTL in nanoseconds |
//! | 1, 4 | mode (0 exclusive, 1 read, 2 semaphore); permits, or 0 |
//! | any | prefix, a newline, key |
//! | 4 | the start of the SHA-256 of the above, so that a truncated ticket is not mistaken for a lost lock |
//!
//! Invariant: errors never quote the input.

use std::num::NonZeroU32;
use std::str::FromStr;
use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use super::Ticket;
use crate::error::LockError;
use crate::key;
use crate::lease::{FencingToken, Mode, Owner};
use crate::time::saturating_nanos;

const MAX_TICKET_BYTES: usize = 600;

impl Ticket {
    /// Returns the ticket as up to 600 URL-safe ASCII characters. Read it back with [`str::parse`].
    #[doc(alias = "to_string", alias = "serialize")]
    #[must_use]
    pub fn expose_secret(&self) -> String {
        let (mode, permits) = match self.mode {
            Mode::Exclusive => (0, 0),
            Mode::Shared => (1, 0),
            Mode::Permits(permits) => (2, permits.get()),
        };
        let mut bytes = self.owner.as_uuid().as_bytes().to_vec();
        bytes.extend(self.token.get().to_be_bytes());
        bytes.extend(self.token_ceiling.map_or(0, FencingToken::get).to_be_bytes());
        bytes.extend(saturating_nanos(self.ttl).to_be_bytes());
        bytes.push(mode);
        bytes.extend(permits.to_be_bytes());
        bytes.extend(format!("{}\n{}", self.prefix, self.key).bytes());
        let checksum = Sha256::digest(&bytes);
        bytes.extend(&checksum[..4]);
        format!("lockattr1.{}", BASE64URL_NOPAD.encode(&bytes))
    }
}

/// Ignores surrounding whitespace, and fails with [`LockError::InvalidTicket`].
impl FromStr for Ticket {
    type Err = LockError;

    fn from_str(text: &str) -> Result<Self, LockError> {
        parse(text).map_err(|reason| LockError::InvalidTicket { reason })
    }
}

fn parse(text: &str) -> Result<Ticket, &'static str> {
    if text.len() > MAX_TICKET_BYTES {
        return Err("is longer than 600 bytes; pass it exactly as it was issued");
    }
    match text.trim().strip_prefix("lockattr").and_then(|rest| rest.split_once('.')) {
        Some(("1", payload)) => {
            decode(payload).ok_or("is truncated or corrupt; pass it exactly as it was issued")
        }
        Some((version, _)) if version.parse::<u8>().is_ok() => {
            Err("has an unknown version; upgrade lockattr")
        }
        _ => Err("does not start with `lockattr1.`; pass it exactly as it was issued"),
    }
}

fn decode(payload: &str) -> Option<Ticket> {
    let bytes = BASE64URL_NOPAD.decode(payload.as_bytes()).ok()?;
    let (mut fields, checksum) = bytes.split_last_chunk::<4>()?;
    if !Sha256::digest(fields).starts_with(checksum) {
        return None;
    }

    let owner = Owner::from_uuid(Uuid::from_bytes(take_bytes(&mut fields)?));
    let mut number = || take_bytes(&mut fields).map(u64::from_be_bytes);
    let token = FencingToken::new(number()?);
    let ceiling = Some(number()?).filter(|ceiling| *ceiling != 0).map(FencingToken::new);
    let ttl = Duration::from_nanos(number()?);
    let mode = match (take_bytes(&mut fields)?, NonZeroU32::new(u32::from_be_bytes(take_bytes(&mut fields)?)))
    {
        ([0], None) => Mode::Exclusive,
        ([1], None) => Mode::Shared,
        ([2], Some(permits)) => Mode::Permits(permits),
        _ => return None,
    };

    let (prefix, key) = std::str::from_utf8(fields).ok()?.split_once('\n')?;
    let is_stored_key =
        key::validate(key).is_ok() && (key::is_hashed_form(key) || key::to_stored_form(key) == key);
    let is_valid_ttl = (Duration::from_millis(100)..=Duration::from_hours(24)).contains(&ttl);

    (is_stored_key && is_valid_ttl).then(|| Ticket {
        prefix: prefix.into(),
        key: key.into(),
        owner,
        mode,
        ttl,
        token,
        token_ceiling: ceiling,
    })
}

fn take_bytes<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}
