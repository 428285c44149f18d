//! URLs of stores, which may have a password anywhere: they leave the command line, and are shown without it.

use std::borrow::Cow;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process;

use lockattr::store::normalize_url;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use url::{Position, Url};

use crate::args::{Arguments, Command};
use crate::exit::Failure;
use crate::text::shown;

/// Where the URL of the store may stand, and where commands find it that run under a lock.
pub(crate) const VARIABLE: &str = "LOCKATTR_URL";

/// What ends a path in a URL, or a URL in those of a quorum.
const IN_PATH: AsciiSet = CONTROLS.add(b' ').add(b'#').add(b'%').add(b'?');

/// If the store's URL is on the command line, where every user of the machine can read it, starts this program again,
/// as the same process, with the URL in its environment.
pub(crate) fn hide(given: &[OsString], arguments: &Arguments) -> Result<(), Failure> {
    let of_command = match &arguments.command {
        Command::Run(options) => options.command.len(),
        _ => 0,
    };
    let (own, of_command) = given.split_at(given.len() - of_command);
    let Some((rest, url)) = taken_out(own) else { return Ok(()) };
    let mut again = process::Command::new(this_program()?);
    if let Some(name) = given.first() {
        again.arg0(name);
    }
    let error = again.args(rest.iter().skip(1)).args(of_command).env(VARIABLE, url).exec();
    Err(Failure::broken(format!(
        "failed to hide `--url` from the process list: {error}; set {VARIABLE} instead"
    )))
}

/// The arguments without `--url`, and its value.
fn taken_out(given: &[OsString]) -> Option<(Vec<&OsString>, &OsStr)> {
    let at = given
        .iter()
        .position(|argument| argument == "--url" || argument.as_bytes().starts_with(b"--url="))?;
    let (url, next) = match given[at].as_bytes().strip_prefix(b"--url=") {
        Some(url) => (OsStr::from_bytes(url), at + 1),
        None => (given.get(at + 1)?.as_os_str(), at + 2),
    };
    Some((given[..at].iter().chain(&given[next..]).collect(), url))
}

/// The file of this program. If another version has replaced it meanwhile, the kernel still has the one that runs.
pub(crate) fn this_program() -> Result<PathBuf, Failure> {
    let running = PathBuf::from("/proc/self/exe");
    match std::env::current_exe() {
        Ok(path) if path.exists() => Ok(path),
        _ if running.exists() => Ok(running),
        Ok(path) => Err(Failure::broken(format!("the executable {} no longer exists", path.display()))),
        Err(error) => Err(Failure::broken(format!("failed to locate the lockattr executable: {error}"))),
    }
}

/// Where the store is, without user, password and options.
pub(crate) fn place(url: &str) -> String {
    let normalized = normalize_url(url);
    let url = normalized.as_deref().unwrap_or(url);
    let Some((scheme, rest)) = url.split_once(':') else { return "…".to_owned() };
    if scheme.eq_ignore_ascii_case("quorum") {
        return format!("quorum of {}", rest.split_whitespace().map(place).collect::<Vec<_>>().join(", "));
    }
    let hidden = format!("{scheme}:…");
    let Ok(url) = Url::parse(url) else { return hidden };
    if url[Position::BeforePath..].contains('@') && !scheme.eq_ignore_ascii_case("sqlite") {
        // The URL has a mistake in front of its host, and this is the password.
        return hidden;
    }
    let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
    match url.host_str() {
        Some(host) => format!("{scheme}://{host}{port}{}", url.path()),
        None => format!("{scheme}:{}", url.path()),
    }
}

/// The URL for a command that may change its directory: the files of SQLite have their whole paths.
pub(crate) fn for_command(url: &str) -> String {
    let (quorum, stores) = stores(url);
    let stores = stores.into_iter().map(|url| {
        let Some(file) = file(url) else { return url.to_owned() };
        let path = percent_encode(file.as_os_str().as_bytes(), &IN_PATH);
        format!("sqlite://{path}{}", url.find('?').map_or("", |options| &url[options..]))
    });
    format!("{quorum}{}", stores.collect::<Vec<_>>().join(" "))
}

/// The scheme of a quorum, if it is one, and the URL of each store.
pub(crate) fn stores(url: &str) -> (&str, Vec<&str>) {
    let url = url.trim();
    match url.split_once(':') {
        Some((scheme, stores)) if scheme.eq_ignore_ascii_case("quorum") => {
            ("quorum:", stores.split_ascii_whitespace().collect())
        }
        _ => ("", vec![url]),
    }
}

/// The whole path of the file that a `sqlite:` URL names.
pub(crate) fn file(url: &str) -> Option<PathBuf> {
    let url = normalize_url(url).ok()?;
    let path = url.strip_prefix("sqlite:")?.split('?').next()?;
    let path = percent_decode_str(path.strip_prefix("//").unwrap_or(path)).decode_utf8().ok()?;
    std::path::absolute(&*path).ok()
}

/// The key as somebody typed it, who may have taken it for the place of the URL.
pub(crate) fn typed(key: &str) -> Cow<'_, str> {
    let user = key.split_once("://").and_then(|(_, rest)| rest.split_once('@'));
    let is_url = user.is_some_and(|(user, _)| user.contains(':'));
    if is_url { without_urls(key).into() } else { shown(key) }
}

/// Cuts every URL in `text` after its scheme.
pub(crate) fn without_urls(text: &str) -> String {
    let mut parts = text.split("://");
    let mut short = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find(|c: char| c.is_whitespace() || c == '\u{1b}').unwrap_or(part.len());
        short.push_str("://…");
        short.push_str(&part[end..]);
    }
    short
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_is_taken_out_and_nothing_else() {
        let given = |words: &str| words.split(' ').map(OsString::from).collect::<Vec<_>>();
        for words in ["lockattr --url redis://:a@h list x", "lockattr list --url=redis://:a@h x"] {
            let given = given(words);
            let (rest, url) = taken_out(&given).unwrap();
            assert_eq!((rest.len(), url), (3, OsStr::new("redis://:a@h")), "{rest:?}");
        }
        assert!(taken_out(&given("lockattr list x")).is_none());
    }

    #[test]
    fn a_place_has_no_secrets() {
        for (url, shown) in [
            ("redis://ann:hunter2@host:6379/0", "redis://host:6379/0"),
            ("postgres://host/app?password=hunter2", "postgres://host/app"),
            ("mongodb://ann:hunter2@a:1,b:2/locks", "mongodb:…"),
            ("hunter2", "…"),
            ("redis:ann:hunter2@host", "redis:…"),
            ("redis://ann:2024/hunter2@host", "redis:…"),
            ("redis://ann:2024#hunter2@host", "redis:…"),
            ("redis://ann:2024?hunter2@host", "redis:…"),
            ("sqlite:/var/lib/locks.db", "sqlite:/var/lib/locks.db"),
            ("quorum:redis://:hunter2@a redis://b redis://c", "quorum of redis://a, redis://b, redis://c"),
        ] {
            assert_eq!(place(url), shown);
        }
        assert_eq!(typed("ssh://git@host/app"), "ssh://git@host/app");
        assert_eq!(typed("redis://:hunter2@host"), "redis://…");
        assert_eq!(without_urls("no 'redis://:hunter2@h' and x://y?z"), "no 'redis://… and x://…");
    }
}
