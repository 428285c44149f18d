//! PostgreSQL's own password file, which the driver reads while it parses a URL that has no password.

use std::env;
use std::fs::File;
use std::path::{Path, PathBuf};

use sqlx::ConnectOptions as _;
use sqlx::postgres::{PgConnectOptions, Postgres};
use tracing::dispatcher::{self, Dispatch};

use crate::rt::sync::Mutex;
use crate::store::support::file_size::reject_huge_file;
use crate::store::support::sql::url::{query_pairs, split_at_hosts};
use crate::store::support::sql::{Reread, SqlDriver as _};
use crate::store::support::url::percent_decode;

pub(super) fn is_used_by(url: &str) -> bool {
    let login = split_at_hosts(url).0;
    let has_password = login.matches(':').count() > 1 && !login.ends_with(":@");
    !has_password
        && query_pairs(url).all(|(name, _)| name != "password")
        && env::var_os("PGPASSWORD").is_none()
}

/// The driver also reads the default file, if the one in `PGPASSFILE` has no matching line.
pub(super) fn reject_huge_files() -> Result<(), String> {
    let mut paths = [path(), default_path()].into_iter();
    paths.try_for_each(|path| reject_huge_file(&path).map_err(|why| format!("the password file {why}")))
}

/// Reads the file again, after the server has rejected the password in `rejected`.
pub(crate) fn reread(url: &str, rejected: &PgConnectOptions) -> Reread {
    let path = path();
    // Opening a pipe again would block.
    if path.metadata().is_ok_and(|file| !file.is_file()) {
        return Reread::Unchanged(format!("the password file {} is not a regular file", path.display()));
    }
    if let Err(why) = reject_huge_files() {
        return Reread::Unchanged(why);
    }
    match without_logging(|| url.parse()).ok().as_ref().and_then(password) {
        Some(current) if Some(&current) != password(rejected).as_ref() => Reread::Changed(current),
        current => Reread::Unchanged(describe_file(&path, current.is_some())),
    }
}

fn password(options: &PgConnectOptions) -> Option<String> {
    // It has no getter.
    percent_decode(Postgres::anonymized(options).to_url_lossy().password()?)
}

fn path() -> PathBuf {
    env::var_os("PGPASSFILE").map_or_else(default_path, PathBuf::from)
}

fn default_path() -> PathBuf {
    let path = if cfg!(windows) {
        env::var_os("APPDATA").map(|directory| Path::new(&directory).join("postgresql/pgpass.conf"))
    } else {
        env::home_dir().map(|home| home.join(".pgpass"))
    };
    path.unwrap_or_default()
}

fn describe_file(path: &Path, has_password: bool) -> String {
    let state = match File::open(path).and_then(|file| file.metadata()) {
        Err(error) => format!("cannot be read: {error}. PGPASSFILE selects the file, not `passfile=`"),
        #[cfg(target_os = "linux")]
        Ok(file) if std::os::unix::fs::MetadataExt::mode(&file) & 0o77 != 0 => {
            "is ignored because other users can access it; run `chmod 600` on it, or use `lockattr_password_file=`".to_owned()
        }
        Ok(_) if has_password => "has not changed".to_owned(),
        Ok(_) => "has no line for this host, port, database and user. PGPASSFILE selects the file, not `passfile=`".to_owned(),
    };
    format!("the URL has no password, and the password file {} {state}", path.display())
}

/// Runs `read` with logging off. If a URL has no password, the driver searches `~/.pgpass` and logs its malformed
/// lines, which may contain passwords.
pub(super) fn without_logging<T>(read: impl FnOnce() -> T) -> T {
    static LOG_LEVEL_LOCK: Mutex<()> = Mutex::new(());
    if dispatcher::has_been_set() {
        return dispatcher::with_default(&Dispatch::none(), read);
    }
    // With no `tracing` dispatcher, the program may receive events through the `log` crate. Setting a dispatcher, even
    // briefly, would end that forwarding permanently, so turn off `log` instead.
    let _guard = LOG_LEVEL_LOCK.lock();
    let level = log::max_level();
    log::set_max_level(log::LevelFilter::Off);
    let read = read();
    log::set_max_level(level);
    read
}
