//! The variables in the command's environment. From them a `lockattr run` inside of it knows the locks around it.

use std::process::Command;

use lockattr::{Held, Locker};

use crate::address::{VARIABLE, for_command};
use crate::args::{PREFIX, StoreArguments};
use crate::exit::Failure;
use crate::text::{holders, quoted};

const KEY: &str = "LOCKATTR_KEY";
const TOKEN: &str = "LOCKATTR_TOKEN";
/// All locks around the command: a line for each, with the process that holds it and the key.
const HELD: &str = "LOCKATTR_HELD";

/// What one variable may have, with its name.
const LONGEST: usize = 128 * 1024;

/// Names the command's locks to it. Several keys are a line each, and so are their tokens.
///
/// It also finds the store, from every directory.
pub(super) fn tell(command: &mut Command, keys: &[String], store: &StoreArguments, held: &Held) {
    let tokens: Vec<_> =
        keys.iter().filter_map(|key| held.token_of(key)).map(|token| token.to_string()).collect();
    let pid = std::process::id();
    let around = std::env::var(HELD).unwrap_or_default();
    let all: Vec<_> =
        around.lines().map(str::to_owned).chain(keys.iter().map(|key| format!("{pid} {key}"))).collect();
    command.env(KEY, keys.join("\n")).env(TOKEN, tokens.join("\n")).env(HELD, all.join("\n"));
    if let Some(url) = &store.url {
        command.env(VARIABLE, for_command(url));
    }
    if let Some(prefix) = &store.prefix {
        command.env(PREFIX, prefix);
    }
}

/// Refuses keys that the command could not be told of. Linux starts no program with a longer variable.
pub(super) fn refuse_long(keys: &[String]) -> Result<(), Failure> {
    let around = std::env::var(HELD).unwrap_or_default().len();
    let length = keys.iter().fold(around, |length, key| length + key.len() + "4194304 \n".len());
    if length + HELD.len() + 1 < LONGEST {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "the keys of this run and its enclosing runs total more than {} KiB, the limit for an environment variable; \
         use fewer or shorter keys",
        LONGEST / 1024
    )))
}

/// Refuses a key that the `lockattr run` around this one holds: waiting for it could never end.
///
/// The record decides, since the same key may be locked in another store, and a lock may have been lost meanwhile.
pub(super) async fn refuse(locker: &Locker, keys: &[String]) -> Result<(), Failure> {
    let around = std::env::var(HELD).unwrap_or_default();
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    for (pid, key) in around.lines().filter_map(|line| line.split_once(' ')) {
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
