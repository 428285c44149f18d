//! Encodes a group as a string: one line for the group, and one per member. Times are nanoseconds on the store's clock.
//!
//! Invariant: encoding round-trips, and no other string decodes as a group.

use std::fmt::Write as _;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use uuid::Uuid;

use super::{Group, Member};
use crate::lease::{Holder, Mode, Owner};
use crate::time::Moment;

const BEGINNING: &str = "lockattr group ";
/// Written as the owner of a member that has released the key and is in a minimum hold.
const NOBODY: &str = "-";

pub(super) fn is_group(label: &str) -> bool {
    label.starts_with(BEGINNING)
}

pub(crate) fn write(group: &Group) -> String {
    let permits = match group.mode {
        Mode::Permits(max) => max.get(),
        Mode::Exclusive | Mode::Shared => 0,
    };
    let mut text = format!("{BEGINNING}{} {permits} {}", shown(group.owner), group.turn.as_nanos());
    // Writing to a string cannot fail.
    for former in &group.gone {
        let _ = write!(text, " {}", shown(*former));
    }
    for Member { owner, token, expires, ttl, granted, holder } in &group.members {
        let owner = owner.map_or_else(|| NOBODY.to_owned(), shown);
        let (expires, ttl, granted) = (expires.as_nanos(), ttl.as_nanos(), granted.as_nanos());
        let Holder { host, pid, label } = &**holder;
        let (host, label) = (plain(host), plain(label));
        let _ = write!(text, "\n{owner} {token} {expires} {ttl} {granted} {pid} {host}\t{label}");
    }
    text
}

pub(crate) fn read(text: &str) -> Option<Group> {
    let mut lines = text.strip_prefix(BEGINNING)?.split('\n');
    let mut words = lines.next()?.split(' ');
    let owner = as_owner(words.next()?)?;
    let mode = NonZeroU32::new(words.next()?.parse().ok()?).map_or(Mode::Shared, Mode::Permits);
    let reserved_until = as_moment(words.next()?)?;
    let former_members = words.map(as_owner).collect::<Option<_>>()?;
    let members = lines.map(member).collect::<Option<_>>()?;
    Some(Group { owner, mode, turn: reserved_until, members, gone: former_members })
}

fn member(line: &str) -> Option<Member> {
    let mut words = line.splitn(7, ' ');
    let owner = match words.next()? {
        NOBODY => None,
        word => Some(as_owner(word)?),
    };
    let token = words.next()?.parse().ok()?;
    let expires = as_moment(words.next()?)?;
    let ttl = Duration::from_nanos(words.next()?.parse().ok()?);
    let granted = as_moment(words.next()?)?;
    let pid = words.next()?.parse().ok()?;
    let (host, label) = words.next()?.split_once('\t')?;
    Some(Member { owner, token, expires, ttl, granted, holder: Arc::new(Holder::new(host, pid, label)) })
}

fn shown(owner: Owner) -> String {
    owner.as_uuid().simple().to_string()
}

fn as_owner(word: &str) -> Option<Owner> {
    Uuid::try_parse(word).ok().map(Owner::from_uuid)
}

fn as_moment(word: &str) -> Option<Moment> {
    word.parse().ok().map(Moment::from_nanos)
}

/// Replaces the characters that separate fields and lines.
fn plain(text: &str) -> String {
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_read_back_as_it_was() {
        let at = |seconds| Moment::default() + Duration::from_secs(seconds);
        let member = |owner, holder| Member {
            owner,
            token: (1 << 53) - 1,
            expires: at(9),
            ttl: Duration::from_secs(2),
            granted: at(7),
            holder: Arc::new(holder),
        };
        let mut group = Group {
            owner: Owner::random(),
            mode: Mode::Shared,
            turn: at(3),
            members: vec![
                member(Some(Owner::random()), Holder::new("web 1", 7, "account:{id} – ü ")),
                member(None, Holder::default()),
            ],
            gone: vec![Owner::random(), Owner::random()],
        };
        assert_eq!(read(&write(&group)), Some(group.clone()));
        group.mode = Mode::Permits(NonZeroU32::MAX);
        (group.members, group.gone) = (Vec::new(), Vec::new());
        assert_eq!(read(&write(&group)), Some(group));
    }

    #[test]
    fn a_label_with_lines_of_its_own_breaks_nothing() {
        let holder = Arc::new(Holder::new("a\tb", 1, "one\ntwo\0"));
        let owner = Some(Owner::random());
        let (expires, granted) = (Moment::default(), Moment::default());
        let member = Member { owner, token: 1, expires, ttl: Duration::ZERO, granted, holder };
        let mut group = Group {
            owner: Owner::random(),
            mode: Mode::Shared,
            turn: expires,
            members: vec![member],
            gone: vec![],
        };
        let read = read(&write(&group));
        group.members[0].holder = Arc::new(Holder::new("a b", 1, "one two "));
        assert_eq!(read, Some(group));
    }

    #[test]
    fn any_other_text_is_none() {
        for text in ["", "nightly", "lockattr group ", "lockattr group x 1 2", "lockattr group"] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
