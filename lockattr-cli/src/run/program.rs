//! Checks that a command can start, before it uses up a window or a minimum hold.
//!
//! Invariant: if in doubt, the command passes. A refusal would keep a working job from running.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use rustix::io::Errno;

use crate::exit::{Failure, NOT_EXECUTABLE, NOT_FOUND};

/// Linux ignores the rest of a longer `#!` line.
const MAX_SHEBANG_LEN: u64 = 256;
/// An interpreter may be a script itself. This also ends a cycle.
const MAX_DEPTH: usize = 4;

/// Fails if the program, or its interpreter, is missing or not executable.
pub(super) fn check_command(command: &[OsString]) -> Result<(), Failure> {
    check(&command.iter().map(|word| word.as_bytes()).collect::<Vec<_>>(), 0)
}

fn check(command: &[&[u8]], depth: usize) -> Result<(), Failure> {
    let Some((name, arguments)) = command.split_first().filter(|_| depth <= MAX_DEPTH) else { return Ok(()) };
    let program = Path::new(OsStr::from_bytes(name));
    let candidates: Vec<PathBuf> = if name.contains(&b'/') {
        vec![program.into()]
    } else {
        let Some(path) = env::var_os("PATH") else { return Ok(()) };
        env::split_paths(&path).map(|directory| directory.join(program)).collect()
    };

    let mut failure = None;
    // Like `execvp`, go on to the next directory if a script lacks its interpreter.
    for file in candidates.iter().filter(|file| file.is_file() && access(*file, Access::EXEC_OK).is_ok()) {
        match check_interpreter(file, depth) {
            Ok(()) if ["/usr/bin/env", "/bin/env"].map(Path::new).contains(&file.as_path()) => {
                return check(command_of_env(arguments), depth + 1);
            }
            Ok(()) => return Ok(()),
            Err(error) => failure = failure.or(Some(error)),
        }
    }

    Err(failure.unwrap_or_else(|| {
        let exists = candidates.iter().any(|file| file.exists());
        let (code, error) = if exists { (NOT_EXECUTABLE, Errno::ACCESS) } else { (NOT_FOUND, Errno::NOENT) };
        let advice =
            if name.ends_with(b"\r") { "; convert the script's line ends from CRLF to LF" } else { "" };
        let name = program.display().to_string().replace('\r', "\\r");
        Failure { code, message: format!("{name}: {}{advice}", io::Error::from(error)) }
    }))
}

fn check_interpreter(script: &Path, depth: usize) -> Result<(), Failure> {
    let mut head = Vec::new();
    // A program need not be readable.
    File::open(script).and_then(|file| file.take(MAX_SHEBANG_LEN).read_to_end(&mut head)).ok();
    // A relative interpreter is not searched for in `PATH`.
    let command = parse_shebang(&head).filter(|command| command[0].contains(&b'/'));
    check(&command.unwrap_or_default(), depth + 1).map_err(|Failure { code, message }| Failure {
        code,
        message: format!("{}: bad interpreter: {message}", script.display()),
    })
}

/// The interpreter and its arguments, if `head` begins with a whole `#!` line. A carriage return is part of a word.
fn parse_shebang(head: &[u8]) -> Option<Vec<&[u8]>> {
    let is_blank = |byte: &u8| matches!(byte, b' ' | b'\t');
    let line = head.strip_prefix(b"#!")?;
    let line = &line[..line.iter().position(|byte| matches!(byte, b'\n' | b'\0'))?];
    let line = &line
        [line.iter().position(|byte| !is_blank(byte))?..=line.iter().rposition(|byte| !is_blank(byte))?];
    let mut command: Vec<_> = line.split(is_blank).filter(|word| !word.is_empty()).collect();
    if command.get(1).is_some_and(|word| *word == b"-S") {
        // `env -S` splits the rest itself, and may take a carriage return for a space.
        command.remove(1);
        command[1..].iter_mut().for_each(|word| *word = word.trim_ascii_end());
    } else if cfg!(target_os = "linux") && command.len() > 2 {
        // Linux passes the rest of the line as one argument.
        command = vec![command[0], line[command[0].len()..].trim_ascii_start()];
    }
    Some(command)
}

/// The command that `env` runs with these arguments. Empty if they may change how it is found.
fn command_of_env<'a>(arguments: &'a [&'a [u8]]) -> &'a [&'a [u8]] {
    let is_unclear = |word: &[u8]| {
        word.is_empty()
            || word.starts_with(b"-")
            || word.starts_with(b"PATH=")
            || word.iter().any(|byte| b"\"'\\$#".contains(byte))
    };
    match arguments {
        [first, ..] if is_unclear(first) => &[],
        [first, rest @ ..] if first.contains(&b'=') => command_of_env(rest),
        command => command,
    }
}
