//! The database file: validating, creating and opening it, and detecting that it was replaced.
//!
//! Invariant: only SQLite opens the file, because closing any other descriptor for it would drop this process's SQLite
//! locks. Nothing is written until the file is known to be ours or empty.

use std::fs::Metadata;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection};
use sqlx::{ConnectOptions as _, Connection as _, Executor as _};

use super::path::{canonicalize, is_out_of_inodes, may_be_writable, network_file_system_name};
use crate::error::StoreError;
use crate::store::backend::sqlite::error::{self, CANTOPEN, NOTADB, READONLY, SQLITE_ERROR};
use crate::store::backend::sqlite::records::CREATE_TABLE;

/// Identifies a lock database in the `application_id` field of the file's header. It spells "lkat" in ASCII.
const APPLICATION_ID: i64 = 0x6C6B_6174;
const SCHEMA_VERSION: i64 = 1;
/// The smallest page of a SQLite database.
const MIN_PAGE_SIZE: u64 = 512;
const MAX_OPEN_ATTEMPTS: u32 = 5;
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// An open connection, and the file that it opened.
#[derive(Debug)]
pub(crate) struct OpenDatabase {
    pub(crate) sqlite: SqliteConnection,
    file_id: FileId,
    /// The `-wal` and `-shm` files, through which processes see each other's writes.
    wal_files: [(PathBuf, FileId); 2],
    /// Whether each commit is synced to disk before it returns.
    is_durable: bool,
}

impl OpenDatabase {
    /// Sets whether commits are synced to disk. State that outlives its holder, such as a used window, must survive a
    /// power failure. Ordinary leases need no sync, because a power failure ends them anyway.
    pub(crate) async fn set_sync_on_commit(&mut self, durable: bool) -> Result<(), sqlx::Error> {
        if self.is_durable != durable {
            self.sqlite
                .execute(if durable { "pragma synchronous = full" } else { "pragma synchronous = normal" })
                .await?;
            self.is_durable = durable;
        }
        Ok(())
    }

    /// The `-shm` file, which every process that uses the database has open.
    pub(crate) fn shm_path(&self) -> &Path {
        &self.wal_files[1].0
    }
}

/// Identifies a file by its device and inode numbers. Contains `None` on systems that have none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileId(Option<(u64, u64)>);

impl FileId {
    #[cfg(unix)]
    pub(crate) fn of(metadata: &Metadata) -> Self {
        use std::os::unix::fs::MetadataExt as _;
        Self(Some((metadata.dev(), metadata.ino())))
    }

    // Non-Unix systems need no ID, because an open file cannot be deleted or replaced there.
    #[cfg(not(unix))]
    pub(crate) fn of(_: &Metadata) -> Self {
        Self(None)
    }

    /// Falls back to a hash of the resolved path on systems without inodes.
    fn or_path_hash(self, path: &Path) -> Self {
        Self(self.0.or_else(|| Some((0, BuildHasherDefault::<DefaultHasher>::default().hash_one(path)))))
    }

    /// The schema name under which the file is attached. It is unique among open files.
    pub(crate) fn schema_name(self) -> String {
        let (device, inode) = self.0.unwrap_or_default();
        format!("lockattr_{device:x}_{inode:x}")
    }
}

/// Why the file could not be opened.
#[derive(Debug)]
pub(crate) enum OpenError {
    /// The file or its location is unusable.
    Unusable(String),
    /// The file belongs to another program, has another schema version, or lacks the store's table.
    NotLockDatabase(String),
    /// Another process kept the database locked for longer than the busy timeout, or the disk is full.
    Transient(String),
}

impl From<String> for OpenError {
    fn from(reason: String) -> Self {
        Self::Unusable(reason)
    }
}

impl From<OpenError> for StoreError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::NotLockDatabase(reason) => Self::refused(reason).lasting(),
            OpenError::Unusable(reason) | OpenError::Transient(reason) => Self::refused(reason),
        }
    }
}

/// The path of the database file, with methods to validate and open it. It holds no open descriptor.
#[derive(Clone, Debug)]
pub(crate) struct DatabasePath {
    pub(crate) path: PathBuf,
    allow_network: bool,
}

impl DatabasePath {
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

    /// Whether the database, `-wal` and `-shm` paths still lead to the files that `handle` opened.
    pub(crate) fn is_same_file_as(&self, handle: &OpenDatabase) -> bool {
        // Windows does not let anyone delete or replace the open files, and its metadata calls are slow.
        if cfg!(windows) {
            return true;
        }
        let is = |path: &Path, file_id| {
            std::fs::metadata(path).is_ok_and(|metadata| FileId::of(&metadata) == file_id)
        };
        is(&self.path, handle.file_id) && handle.wal_files.iter().all(|(path, file_id)| is(path, *file_id))
    }

    /// Runs `action` on the resolved path. Fails if the file was replaced or deleted in the meantime.
    pub(crate) async fn with_stable_file<T>(
        &self,
        action: impl AsyncFnOnce(&Path, FileId) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let file_id = || std::fs::metadata(&self.path).map(|metadata| FileId::of(&metadata));
        let path = canonicalize(&self.path).map_err(StoreError::refused)?;
        let before = file_id().map_err(StoreError::refused)?;
        let value = action(&path, before.or_path_hash(&path)).await?;
        if file_id().map_err(StoreError::refused)? != before {
            return Err(StoreError::refused("the database file was replaced or deleted during the request"));
        }
        Ok(value)
    }

    /// Checks the file, creates it if it is missing, and opens it.
    pub(crate) async fn validate_and_open_or_create(
        &self,
        busy_timeout: Duration,
    ) -> Result<OpenDatabase, OpenError> {
        for _ in 0..MAX_OPEN_ATTEMPTS {
            let before = self.check_usable_and_get_metadata()?;
            match before.as_ref().map(Metadata::len) {
                None | Some(0) => {}
                // A file shorter than one page is not a database, but SQLite would treat it as an empty one.
                Some(..MIN_PAGE_SIZE) => return Err(self.not_a_database_message().into()),
                Some(_) => self.check_header().await?,
            }

            let options =
                connect_options(&self.path).create_if_missing(before.is_none()).busy_timeout(busy_timeout);
            let mut sqlite =
                options.connect().await.map_err(|error| self.classify_open_error("open", &error))?;
            if let Err(error) = ensure_schema_and_configure_connection(&mut sqlite, busy_timeout).await {
                // Wait for the close, so that no `-wal` file remains next to a rejected database.
                sqlite.close().await.ok();
                return Err(self.classify_open_error("initialize", &error));
            }

            let after = self.check_usable_and_get_metadata()?;
            // The ID of the file that SQLite opened is only certain if it was the same before and after opening.
            if let (Some(before), Some(after)) = (before, after)
                && FileId::of(&before) == FileId::of(&after)
                && let Some(beside) = self.wal_and_shm_files()
            {
                return Ok(OpenDatabase {
                    sqlite,
                    file_id: FileId::of(&after),
                    wal_files: beside,
                    is_durable: false,
                });
            }
        }

        Err(format!("{} was repeatedly replaced or deleted while being opened", self.path.display()).into())
    }

    /// Opens an additional connection to the file, which must exist.
    pub(crate) async fn connect_to_existing_file(
        &self,
        busy_timeout: Duration,
    ) -> Result<SqliteConnection, sqlx::Error> {
        connect_options(&self.path).busy_timeout(busy_timeout).connect().await
    }

    /// The path and ID of the database's `-shm` file, or `None` if the `-shm` or `-wal` file is missing.
    pub(crate) fn shm_file(&self) -> Option<(PathBuf, FileId)> {
        let [_, index] = self.wal_and_shm_files()?;
        Some(index)
    }

    /// The paths and IDs of the `-wal` and `-shm` files, which SQLite never deletes while a connection is open.
    fn wal_and_shm_files(&self) -> Option<[(PathBuf, FileId); 2]> {
        let file = canonicalize(&self.path).ok()?.into_os_string();
        let at = |suffix: &str| {
            let mut path = file.clone();
            path.push(suffix);
            let file_id = FileId::of(&std::fs::metadata(&path).ok()?);
            Some((PathBuf::from(path), file_id))
        };
        Some([at("-wal")?, at("-shm")?])
    }

    /// Returns the file's metadata, or `None` if it is missing. Fails if the path is unusable for a database.
    fn check_usable_and_get_metadata(&self) -> Result<Option<Metadata>, String> {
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

        // The `-wal` file is created next to the target of a symbolic link, not next to the link.
        let real = canonicalize(&self.path).unwrap_or_else(|_| self.path.clone());
        let directory = real.parent().unwrap_or(&real);
        if !directory.is_dir() {
            return Err(format!("{} is not a directory; create it first", directory.display()));
        }

        // Check the `-wal` and `-shm` files too: they may belong to another user who has the database open.
        let beside = ["-wal", "-shm"].map(|suffix| {
            let mut path = real.clone().into_os_string();
            path.push(suffix);
            PathBuf::from(path)
        });
        let paths = found.iter().map(|_| &*real).chain([directory]).chain(beside.iter().map(|path| &**path));
        if let Some(unwritable) = paths.into_iter().find(|path| !may_be_writable(path)) {
            return Err(format!(
                "cannot use {path}: {} is not writable; check its permissions",
                unwritable.display()
            ));
        }

        match network_file_system_name(directory) {
            Some(kind) if !self.allow_network => Err(format!(
                "{path} is on a network file system ({kind}), where two callers could hold the same lock; use a local \
                 file or a server-based store, or set `allow_network_file_system` to accept the risk"
            )),
            _ => Ok(found),
        }
    }

    /// Checks the application ID and schema version in the file's header, without locking, writing or creating any
    /// file.
    async fn check_header(&self) -> Result<(), OpenError> {
        let mut result = self.read_header().await;
        for _ in 1..MAX_OPEN_ATTEMPTS {
            if result.as_ref().is_ok_and(|(application, _)| *application == APPLICATION_ID) {
                break;
            }
            // Another process may be creating the database right now, and not have written the header yet.
            tokio::time::sleep(RETRY_BACKOFF).await;
            result = self.read_header().await;
        }
        let path = self.path.display();
        match result {
            Ok((APPLICATION_ID, SCHEMA_VERSION)) => Ok(()),
            Ok((APPLICATION_ID, version)) => Err(OpenError::NotLockDatabase(format!(
                "{path} has schema version {version}, but this lockattr supports only {SCHEMA_VERSION}; use the lockattr \
                 version that created it, or a new file"
            ))),
            Ok(_) => Err(OpenError::NotLockDatabase(format!(
                "{path} belongs to another application; use a dedicated file for locks, such as {path}.locks"
            ))),
            Err(error) => Err(self.classify_open_error("read", &error)),
        }
    }

    /// Returns the application ID and the schema version.
    async fn read_header(&self) -> Result<(i64, i64), sqlx::Error> {
        let mut sqlite = connect_options(&self.path).read_only(true).immutable(true).connect().await?;
        // If a checkpoint was interrupted, the header is newer than the rest of the file, whose pages are in the WAL
        // and are not read here. This pragma makes SQLite tolerate the mismatch; the connection stays read-only.
        sqlite.execute("pragma writable_schema = on").await?;
        let application = query_i64(&mut sqlite, "pragma application_id").await?;
        let version = query_i64(&mut sqlite, "pragma user_version").await?;
        Ok((application, version))
    }

    fn not_a_database_message(&self) -> String {
        format!("{} is not a SQLite database; use a dedicated file for locks", self.path.display())
    }

    fn classify_open_error(&self, action: &str, error: &sqlx::Error) -> OpenError {
        let path = self.path.display();
        if error::is_busy(error) {
            return OpenError::Transient(format!(
                "timed out waiting for another process to unlock {path}; retry, or increase `busy_timeout`"
            ));
        }
        if error::is_disk_full(error)
            || error::primary_code(error) == Some(CANTOPEN) && is_out_of_inodes(&self.path)
        {
            return OpenError::Transient(format!(
                "cannot write {path} because its disk is full; free some space or inodes"
            ));
        }

        OpenError::Unusable(match error::primary_code(error) {
            Some(READONLY) => {
                format!(
                    "{path} is read-only ({error}); make the file, its `-wal` and `-shm` files, its directory and its \
                     file system writable"
                )
            }
            Some(CANTOPEN) => {
                format!("failed to open {path} ({error}); check the file and directory permissions")
            }
            Some(NOTADB) => return OpenError::NotLockDatabase(self.not_a_database_message()),
            Some(SQLITE_ERROR) => {
                return OpenError::NotLockDatabase(format!(
                    "{path} has no valid lock table ({error}); use a new file"
                ));
            }
            _ => format!("failed to {action} {path}: {error}"),
        })
    }
}

fn connect_options(path: &Path) -> SqliteConnectOptions {
    // SQLite resolves links only on Unix. On Windows, each link to the file would get a separate log.
    let resolved = if cfg!(windows) { canonicalize(path).ok() } else { None };
    SqliteConnectOptions::new()
        .filename(resolved.as_deref().unwrap_or(path))
        .thread_name(|_| "lockattr-sqlite".to_owned())
        .disable_statement_logging()
}

pub(crate) async fn query_i64(
    sqlite: &mut SqliteConnection,
    statement: &'static str,
) -> Result<i64, sqlx::Error> {
    sqlx::query_scalar(statement).fetch_one(sqlite).await
}

/// Creates the table in an empty database, and sets up the connection.
async fn ensure_schema_and_configure_connection(
    sqlite: &mut SqliteConnection,
    busy_timeout: Duration,
) -> Result<(), sqlx::Error> {
    sqlite.execute("begin immediate").await?;
    let application = query_i64(sqlite, "pragma application_id").await?;
    let tables = query_i64(sqlite, "select count(*) from sqlite_schema").await?;
    if application != APPLICATION_ID && tables == 0 {
        sqlite.execute(CREATE_TABLE).await?;
        sqlite.execute("pragma application_id = 1818976628").await?;
        sqlite.execute("pragma user_version = 1").await?;
    }
    // Read the table's first page and attempt a write, because `begin immediate` alone succeeds on a read-only file.
    sqlite.execute("delete from lockattr_lock where lock_key = x''").await?;
    sqlite.execute("commit").await?;
    enable_wal(sqlite, busy_timeout).await?;
    // A new connection does not sync its commits. `OpenDatabase::set_sync_on_commit` enables that when it is needed.
    sqlite.execute("pragma synchronous = normal").await?;
    Ok(())
}

/// Enables the write-ahead log. SQLite's busy timeout does not apply to this pragma, so this function retries.
async fn enable_wal(sqlite: &mut SqliteConnection, busy_timeout: Duration) -> Result<(), sqlx::Error> {
    let mut waited = Duration::ZERO;
    loop {
        let result =
            sqlx::query_scalar::<_, String>("pragma journal_mode = wal").fetch_one(&mut *sqlite).await;
        match result {
            Ok(mode) if mode == "wal" => return Ok(()),
            Ok(mode) if waited >= busy_timeout => {
                return Err(sqlx::Error::Protocol(format!(
                    "cannot change the journal mode from `{mode}` to `wal`; use a local file system"
                )));
            }
            Err(error) if waited >= busy_timeout => return Err(error),
            _ => {}
        }
        tokio::time::sleep(RETRY_BACKOFF).await;
        waited += RETRY_BACKOFF;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_application_id_spells_lkat() {
        assert_eq!(APPLICATION_ID, 1_818_976_628);
        assert_eq!(&u32::try_from(APPLICATION_ID).unwrap_or_default().to_be_bytes(), b"lkat");
    }
}
