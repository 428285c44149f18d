//! Encodes a group as a string: one line for the group, and one per member. Times are nanoseconds on the store's clock.
//!
//! Invariant: encoding round-trips, and no other string decodes as a group. The stores that apply an `edit` read the first
//! line, and each member's owner, expiry and TTL. PostgreSQL's batches also write whole lines.
//!
//! A bucket is the line of a minimum hold, whose process ID is its count, and whose label is `[lockattr: bucket of 500]`
//! for a key with 500 permits. The first line then has a permit count of zero, as for readers. Releases before 0.3.0 would
//! count a bucket as one permit, but so they refuse to join. They can still renew and release, and keep every
//! unexpired bucket.

use std::fmt::Write as _;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use uuid::Uuid;

use super::{Group, Member};
use crate::lease::{Holder, Lease, Mode, Owner};
use crate::time::Moment;

const LABEL_PREFIX: &str = "lockattr group ";
/// Written as the owner of a member that has released the key and is in a minimum hold.
const NO_OWNER: &str = "-";
/// Stored, so it cannot change. No user's label contains it.
pub(crate) const BUCKET_LABEL: &str = "[lockattr: bucket of ";

pub(super) fn is_group(label: &str) -> bool {
    label.starts_with(LABEL_PREFIX)
}

/// The first line, without the former members.
pub(super) fn encode_head(group: &Group) -> String {
    let permits = if group.has_buckets() { 0 } else { permit_count(group) };
    format!("{LABEL_PREFIX}{} {permits} {}", encode_owner(group.owner), group.barred_until.as_nanos())
}

fn permit_count(group: &Group) -> u32 {
    match group.mode {
        Mode::Permits(max) => max.get(),
        Mode::Exclusive | Mode::Shared => 0,
    }
}

pub(crate) fn encode(group: &Group) -> String {
    let mut text = encode_head(group);
    // Writing to a string cannot fail.
    for former in &group.former_members {
        let _ = write!(text, " {}", encode_owner(*former));
    }
    for Member { owner, token, expires, ttl, granted, holder, bucket } in &group.members {
        let owner = owner.map_or_else(|| NO_OWNER.to_owned(), encode_owner);
        let expires = expires.as_nanos();
        let ttl = ttl.as_nanos();
        let granted = granted.as_nanos();
        let _ = write!(text, "\n{owner} {token} {expires} {ttl} {granted} ");
        let _ = match bucket {
            Some(count) => write!(text, "{count} \t{BUCKET_LABEL}{}]", permit_count(group)),
            None => text.write_str(&encode_holder(holder)),
        };
    }
    text
}

/// The end of a member's line.
pub(crate) fn encode_holder(Holder { host, pid, label }: &Holder) -> String {
    format!("{pid} {}\t{}", replace_control_chars(host), replace_control_chars(label))
}

/// The first line of the group that `lease` would start.
pub(crate) fn encode_new_head(lease: &Lease) -> String {
    encode_head(&Group::new(lease))
}

pub(crate) fn decode(text: &str) -> Option<Group> {
    let mut lines = text.strip_prefix(LABEL_PREFIX)?.split('\n');
    let mut words = lines.next()?.split(' ');
    let owner = parse_owner(words.next()?)?;
    let mut mode = NonZeroU32::new(words.next()?.parse().ok()?).map_or(Mode::Shared, Mode::Permits);
    let barred_until = parse_moment(words.next()?)?;
    let former_members = words.map(parse_owner).collect::<Option<_>>()?;
    let members = lines.map(|line| decode_member(line, &mut mode)).collect::<Option<_>>()?;
    Some(Group { owner, mode, barred_until, members, former_members })
}

/// A bucket also sets the group's `mode`.
fn decode_member(line: &str, mode: &mut Mode) -> Option<Member> {
    let mut words = line.splitn(7, ' ');
    let owner = match words.next()? {
        NO_OWNER => None,
        word => Some(parse_owner(word)?),
    };
    let token = words.next()?.parse().ok()?;
    let expires = parse_moment(words.next()?)?;
    let ttl = Duration::from_nanos(words.next()?.parse().ok()?);
    let granted = parse_moment(words.next()?)?;
    let pid = words.next()?.parse().ok()?;
    let (host, label) = words.next()?.split_once('\t')?;

    let permits = label.strip_prefix(BUCKET_LABEL).and_then(|rest| rest.strip_suffix(']')?.parse().ok());
    let (holder, bucket) = match permits.zip(NonZeroU32::new(pid)).filter(|_| owner.is_none()) {
        Some((permits, count)) => {
            *mode = Mode::Permits(permits);
            (Holder::default(), Some(count))
        }
        None => (Holder::new(host, pid, label), None),
    };
    Some(Member { owner, token, expires, ttl, granted, holder: Arc::new(holder), bucket })
}

pub(super) fn encode_owner(owner: Owner) -> String {
    owner.as_uuid().simple().to_string()
}

fn parse_owner(word: &str) -> Option<Owner> {
    Uuid::try_parse(word).ok().map(Owner::from_uuid)
}

fn parse_moment(word: &str) -> Option<Moment> {
    word.parse().ok().map(Moment::from_nanos)
}

/// Replaces the characters that separate fields and lines.
fn replace_control_chars(text: &str) -> String {
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_round_trips() {
        let at = |seconds| Moment::default() + Duration::from_secs(seconds);
        let member = |owner, holder| Member {
            owner,
            token: (1 << 53) - 1,
            expires: at(9),
            ttl: Duration::from_secs(2),
            granted: at(7),
            holder: Arc::new(holder),
            bucket: None,
        };
        let mut group = Group {
            owner: Owner::random(),
            mode: Mode::Shared,
            barred_until: at(3),
            members: vec![
                member(Some(Owner::random()), Holder::new("web 1", 7, "account:{id} – ü ")),
                member(None, Holder::default()),
            ],
            former_members: vec![Owner::random(), Owner::random()],
        };
        assert_eq!(decode(&encode(&group)), Some(group.clone()));
        group.mode = Mode::Permits(NonZeroU32::MAX);
        group.members = Vec::new();
        group.former_members = Vec::new();
        assert_eq!(decode(&encode(&group)), Some(group));
    }

    #[test]
    fn control_characters_in_a_holder_are_replaced() {
        let holder = Arc::new(Holder::new("a\tb", 1, "one\ntwo\0"));
        let owner = Some(Owner::random());
        let expires = Moment::default();
        let granted = Moment::default();
        let member = Member { owner, token: 1, expires, ttl: Duration::ZERO, granted, holder, bucket: None };
        let mut group = Group {
            owner: Owner::random(),
            mode: Mode::Shared,
            barred_until: expires,
            members: vec![member],
            former_members: vec![],
        };
        let read = decode(&encode(&group));
        group.members[0].holder = Arc::new(Holder::new("a b", 1, "one two "));
        assert_eq!(read, Some(group));
    }

    /// This text is stored, so it must never change.
    #[test]
    fn buckets_have_their_stored_form() {
        let text = "lockattr group 0f0e0d0c0b0a49088706050403020100 0 2\n\
            - 1799375400000000 1799375460000000000 59000000000 1799375400000000000 470 \t[lockattr: bucket of 500]\n\
            - 1799375401000000 1799375461000000000 60000000000 1799375401000000000 7 web1\tapi";
        let group = decode(text).expect("it is a group");
        assert_eq!((permit_count(&group), super::super::count_permits(&group.members)), (500, 471));
        assert_eq!(encode(&group), text);
    }

    #[test]
    fn other_strings_do_not_decode_as_a_group() {
        for text in ["", "nightly", "lockattr group ", "lockattr group x 1 2", "lockattr group"] {
            assert_eq!(decode(text), None, "{text}");
        }
    }
}
