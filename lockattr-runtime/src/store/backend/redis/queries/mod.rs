//! The scripts. Their source is constant; everything that varies goes into KEYS and ARGV. Start with `lua/header.lua`.
//!
//! Invariant: every key that a script touches is one of its KEYS, and no line has more than one command. The
//! error messages find the failed command by its line.
//!
//! A script is no transaction: an error keeps its earlier writes and messages. Whichever of its commands fails, it must
//! leave a valid record, announce nothing false, and be safe to repeat.

use std::sync::LazyLock;

use redis::{Script as Text, Value};

/// A script, and the hash by which the server knows it.
#[derive(Debug)]
pub(crate) struct Script {
    body: String,
    /// The body, wrapped so that it responds with its last argument, a request ID, and the body's result. See [`unwrap_response`].
    pub(super) text: String,
    pub(super) hash: String,
}

impl Script {
    fn new(body: impl Into<String>) -> Self {
        let body = body.into();
        let text = format!(
            "local id = ARGV[#ARGV] ARGV[#ARGV] = nil local r = (function() {body}end)() \
             return type(r) == 'string' and id .. ' ' .. r or {{id, r}}"
        );
        Self { hash: Text::new(&text).get_hash().to_owned(), body, text }
    }

    /// Whether this script can grant a lock to its caller.
    pub(super) fn is_acquisition_script(&self) -> bool {
        [&ACQUIRE, &JOIN, &REPLACE_TO_GRANT, &EDIT_TO_GRANT]
            .iter()
            .any(|script| std::ptr::eq(self, LazyLock::force(script)))
    }

    /// The name of the Redis command that the script calls on `line`. The first line is 1.
    pub(super) fn command_at_line(&self, line: usize) -> Option<&str> {
        let line = self.text.lines().nth(line.checked_sub(1)?)?;
        let (_, call) = line.split_once("call('")?;
        call.split('\'').next()
    }
}

/// The result in a script's response, or `None` if that is not the response to request `id`.
///
/// A body that returns a string must return an integer's digits, as the common paths do. They share one string with the
/// ID, which costs less than an array.
pub(crate) fn unwrap_response(response: Value, id: &[u8]) -> Option<Value> {
    match response {
        Value::BulkString(text) => {
            let digits = text.strip_prefix(id)?.strip_prefix(b" ")?;
            str::from_utf8(digits).ok()?.parse().ok().map(Value::Int)
        }
        Value::Array(items) => match <[Value; 2]>::try_from(items) {
            Ok([Value::BulkString(echoed), result]) if echoed == id => Some(result),
            _ => None,
        },
        _ => None,
    }
}

/// Joins files of the directory `lua`.
macro_rules! lua {
    ($($file:ident)+) => { concat!($(include_str!(concat!("lua/", stringify!($file), ".lua"))),+) };
}

macro_rules! scripts {
    ($($name:ident = $body:expr;)+) => {
        $(pub(super) static $name: LazyLock<Script> = LazyLock::new(|| Script::new(concat!(lua!(header), $body)));)+

        #[cfg(test)]
        fn all() -> Vec<&'static Script> {
            vec![$(&$name),+]
        }
    };
}

scripts! {
    ACQUIRE = lua!(now acquire_fast_path hset_despite_oom set_key_ttl free acquire);
    JOIN = concat!(
        lua!(now acquire_fast_path hset_despite_oom set_key_ttl free queue),
        "local function acquire()\n", lua!(acquire), "end\n",
        lua!(join)
    );
    SUSPEND_QUEUE = lua!(now suspend_queue);
    RENEW = lua!(now set_key_ttl renew);
    RELEASE = lua!(release_fast_path now hset_despite_oom set_key_ttl free queue grant_to_queue release);
    FORCE_RELEASE = lua!(now hset_despite_oom set_key_ttl free force_release);
    READ_RECORDS = lua!(now read_records);
    READ_WAITERS = lua!(now read_waiters);
    REPLACE = lua!(now hset_despite_oom set_key_ttl free replace);
    EDIT = lua!(now set_key_ttl edit);
    COLLECT = lua!(now collect);
    CHECK_SERVER = lua!(now hset_despite_oom check_server);
}

/// The same source as [`REPLACE`], used for writes that add a holder. It is a separate static so that
/// `is_acquisition_script`, which compares addresses, can tell the two uses apart.
pub(super) static REPLACE_TO_GRANT: LazyLock<Script> = LazyLock::new(|| Script::new(&REPLACE.body));
pub(super) static EDIT_TO_GRANT: LazyLock<Script> = LazyLock::new(|| Script::new(&EDIT.body));

/// The script that runs a batch of acquisitions and releases. It handles the common cases inline, and calls the
/// single-request scripts, which it embeds in a Lua function, for all other cases.
pub(super) static BATCH_SCRIPT: LazyLock<Script> = LazyLock::new(|| {
    let branches = [("acquire", &ACQUIRE), ("join", &JOIN), ("release", &RELEASE)].map(|(name, script)| {
        format!("if name == '{name}' then\n{}end\n", script.body.replace(lua!(now), ""))
    });
    // One function without upvalues, because each function and each upvalue costs an allocation in every batch.
    Script::new(format!(
        "local function run_script(name, call, format, now_text, now, KEYS, ARGV)\n{}end\n{}",
        branches.concat(),
        lua!(header now batch)
    ))
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_id_matches_a_response() {
        let text = |text: &str| Value::BulkString(text.into());
        let pair = |id| Value::Array(vec![text(id), Value::Int(7)]);
        for own in [text("12 7"), pair("12")] {
            assert_eq!(unwrap_response(own, b"12"), Some(Value::Int(7)));
        }
        let others = ["1 7", "123 7", "127", "12", "12 ", "12 x"].map(text);
        for other in others.into_iter().chain([pair("1"), pair("123"), Value::Int(12)]) {
            assert_eq!(unwrap_response(other.clone(), b"12"), None, "{other:?}");
        }
    }

    #[test]
    fn each_line_has_at_most_one_command_which_is_found_by_line_number() {
        for script in all() {
            for (index, line) in script.text.lines().enumerate() {
                assert!(line.matches("call('").count() <= 1, "{line}");
                assert_eq!(script.command_at_line(index + 1).is_some(), line.contains("call('"), "{line}");
            }
            assert_eq!(script.command_at_line(0), None);
        }
        let time = RENEW.text.lines().position(|line| line.contains("'TIME'")).map(|index| index + 1);
        assert_eq!(time.and_then(|line| RENEW.command_at_line(line)), Some("TIME"));
    }
}
