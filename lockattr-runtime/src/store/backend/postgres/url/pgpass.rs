//! PostgreSQL's own password file, read by libpq's rules. The driver has other rules, and logs malformed lines with
//! their passwords, so it must never read the file.

use std::env;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use sqlx::ConnectOptions as _;
use sqlx::postgres::{PgConnectOptions, Postgres};

use crate::store::support::file_size::{MAX_MIB, reject_huge_file};
use crate::store::support::sql::url::{query_pairs, split_at_hosts};
use crate::store::support::sql::{Reread, SqlDriver as _};
use crate::store::support::url::{percent_decode, split};

/// libpq matches its default socket directory as `localhost`. Which of these that is depends on its build.
const DEFAULT_SOCKET_DIRECTORIES: [&str; 4] =
    ["/var/run/postgresql", "/run/postgresql", "/tmp", "/private/tmp"];

/// Whether neither `url` nor the environment has a password. An empty one counts as none.
pub(super) fn is_used_by(url: &str) -> bool {
    if let Some(password) = parameter(url, "password") {
        return password.is_empty();
    }
    let login = split_at_hosts(url).0;
    let has_password = login.matches(':').count() > 1 && !login.ends_with(":@");
    !has_password && variable("PGPASSWORD").is_none()
}

/// `url` without `passfile=`, and with an empty password in place of none, which keeps the driver from the file.
pub(super) fn hide_from_driver(url: &str) -> String {
    let kept = query_pairs(url).filter(|(name, _)| *name != "passfile");
    let pairs = kept.chain(is_used_by(url).then_some(("password", "")));
    let query: Vec<_> = pairs.map(|(name, value)| format!("{name}={value}")).collect();
    format!("{}?{}", split::at_query(url).0, query.join("&"))
}

/// Gives each of `hosts`, which come from `urls`, its password. A file that cannot be used is an error only once the
/// server requests a password.
pub(super) fn apply(urls: &[String], hosts: &mut [PgConnectOptions]) -> Result<(), String> {
    let path = path(&urls[0]);
    reject_huge_file(&path).map_err(|why| format!("the password file {why}"))?;
    let contents = read(&path).unwrap_or_default();
    for (url, options) in urls.iter().zip(hosts) {
        if let Some(password) = password_for(&contents, url, options) {
            *options = options.clone().password(&password);
        }
    }
    Ok(())
}

/// Reads the file again, after the server has rejected the password in `rejected`.
pub(crate) fn reread(url: &str, rejected: &PgConnectOptions) -> Reread {
    let path = path(url);
    // Opening a pipe again would block.
    if path.metadata().is_ok_and(|file| !file.is_file()) {
        return Reread::Unchanged(format!("the password file {} is not a regular file", path.display()));
    }
    if let Err(why) = reject_huge_file(&path) {
        return Reread::Unchanged(format!("the password file {why}"));
    }
    let state = match read(&path).map(|contents| password_for(&contents, url, rejected)) {
        Ok(Some(current)) if current != password(rejected) => return Reread::Changed(current),
        Ok(Some(_)) => {
            r"has the rejected one in its first matching line; write `:` as `\:` and `\` as `\\` there"
                .to_owned()
        }
        Ok(None) => "has no line for this host, port, database and user".to_owned(),
        Err(state) => state,
    };
    // The path in a URL may be the rest of a password that was not encoded.
    let name =
        if parameter(url, "passfile").is_some() { "in `passfile=`".into() } else { path.to_string_lossy() };
    Reread::Unchanged(format!("the URL has no password, and the password file {name} {state}"))
}

fn password(options: &PgConnectOptions) -> String {
    // It has no getter.
    Postgres::anonymized(options).to_url_lossy().password().and_then(percent_decode).unwrap_or_default()
}

fn parameter<'a>(url: &'a str, wanted: &str) -> Option<&'a str> {
    query_pairs(url).rfind(|(name, _)| *name == wanted).map(|(_, value)| value)
}

fn variable(name: &str) -> Option<std::ffi::OsString> {
    env::var_os(name).filter(|value| !value.is_empty())
}

fn path(url: &str) -> PathBuf {
    let named = parameter(url, "passfile").and_then(percent_decode).filter(|path| !path.is_empty());
    let path = named.map(PathBuf::from).or_else(|| variable("PGPASSFILE").map(PathBuf::from)).or_else(|| {
        if cfg!(windows) {
            variable("APPDATA").map(|directory| Path::new(&directory).join("postgresql/pgpass.conf"))
        } else {
            env::home_dir().map(|home| home.join(".pgpass"))
        }
    });
    path.unwrap_or_default()
}

/// The error continues a sentence about the file.
fn read(path: &Path) -> Result<Vec<u8>, String> {
    let unreadable = |error| format!("cannot be read: {error}");
    let file = File::open(path).map_err(unreadable)?;
    #[cfg(unix)]
    if std::os::unix::fs::MetadataExt::mode(&file.metadata().map_err(unreadable)?) & 0o77 != 0 {
        return Err("is ignored because other users can access it; run `chmod 600` on it, or use `lockattr_password_file=`".to_owned());
    }
    let mut contents = Vec::new();
    // A pipe has no size to check beforehand.
    file.take(MAX_MIB << 20).read_to_end(&mut contents).map_err(unreadable)?;
    Ok(contents)
}

fn password_for(contents: &[u8], url: &str, options: &PgConnectOptions) -> Option<String> {
    let has_host = !matches!(split_at_hosts(url).1.as_bytes(), [] | [b':', ..])
        || parameter(url, "host").is_some()
        || variable("PGHOST").is_some();
    let address = parameter(url, "hostaddr")
        .and_then(percent_decode)
        .or_else(|| variable("PGHOSTADDR")?.into_string().ok());
    let host = match (options.get_socket(), &address) {
        (Some(directory), _) => directory.to_str()?,
        (None, Some(address)) if !has_host => address.as_str(),
        (None, _) => options.get_host().trim_matches(['[', ']']),
    };
    let alias = if DEFAULT_SOCKET_DIRECTORIES.contains(&host) { "localhost" } else { host };

    let user = options.get_username();
    let database = options.get_database().filter(|name| !name.is_empty()).unwrap_or(user);
    find_password(contents, [host, alias], [&options.get_port().to_string(), database, user])
}

/// The password in the first line that matches one of `hosts`, and then the port, database and user in `others`.
pub(crate) fn find_password(contents: &[u8], hosts: [&str; 2], others: [&str; 3]) -> Option<String> {
    let mut lines = contents.split(|&byte| byte == b'\n').filter(|line| !line.starts_with(b"#"));
    let mut rest = lines.find_map(|line| {
        hosts.iter().find_map(|host| {
            others.iter().try_fold(skip_field(line, host)?, |rest, value| skip_field(rest, value))
        })
    })?;
    while let Some(shorter) = rest.strip_suffix(b"\r") {
        rest = shorter;
    }

    // The password ends at a colon that is not escaped.
    let mut password = Vec::new();
    while let [b'\\', byte, after @ ..] | [byte @ (..=b'9' | b';'..), after @ ..] = rest {
        password.push(*byte);
        rest = after;
    }
    String::from_utf8(password).ok()
}

/// What follows the first field of `line`, if that is `*` or `value`. A colon in `value`, as in an IPv6 address, matches
/// with or without a backslash.
fn skip_field<'a>(line: &'a [u8], value: &str) -> Option<&'a [u8]> {
    line.strip_prefix(b"*:").or_else(|| {
        let rest = value
            .bytes()
            .try_fold(line, |rest, byte| rest.strip_prefix(b"\\").unwrap_or(rest).strip_prefix(&[byte]))?;
        rest.strip_prefix(b":")
    })
}
