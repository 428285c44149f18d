//! The scripts. Their texts are constant; everything that varies goes into KEYS and ARGV.
//!
//! Invariant: every key that a script touches is one of its KEYS, and no line has more than one command. The
//! error messages find the failed command by its line.

use std::borrow::Cow;
use std::sync::LazyLock;

use redis::Script as Text;

/// A script, and the hash by which the server knows it.
#[derive(Debug)]
pub(crate) struct Script {
    pub(super) text: Cow<'static, str>,
    pub(super) hash: String,
    /// Its name in `batch.lua`, which can do it together with others.
    pub(super) part: Option<&'static str>,
}

impl Script {
    fn new(text: impl Into<Cow<'static, str>>, part: Option<&'static str>) -> Self {
        let text = text.into();
        Self { hash: Text::new(&text).get_hash().to_owned(), text, part }
    }

    /// Whether it is sent to acquire a lock.
    pub(super) fn grants(&self) -> bool {
        [&ACQUIRE, &JOIN, &GRANT].iter().any(|script| std::ptr::eq(self, LazyLock::force(script)))
    }

    /// The Redis command in a line of the text. Lines count from one.
    pub(super) fn command(&self, line: usize) -> Option<&str> {
        let line = self.text.lines().nth(line.checked_sub(1)?)?;
        let (_, call) = line.split_once("call('")?;
        call.split('\'').next()
    }
}

macro_rules! scripts {
    ($($name:ident $(in $part:literal)?: $($file:literal)+;)+) => {
        $(pub(super) static $name: LazyLock<Script> =
            LazyLock::new(|| Script::new(concat!($(include_str!($file)),+), None$(.or(Some($part)))?));)+

        #[cfg(test)]
        fn all() -> Vec<&'static Script> {
            vec![$(&$name),+]
        }
    };
}

scripts! {
    ACQUIRE in "acquire": "lua/now.lua" "lua/quick_acquire.lua" "lua/keep.lua" "lua/free.lua" "lua/acquire.lua";
    JOIN in "join": "lua/now.lua" "lua/quick_acquire.lua" "lua/put.lua" "lua/keep.lua" "lua/free.lua" "lua/cut.lua" "lua/begin.lua"
        "lua/acquire.lua" "lua/join.lua";
    OPEN: "lua/now.lua" "lua/open.lua";
    RENEW: "lua/now.lua" "lua/keep.lua" "lua/renew.lua";
    RELEASE in "release": "lua/quick_release.lua" "lua/now.lua" "lua/put.lua" "lua/keep.lua" "lua/free.lua" "lua/cut.lua" "lua/hand.lua"
        "lua/release.lua";
    FORCE: "lua/now.lua" "lua/keep.lua" "lua/free.lua" "lua/force.lua";
    LOOK: "lua/now.lua" "lua/look.lua";
    REPLACE: "lua/now.lua" "lua/keep.lua" "lua/free.lua" "lua/replace.lua";
    COLLECT: "lua/now.lua" "lua/collect.lua";
}

/// [`REPLACE`], when it adds a holder.
pub(super) static GRANT: LazyLock<Script> = LazyLock::new(|| Script::new(REPLACE.text.clone(), None));

/// Does what several of the others would do one after the other. Each is a function there, and they share the time.
pub(super) static BATCH: LazyLock<Script> = LazyLock::new(|| {
    let now = include_str!("lua/now.lua");
    let functions = [&ACQUIRE, &JOIN, &RELEASE].map(|script| {
        let (name, text) = (script.part.unwrap_or_default(), script.text.replace(now, ""));
        format!("{name} = function(KEYS, ARGV)\n{text}end,\n")
    });
    let functions = functions.concat();
    Script::new(format!("{now}local scripts = {{\n{functions}}}\n{}", include_str!("lua/batch.lua")), None)
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_one_command_and_it_is_found() {
        for script in all() {
            for (index, line) in script.text.lines().enumerate() {
                assert!(line.matches("call('").count() <= 1, "{line}");
                assert_eq!(script.command(index + 1).is_some(), line.contains("call('"), "{line}");
            }
            assert_eq!(script.command(0), None);
        }
        let time = RENEW.text.lines().position(|line| line.contains("TIME")).map(|index| index + 1);
        assert_eq!(time.and_then(|line| RENEW.command(line)), Some("TIME"));
    }
}
