//! From the arguments to a locker: the store that they name, or the file of this user on this machine.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::Duration;

use lockattr::Locker;
use lockattr::store::SqliteStore;

use crate::address::{file, place, stores};
use crate::args::StoreArguments;
use crate::exit::{Failure, complain};

/// How long a store may take to be opened. A driver may wait for a silent server much longer.
const PATIENCE: Duration = Duration::from_secs(10);

/// The features that add stores, and how the schemes of their URLs begin: up to a `+` or `-`, as in `redis+sentinel:`.
const STORES: [(&str, &[&str]); 7] = [
    ("etcd", &["etcd", "etcds"]),
    ("mongodb", &["mongodb"]),
    ("mysql", &["mysql", "mariadb"]),
    ("postgres", &["postgres", "postgresql"]),
    ("redis", &["redis", "rediss", "unix", "valkey", "valkeys"]),
    ("sqlite", &["sqlite"]),
    ("zookeeper", &["zookeeper", "zookeepers"]),
];

/// The features that this build has.
const BUILT: &[&str] = &[
    #[cfg(feature = "etcd")]
    "etcd",
    #[cfg(feature = "mongodb")]
    "mongodb",
    #[cfg(feature = "mysql")]
    "mysql",
    #[cfg(feature = "postgres")]
    "postgres",
    #[cfg(feature = "redis")]
    "redis",
    "sqlite",
    #[cfg(feature = "zookeeper")]
    "zookeeper",
];

/// Opens the store, and prints its warnings to stderr.
pub(crate) async fn open(store: &StoreArguments) -> Result<Locker, Failure> {
    open_quietly(store).await.inspect(warn)
}

pub(crate) fn warn(locker: &Locker) {
    for warning in locker.warnings() {
        complain(&format!("warning: {}", warning.text));
    }
}

pub(crate) async fn open_quietly(store: &StoreArguments) -> Result<Locker, Failure> {
    let locker = if let Some(url) = &store.url {
        connect(url).await?
    } else {
        // Nobody has named this file, so a failure is no wrong use.
        let store = SqliteStore::open(own_file()?).await;
        Locker::new(store.map_err(|error| Failure::unavailable(error.to_string()))?)
    };
    match &store.prefix {
        Some(prefix) => Ok(locker.prefix(prefix)?),
        None => Ok(locker),
    }
}

/// Opens the store for a command that takes no lock, and makes no file that a URL names: one that is mistyped would look
/// like a store without locks.
pub(crate) async fn open_existing(store: &StoreArguments) -> Result<Locker, Failure> {
    let urls = store.url.as_deref().map(|url| stores(url).1).unwrap_or_default();
    let is_missing = |url: &&str| file(url).is_some_and(|file| matches!(file.try_exists(), Ok(false)));
    if let Some(missing) = urls.into_iter().find(is_missing) {
        return Err(Failure::usage(format!(
            "database file not found: {}; check the path, and the working directory if the path is relative",
            place(missing)
        )));
    }
    open(store).await
}

/// Where the locks are, without secrets: answers name it, since the wrong store looks like one without locks.
pub(crate) fn place_of(store: &StoreArguments) -> Result<String, Failure> {
    store.url.as_deref().map_or_else(|| Ok(own_file()?.display().to_string()), |url| Ok(place(url)))
}

/// Connects to the store at `url`.
pub(crate) async fn connect(url: &str) -> Result<Locker, Failure> {
    check(url)?;
    match tokio::time::timeout(PATIENCE, Box::pin(Locker::connect(url))).await {
        Ok(locker) => Ok(locker?),
        Err(_) => Err(Failure::unavailable(format!(
            "timed out after {}s connecting to the store; check the URL and that the server is reachable",
            PATIENCE.as_secs()
        ))),
    }
}

/// Refuses a URL that this command cannot use. The library's own advice is for programs that depend on it.
pub(crate) fn check(url: &str) -> Result<(), Failure> {
    check_for(url, BUILT)
}

fn check_for(url: &str, built: &[&str]) -> Result<(), Failure> {
    let (scheme, rest) = url.trim().split_once(':').unwrap_or_default();
    let scheme = scheme.to_ascii_lowercase();
    match &*scheme {
        "quorum" => return rest.split_whitespace().try_for_each(|url| check_for(url, built)),
        "memory" => {
            return Err(Failure::usage(
                "`memory:` is a store within one process, and would keep nobody else out",
            ));
        }
        _ => {}
    }
    let family = scheme.split(['+', '-']).next().unwrap_or_default();
    match STORES.iter().find(|(_, schemes)| schemes.contains(&family)) {
        Some((feature, _)) if built.contains(feature) => Ok(()),
        Some((feature, _)) => Err(Failure::usage(format!(
            "this `lockattr` was installed without the store for `{scheme}:`; install with `--features {feature}`"
        ))),
        // The URL is not repeated: a mistyped one may begin with its password.
        None => Err(Failure::usage(
            "the store's URL has to begin with `redis://`, `rediss://`, `postgres://`, `mysql://`, `mongodb://`, \
             `sqlite:` or `quorum:`",
        )),
    }
}

/// Where the locks are if no store is named: a file in a folder that is this user's alone.
pub(crate) fn own_file() -> Result<PathBuf, Failure> {
    // Relative paths are to be ignored (XDG Base Directory Specification).
    let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let home = || std::env::home_dir().filter(|home| home.is_absolute());
    let state = state.or_else(|| Some(home()?.join(".local/state"))).ok_or_else(|| {
        Failure::usage("no home directory for the default lock database; specify a store with `--url`")
    })?;
    let folder = state.join("lockattr");
    let made = DirBuilder::new().recursive(true).mode(0o700).create(&folder);
    made.map_err(|error| {
        Failure::unavailable(format!(
            "failed to create {}: {error}; specify a store with `--url`",
            folder.display()
        ))
    })?;
    Ok(folder.join("locks.db"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_is_for_users_of_the_command() {
        let refused = |url| check_for(url, &["redis", "sqlite"]).map_err(|failure| failure.text);
        for url in [
            "redis://a", "VALKEYS://a", "rediss+sentinel://a/b", "redis-cluster://a", "sqlite:locks.db",
            "quorum:redis://a redis://b redis://c",
        ] {
            assert_eq!(refused(url), Ok(()), "{url}");
        }
        for (url, advice) in [
            ("postgresql://a/b", "install with `--features postgres`"),
            ("quorum:redis://a mariadb://b redis://c", "install with `--features mysql`"),
            ("foo", "begin with `redis://`"),
            ("hunter2:x", "begin with `redis://`"),
            ("", "begin with `redis://`"),
            ("quorum:redis://a memory: redis://c", "within one process"),
        ] {
            let said = refused(url).unwrap_err();
            assert!(said.contains(advice) && !said.contains("hunter2"), "{url}: {said}");
        }
    }
}
