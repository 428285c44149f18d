//! The options of the command. Their texts are those of `--help` and of the manual pages.
#![allow(clippy::doc_markdown, reason = "these texts are read on a terminal")]

use std::ffi::OsString;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use lockattr::Wait;
use lockattr::lease::FencingToken;

const EXAMPLES: &str = "\
Without a URL the locks are in a SQLite file in your state folder ($XDG_STATE_HOME or ~/.local/state): they hold \
between your own processes on this machine, and nowhere else. For several machines name a store that they share:

  export LOCKATTR_URL=redis://locks.example.org
  lockattr run --key nightly-report -- ./report.sh
  lockattr list";

/// Where the prefix of the keys may stand, and where commands find it that run under a lock.
pub(crate) const PREFIX: &str = "LOCKATTR_PREFIX";

const AFTER_RUN: &str = "\
Exit codes: the command's own, or 128 and the number of the signal that ended it; 1 when others have the lock (or what \
-E says); 75 when the lock was lost; 64 for wrong use; 69 when the store fails; 126 when the command cannot be \
executed, and 127 when it is not found.

The command finds LOCKATTR_KEY, LOCKATTR_TOKEN (the fencing token) and LOCKATTR_HELD in its environment.";

/// Locks that cron jobs, deploy scripts and programs share, on one machine or many
#[derive(Debug, Parser)]
#[command(name = "lockattr", version, max_term_width = 100, after_help = EXAMPLES, disable_help_subcommand = true)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) store: StoreArguments,

    /// Write JSON, for programs
    #[arg(long, global = true, display_order = 100)]
    pub(crate) json: bool,

    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Arguments {
    /// Reads the command line, and the variables for what that does not say.
    pub(crate) fn read(given: &[OsString]) -> Result<Self, clap::Error> {
        let matches = Self::command().try_get_matches_from(given)?;
        let read = Self::from_arg_matches(&matches);
        let mut arguments = read.map_err(|error| error.format(&mut Self::command()))?;
        // Where the store has a prefix of its own, an empty one makes other locks. A variable may be empty by chance. An
        // empty URL is refused instead: the locks of this machine alone would be a worse surprise.
        if matches.value_source("prefix") == Some(ValueSource::EnvVariable) {
            arguments.store.prefix = arguments.store.prefix.filter(|prefix| !prefix.is_empty());
        }
        Ok(arguments)
    }
}

/// The options that name a store.
#[derive(Debug, Args)]
pub(crate) struct StoreArguments {
    /// The store that has the locks, as in redis://host, postgres://user@host/database or sqlite:/var/lib/locks.db.
    /// One with a password is better set in the environment
    #[arg(
        long,
        global = true,
        env = "LOCKATTR_URL",
        hide_env_values = true,
        value_name = "URL",
        help_heading = "Store"
    )]
    pub(crate) url: Option<String>,

    /// What keys begin with in the store, if the programs that share them set `Locker::prefix`
    #[arg(
        long,
        global = true,
        env = PREFIX,
        hide_env_values = true,
        value_name = "TEXT",
        help_heading = "Store"
    )]
    pub(crate) prefix: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a command while holding a lock
    #[command(after_help = AFTER_RUN)]
    Run(Box<Run>),
    /// List the locks that are held
    List {
        /// Only keys that begin with this
        #[arg(value_name = "PREFIX", default_value = "", hide_default_value = true)]
        beginning: String,
    },
    /// Say who holds a lock, and for how long
    Show {
        /// The key, as it was locked or as `list` shows it
        key: String,
    },
    /// End somebody else's lock
    Break {
        /// The key, as it was locked or as `list` shows it
        key: String,
        /// Its token, from `list` or `show`: if somebody else has the lock by then, nothing happens
        #[arg(long, value_name = "N")]
        token: FencingToken,
    },
    /// Let a --once-per job run again in the current window
    Reopen {
        /// The key, as it was locked. It must be free
        key: String,
    },
    /// Show the locks that are held, as they change
    Watch {
        /// Only keys that begin with this
        #[arg(value_name = "PREFIX", default_value = "", hide_default_value = true)]
        beginning: String,
    },
    /// Check the store: whether it answers, how fast, and what its locks are worth
    Doctor,
    /// Make the table that a PostgreSQL or MySQL store needs
    Migrate {
        /// Only print the statement, for a migration of your own
        #[arg(long)]
        print: bool,
    },
    /// Print the completions for a shell
    Completions {
        /// Which shell
        shell: Shell,
    },
    /// Print the manual page, for `man -l -`
    Man {
        /// Of this command, such as `run`
        command: Option<String>,
    },
}

/// How `run` starts this program again. It is a parser of its own, so that no completion or page shows it.
#[derive(Debug, Parser)]
pub(crate) enum Inner {
    /// Becomes the command that `run` runs.
    Child(ChildArguments),
    /// Ends that command when `run` cannot.
    Watchdog,
}

#[derive(Debug, Args)]
pub(crate) struct Run {
    /// What to lock. Given several times, all keys are taken or none
    #[arg(short, long = "key", value_name = "KEY", required = true)]
    pub(crate) keys: Vec<String>,

    /// Do not wait while others have the lock
    #[arg(short, long, conflicts_with = "wait")]
    pub(crate) nonblock: bool,

    /// How long to wait while others have the lock: 90, 500ms, 1m 30s, or forever
    #[arg(short, long, value_name = "TIME", default_value = "10s", value_parser = wait)]
    pub(crate) wait: Wait,

    /// After a crash others get the lock when this has passed. It is renewed as long as the command runs
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = duration)]
    pub(crate) expires: Duration,

    /// How long a lock that has expired without being given back, as after a crash, still keeps this run out. `doctor`
    /// says where the store needs that
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = duration)]
    pub(crate) lock_delay: Duration,

    /// Keep the lock at least this long, even when the command ends sooner
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) min_hold: Option<Duration>,

    /// Run at most once in each window of this length, such as 1d, on all machines. Days begin at midnight UTC.
    /// After a failed run, `lockattr reopen KEY` allows another
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) once_per: Option<Duration>,

    /// Begin those windows later, such as 12h for days from noon to noon UTC. For jobs that start where a window ends
    #[arg(long, value_name = "TIME", value_parser = duration, requires = "once_per")]
    pub(crate) window_offset: Option<Duration>,

    /// How many may hold the lock at the same time; all must say the same number
    #[arg(long, value_name = "N")]
    pub(crate) permits: Option<u32>,

    /// What `show` and `list --json` call this holder
    #[arg(long, value_name = "TEXT")]
    pub(crate) label: Option<String>,

    /// What happens to the command when the lock is lost
    #[arg(long, value_name = "WHAT", default_value = "kill")]
    pub(crate) on_lost: OnLost,

    /// How long the command has to end, between SIGTERM and SIGKILL; at most a third of --expires
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration)]
    pub(crate) kill_after: Duration,

    /// Exit with this code when others have the lock; 0 to skip the run without a word
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = crate::exit::BUSY)]
    pub(crate) conflict_exit_code: u8,

    /// Say what happens to the lock
    #[arg(short, long)]
    pub(crate) verbose: bool,

    /// Run this text with sh
    #[arg(short = 'c', value_name = "TEXT", conflicts_with = "command", allow_hyphen_values = true)]
    pub(crate) shell: Option<OsString>,

    /// The command and its arguments
    // Only behind `--`. Otherwise the rest of a mistyped option, as in `--wait 5 minutes`, would be run.
    #[arg(last = true, required_unless_present = "shell")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnLost {
    /// It is stopped before others can have the lock
    Kill,
    /// It runs on, and a line says so
    Warn,
}

/// The arguments of the process that becomes the command.
#[derive(Debug, Args)]
pub(crate) struct ChildArguments {
    /// The process that must still be its parent.
    pub(crate) parent: i32,
    /// Whether it takes the terminal.
    #[arg(long)]
    pub(crate) terminal: bool,
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

fn duration(text: &str) -> Result<Duration, String> {
    // `humantime` reads it as months, while most people who type it mean minutes.
    if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err("the unit `M` is ambiguous; write `m` for minutes, or `months`".to_owned());
    }
    let read = match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => humantime::parse_duration(text).ok(),
    };
    read.ok_or_else(|| {
        "a time is a number of seconds, or has units, as in `500ms`, `90s` or `1h 30m`".to_owned()
    })
}

fn wait(text: &str) -> Result<Wait, String> {
    match text {
        "forever" => Ok(Wait::Forever),
        _ => duration(text).map(Wait::AtMost),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_fit_together() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn a_capital_m_is_ambiguous_in_every_duration() {
        for option in ["wait", "expires", "lock-delay", "min-hold", "once-per", "window-offset", "kill-after"]
        {
            for time in ["5M", "5 M", "1h5M30s", "0.5M"] {
                let words = ["lockattr", "run", "-k", "k", &format!("--{option}={time}"), "--", "true"];
                let error = Arguments::try_parse_from(words).unwrap_err().to_string();
                assert!(error.contains("`M` is ambiguous"), "{error}");
            }
        }
        for (text, seconds) in [("5m", 300), ("5min", 300), ("1month", 2_630_016), ("2 months", 5_260_032)] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
    }

    #[test]
    fn times_are_seconds_or_have_units() {
        for (text, millis) in
            [("90", 90_000), ("0.5", 500), ("500ms", 500), ("1m 30s", 90_000), ("1d", 86_400_000)]
        {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "soon", "-1", "nan", "inf", "1e400", "10 bananas"] {
            assert!(duration(text).is_err(), "{text}");
        }
        assert_eq!(wait("forever"), Ok(Wait::Forever));
    }
}
