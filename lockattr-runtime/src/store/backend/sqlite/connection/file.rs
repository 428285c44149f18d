//! The database file: which files may be opened, how one is created, and whether its path still leads to it.
//!
//! Invariant: only SQLite opens the file. If this process closed any other descriptor of it, SQLite's locks
//! would be gone. And nothing is written before the file is known to be ours or empty.

use std::fs::Metadata;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection};
use sqlx::{ConnectOptions as _, Connection as _, Executor as _};

use super::path::{is_writable, network, resolve};
use crate::error::StoreError;
use crate::store::backend::sqlite::error::{self, CANTOPEN, ERROR, NOTADB, READONLY};
use crate::store::backend::sqlite::records::TABLE;

/// "lkat", in the file's header.
const APPLICATION: i64 = 0x6C6B_6174;
const VERSION: i64 = 1;
/// The smallest page of a SQLite database.
const SMALLEST: u64 = 512;
const TRIES: u32 = 5;
const PAUSE: Duration = Duration::from_millis(50);

/// An open connection, and the file that it opened.
#[derive(Debug)]
pub(crate) struct Handle {
    pub(crate) sqlite: SqliteConnection,
    identity: Identity,
    /// Its log and the log's index, through which processes see each other's writes.
    beside: [(PathBuf, Identity); 2],
    /// Whether each commit reaches the disk before it is answered.
    syncs: bool,
}

impl Handle {
    /// What outlives its holder, such as a used window, must outlive a power failure too. That ends all else, so other commits
    /// need not reach the disk.
    pub(crate) async fn set_syncs(&mut self, syncs: bool) -> Result<(), sqlx::Error> {
        if self.syncs != syncs {
            self.sqlite
                .execute(if syncs { "pragma synchronous = full" } else { "pragma synchronous = normal" })
                .await?;
            self.syncs = syncs;
        }
        Ok(())
    }

    /// The index of the log. Every process that uses the database has it open.
    pub(crate) fn index(&self) -> &Path {
        &self.beside[1].0
    }
}

/// Device and inode, on systems that have them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity(Option<(u64, u64)>);

impl Identity {
    #[cfg(unix)]
    pub(crate) fn of(metadata: &Metadata) -> Self {
        use std::os::unix::fs::MetadataExt as _;
        Self(Some((metadata.dev(), metadata.ino())))
    }

    // On these systems an open file cannot be deleted or replaced.
    #[cfg(not(unix))]
    pub(crate) fn of(_: &Metadata) -> Self {
        Self(None)
    }

    /// Distinguishes files by their resolved path where there are no inodes.
    fn or_path(self, path: &Path) -> Self {
        Self(self.0.or_else(|| Some((0, BuildHasherDefault::<DefaultHasher>::default().hash_one(path)))))
    }

    /// The name under which the file is attached. No other open file has this name.
    pub(crate) fn name(self) -> String {
        let (device, inode) = self.0.unwrap_or_default();
        format!("lockattr_{device:x}_{inode:x}")
    }
}

/// Why the file is not opened.
#[derive(Debug)]
pub(crate) enum Closed {
    /// It, or its place, cannot be used.
    Unfit(String),
    /// It belongs to another program, or lacks the store's table.
    Foreign(String),
    /// Another process has it locked.
    Locked(String),
}

impl From<String> for Closed {
    fn from(reason: String) -> Self {
        Self::Unfit(reason)
    }
}

impl From<Closed> for StoreError {
    fn from(closed: Closed) -> Self {
        match closed {
            Closed::Foreign(reason) => Self::refused(reason).lasting(),
            Closed::Unfit(reason) | Closed::Locked(reason) => Self::refused(reason),
        }
    }
}

/// The path of the database.
#[derive(Clone, Debug)]
pub(crate) struct File {
    pub(crate) path: PathBuf,
    allow_network: bool,
}

impl File {
    /// Makes the path absolute, so that it stays valid when the process changes its directory.
    pub(crate) fn new(path: &Path, allow_network: bool) -> Result<Self, String> {
        let text = path
            .to_str()
            .ok_or_else(|| format!("{} is not valid UTF-8; use a UTF-8 path", path.display()))?;
        if text.is_empty() || text.contains('\0') {
            return Err(format!("`{}` is not a valid file path", text.escape_debug()));
        }
        if text.starts_with(":memory:") {
            return Err(
                "an in-memory SQLite database is not shared between processes; use a file or `memory:`"
                    .to_owned(),
            );
        }
        let path =
            std::path::absolute(path).map_err(|error| format!("failed to resolve `{text}`: {error}"))?;
        Ok(Self { path, allow_network })
    }

    /// Whether the path still leads to the file of `connection`, and its log is still beside it.
    pub(crate) fn is_at_its_path(&self, handle: &Handle) -> bool {
        // Windows does not let anyone delete or replace the open files, and its metadata calls are slow.
        if cfg!(windows) {
            return true;
        }
        let is = |path: &Path, identity| {
            std::fs::metadata(path).is_ok_and(|metadata| Identity::of(&metadata) == identity)
        };
        is(&self.path, handle.identity) && handle.beside.iter().all(|(path, identity)| is(path, *identity))
    }

    /// Runs `look` on the path, with its links followed. Fails if the path leads to another file afterwards.
    pub(crate) async fn steady<T>(
        &self,
        look: impl AsyncFnOnce(&Path, Identity) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let identity = || std::fs::metadata(&self.path).map(|metadata| Identity::of(&metadata));
        let path = resolve(&self.path).map_err(StoreError::refused)?;
        let before = identity().map_err(StoreError::refused)?;
        let seen = look(&path, before.or_path(&path)).await?;
        if identity().map_err(StoreError::refused)? != before {
            return Err(StoreError::refused("the database file was replaced or deleted during the request"));
        }
        Ok(seen)
    }

    /// Checks the file, creates it if it is missing, and opens it.
    pub(crate) async fn open(&self, patience: Duration) -> Result<Handle, Closed> {
        for _ in 0..TRIES {
            let before = self.look()?;
            match before.as_ref().map(Metadata::len) {
                None | Some(0) => {}
                // SQLite would take it for an empty database.
                Some(..SMALLEST) => return Err(self.no_database().into()),
                Some(_) => self.check_ours().await?,
            }
            let options = options(&self.path).create_if_missing(before.is_none()).busy_timeout(patience);
            let mut sqlite = options.connect().await.map_err(|error| self.explain("open", &error))?;
            if let Err(error) = prepare(&mut sqlite, patience).await {
                // Waits for the end, so that no log stays beside a file that is refused.
                sqlite.close().await.ok();
                return Err(self.explain("initialize", &error));
            }
            let after = self.look()?;
            // Only if the same file was there before and after is it certainly the one that was opened.
            if let (Some(before), Some(after)) = (before, after)
                && Identity::of(&before) == Identity::of(&after)
                && let Some(beside) = self.beside()
            {
                return Ok(Handle { sqlite, identity: Identity::of(&after), beside, syncs: false });
            }
        }
        Err(format!("{} was repeatedly replaced or deleted while being opened", self.path.display()).into())
    }

    /// One more connection to the file, which must exist.
    pub(crate) async fn connect(&self, patience: Duration) -> Result<SqliteConnection, sqlx::Error> {
        options(&self.path).busy_timeout(patience).connect().await
    }

    /// The index of the current log.
    pub(crate) fn index(&self) -> Option<(PathBuf, Identity)> {
        let [_, index] = self.beside()?;
        Some(index)
    }

    /// The log and its index. SQLite never deletes them while a connection is open.
    fn beside(&self) -> Option<[(PathBuf, Identity); 2]> {
        let file = resolve(&self.path).ok()?.into_os_string();
        let at = |end: &str| {
            let mut path = file.clone();
            path.push(end);
            let identity = Identity::of(&std::fs::metadata(&path).ok()?);
            Some((PathBuf::from(path), identity))
        };
        Some([at("-wal")?, at("-shm")?])
    }

    /// The file at the path, if there is one. Fails if it cannot be a database.
    fn look(&self) -> Result<Option<Metadata>, String> {
        let path = self.path.display();
        let found = match std::fs::metadata(&self.path) {
            Ok(metadata) if metadata.is_dir() => {
                return Err(format!("{path} is a directory; add a file name, such as `locks.db`"));
            }
            Ok(metadata) if !metadata.is_file() => return Err(format!("{path} is not a regular file")),
            Ok(metadata) => Some(metadata),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(format!("failed to access {path}: {error}")),
        };
        // The log lies beside the file itself, even if the path is a link.
        let real = resolve(&self.path).unwrap_or_else(|_| self.path.clone());
        let directory = real.parent().unwrap_or(&real);
        if !directory.is_dir() {
            return Err(format!("{} is not a directory; create it first", directory.display()));
        }
        // Another user may have made the log while that user has the file open.
        let beside = ["-wal", "-shm"].map(|end| {
            let mut path = real.clone().into_os_string();
            path.push(end);
            PathBuf::from(path)
        });
        let places = found.iter().map(|_| &*real).chain([directory]).chain(beside.iter().map(|path| &**path));
        if let Some(place) = places.into_iter().find(|place| !is_writable(place)) {
            return Err(format!(
                "cannot use {path}: {} is not writable; check its permissions",
                place.display()
            ));
        }
        match network(directory) {
            Some(kind) if !self.allow_network => Err(format!(
                "{path} is on a network file system ({kind}), where two callers could hold the same lock; use a local \
                 file or a server-based store, or set `allow_network_file_system` to accept the risk"
            )),
            _ => Ok(found),
        }
    }

    /// Reads the file's header. Takes no locks, changes no byte, and creates no file beside it.
    async fn check_ours(&self) -> Result<(), Closed> {
        let mut answer = self.header().await;
        for _ in 1..TRIES {
            if answer.as_ref().is_ok_and(|(application, _)| *application == APPLICATION) {
                break;
            }
            // Another process may be creating it at this moment.
            tokio::time::sleep(PAUSE).await;
            answer = self.header().await;
        }
        let path = self.path.display();
        match answer {
            Ok((APPLICATION, VERSION)) => Ok(()),
            Ok((APPLICATION, version)) => Err(Closed::Foreign(format!(
                "{path} has schema version {version}, but this lockattr supports only {VERSION}; use the lockattr \
                 version that created it, or a new file"
            ))),
            Ok(_) => Err(Closed::Foreign(format!(
                "{path} belongs to another application; use a dedicated file for locks, such as {path}.locks"
            ))),
            Err(error) => Err(self.explain("read", &error)),
        }
    }

    async fn header(&self) -> Result<(i64, i64), sqlx::Error> {
        let mut sqlite = options(&self.path).read_only(true).immutable(true).connect().await?;
        // If a checkpoint was killed, the header is ahead of the rest of the file. That rest is in the log,
        // which is not read here. This makes SQLite accept the difference; nothing can be written.
        sqlite.execute("pragma writable_schema = on").await?;
        let application = pragma(&mut sqlite, "pragma application_id").await?;
        let version = pragma(&mut sqlite, "pragma user_version").await?;
        Ok((application, version))
    }

    fn no_database(&self) -> String {
        format!("{} is not a SQLite database; use a dedicated file for locks", self.path.display())
    }

    fn explain(&self, action: &str, error: &sqlx::Error) -> Closed {
        let path = self.path.display();
        if error::is_busy(error) {
            return Closed::Locked(format!(
                "timed out waiting for another process to unlock {path}; retry, or increase `busy_timeout`"
            ));
        }
        Closed::Unfit(match error::code(error) {
            Some(READONLY) => {
                format!(
                    "{path} is read-only ({error}); make the file, its `-wal` and `-shm` files, its directory and its \
                     file system writable"
                )
            }
            Some(CANTOPEN) => {
                format!("failed to open {path} ({error}); check the file and directory permissions")
            }
            Some(NOTADB) => return Closed::Foreign(self.no_database()),
            Some(ERROR) => {
                return Closed::Foreign(format!("{path} has no valid lock table ({error}); use a new file"));
            }
            _ => format!("failed to {action} {path}: {error}"),
        })
    }
}

fn options(path: &Path) -> SqliteConnectOptions {
    // SQLite resolves links only on Unix. On Windows, each link to the file would get a separate log.
    let resolved = if cfg!(windows) { resolve(path).ok() } else { None };
    SqliteConnectOptions::new()
        .filename(resolved.as_deref().unwrap_or(path))
        .thread_name(|_| "lockattr-sqlite".to_owned())
        .disable_statement_logging()
}

pub(crate) async fn pragma(
    sqlite: &mut SqliteConnection,
    statement: &'static str,
) -> Result<i64, sqlx::Error> {
    sqlx::query_scalar(statement).fetch_one(sqlite).await
}

/// Creates the table in an empty database, and sets up the connection.
async fn prepare(sqlite: &mut SqliteConnection, patience: Duration) -> Result<(), sqlx::Error> {
    sqlite.execute("begin immediate").await?;
    let application = pragma(sqlite, "pragma application_id").await?;
    let tables = pragma(sqlite, "select count(*) from sqlite_schema").await?;
    if application != APPLICATION && tables == 0 {
        sqlite.execute(TABLE).await?;
        sqlite.execute("pragma application_id = 1818976628").await?;
        sqlite.execute("pragma user_version = 1").await?;
    }
    // Reads the table's first page and asks for a write: `begin immediate` alone does not fail on a read-only
    // file.
    sqlite.execute("delete from lockattr_lock where lock_key = x''").await?;
    sqlite.execute("commit").await?;
    write_ahead(sqlite, patience).await?;
    // See `set_syncs`.
    sqlite.execute("pragma synchronous = normal").await?;
    Ok(())
}

/// Turns on the write-ahead log. SQLite does not wait for other connections here, so this function does.
async fn write_ahead(sqlite: &mut SqliteConnection, patience: Duration) -> Result<(), sqlx::Error> {
    let mut waited = Duration::ZERO;
    loop {
        let answer =
            sqlx::query_scalar::<_, String>("pragma journal_mode = wal").fetch_one(&mut *sqlite).await;
        match answer {
            Ok(mode) if mode == "wal" => return Ok(()),
            Ok(mode) if waited >= patience => {
                return Err(sqlx::Error::Protocol(format!(
                    "cannot change the journal mode from `{mode}` to `wal`; use a local file system"
                )));
            }
            Err(error) if waited >= patience => return Err(error),
            _ => {}
        }
        tokio::time::sleep(PAUSE).await;
        waited += PAUSE;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_says_whose_it_is() {
        assert_eq!(APPLICATION, 1_818_976_628);
        assert_eq!(&u32::try_from(APPLICATION).unwrap_or_default().to_be_bytes(), b"lkat");
    }
}
