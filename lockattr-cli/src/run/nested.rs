//! The command's environment variables, from which a nested `lockattr run` learns about the enclosing locks.

use std::process::Command;

use lockattr::{Held, Locker};

use crate::address::{VARIABLE, for_command};
use crate::args::{PREFIX, StoreArguments};
use crate::exit::Failure;
use crate::text::{holders, quoted};

const KEY: &str = "LOCKATTR_KEY";
const TOKEN: &str = "LOCKATTR_TOKEN";
/// All enclosing locks, one per line: the holder's process ID and the key.
const HELD: &str = "LOCKATTR_HELD";

/// The maximum size of one environment variable, including its name.
const LONGEST: usize = 128 * 1024;

/// Passes the keys and their tokens to the command, one per line.
///
/// Also passes the store's URL, in a form that works from any directory.
pub(super) fn tell(command: &mut Command, keys: &[String], store: &StoreArguments, held: &Held) {
    let tokens: Vec<_> =
        keys.iter().filter_map(|key| held.token_of(key)).map(|token| token.to_string()).collect();
    let pid = std::process::id();
    let outer = std::env::var(HELD).unwrap_or_default();
    let all: Vec<_> =
        outer.lines().map(str::to_owned).chain(keys.iter().map(|key| format!("{pid} {key}"))).collect();
    command.env(KEY, keys.join("\n")).env(TOKEN, tokens.join("\n")).env(HELD, all.join("\n"));
    if let Some(url) = &store.url {
        command.env(VARIABLE, for_command(url));
    }
    if let Some(prefix) = &store.prefix {
        command.env(PREFIX, prefix);
    }
}

/// Rejects keys that would not fit in an environment variable, because Linux would fail to start the command.
pub(super) fn refuse_long(keys: &[String]) -> Result<(), Failure> {
    let outer = std::env::var(HELD).unwrap_or_default().len();
    let length = keys.iter().fold(outer, |length, key| length + key.len() + "4194304 \n".len());
    if length + HELD.len() + 1 < LONGEST {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "the keys of this run and its enclosing runs total more than {} KiB, the limit for an environment variable; \
         use fewer or shorter keys",
        LONGEST / 1024
    )))
}

/// Rejects a key that an enclosing `lockattr run` holds, because waiting for it would deadlock.
///
/// The record is checked too, since the enclosing run may use another store or may have lost its lock.
pub(super) async fn refuse(locker: &Locker, keys: &[String]) -> Result<(), Failure> {
    let outer = std::env::var(HELD).unwrap_or_default();
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    for (pid, key) in outer.lines().filter_map(|line| line.split_once(' ')) {
        if !keys.iter().any(|wanted| wanted == key) {
            continue;
        }
        let Some(record) = locker.inspect(key).await? else { continue };
        if holders(&record.state).iter().any(|holder| holder.host == host && holder.pid.to_string() == pid) {
            return Err(Failure::usage(format!(
                "deadlock: the enclosing `lockattr run --key {}` (process {pid}) already holds this lock; remove \
                 the nested `lockattr run`, or use another key",
                quoted(key)
            )));
        }
    }
    Ok(())
}
