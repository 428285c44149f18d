//! Locks as files in a directory that processes share, perhaps over a network.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use lockattr::store::custom::{Cell, CellStore, Cells, Change};
use lockattr::store::{Audit, Finding, Level, StoreError};
use sha2::{Digest as _, Sha256};

/// The resolution of the file server's timestamps.
const TIMESTAMP_RESOLUTION: Duration = Duration::from_millis(20);

#[derive(Clone, Debug)]
struct Directory(PathBuf);

impl Directory {
    fn open(path: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&path)?;
        Ok(Self(path))
    }

    /// A file contains the key, a newline, and the record's bytes.
    fn file(&self, key: &str) -> PathBuf {
        let hex = |name: String, byte: &u8| name + &format!("{byte:02x}");
        self.0.join(Sha256::digest(key).iter().fold(String::new(), hex) + ".lock")
    }

    fn load(&self, key: &str) -> io::Result<Vec<u8>> {
        match fs::read(self.file(key)) {
            Ok(text) => Ok(text.get(key.len() + 1..).unwrap_or_default().to_vec()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// The file's age by the file server's clock, which is read by writing another file.
    fn age(&self, key: &str) -> io::Result<Duration> {
        let mut clock = File::create(self.0.join("clock"))?;
        clock.write_all(b".")?;
        let now = clock.metadata()?.modified()?;
        let written = fs::metadata(self.file(key))?.modified()?;
        Ok(now.duration_since(written).unwrap_or_default().saturating_sub(TIMESTAMP_RESOLUTION))
    }

    fn cell(&self, key: &str) -> io::Result<Cell<Vec<u8>>> {
        // If another process replaces the file now, the age is that of the newer bytes, and so an underestimate.
        let bytes = self.load(key)?;
        let age = self.age(key).unwrap_or_default();
        Ok(Cell::new(bytes.clone(), bytes).aged(age))
    }

    fn compare_and_swap(&self, key: &str, seen: &[u8], new: &[u8]) -> io::Result<bool> {
        let guard = File::create(self.0.join("guard"))?;
        // The file stays locked until `guard` is dropped.
        guard.lock()?;
        if self.load(key)? != seen {
            return Ok(false);
        }
        if new.is_empty() {
            return fs::remove_file(self.file(key)).map(|()| true);
        }
        let next = self.0.join("next");
        fs::write(&next, [key.as_bytes(), b"\n", new].concat())?;
        fs::rename(next, self.file(key)).map(|()| true)
    }

    fn keys(&self) -> io::Result<Vec<String>> {
        let mut keys = Vec::new();
        for file in fs::read_dir(&self.0)? {
            let path = file?.path();
            if path.extension().is_some_and(|extension| extension == "lock")
                // The read fails if the file has been removed meanwhile.
                && let Ok(text) = fs::read(&path)
                && let Some(end) = text.iter().position(|byte| *byte == b'\n')
            {
                keys.push(String::from_utf8_lossy(&text[..end]).into_owned());
            }
        }
        keys.sort();
        Ok(keys)
    }

    /// Runs `work` on the blocking thread pool.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let directory = self.clone();
        tokio::task::spawn_blocking(move || work(&directory)).await?
    }
}

impl Cells for Directory {
    type Version = Vec<u8>;

    fn name(&self) -> &'static str {
        "directory"
    }

    async fn read(&self, key: &str) -> Result<Cell<Vec<u8>>, StoreError> {
        let key = key.to_owned();
        self.run(move |directory| directory.cell(&key)).await.map_err(StoreError::refused)
    }

    async fn replace(
        &self,
        key: &str,
        seen: &Vec<u8>,
        change: Change<'_>,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let (key, seen, new) = (key.to_owned(), seen.clone(), change.bytes().to_vec());
        let work = move |directory: &Self| Ok(directory.compare_and_swap(&key, &seen, &new)?.then_some(new));
        self.run(work).await.map_err(StoreError::unknown)
    }

    async fn scan(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(String, Cell<Vec<u8>>)>, StoreError> {
        let (prefix, after) = (prefix.to_owned(), after.unwrap_or_default().to_owned());
        let page = move |directory: &Self| {
            let keys = directory.keys()?.into_iter().filter(|key| key.starts_with(&prefix) && *key > after);
            keys.take(limit).map(|key| Ok((key.clone(), directory.cell(&key)?))).collect()
        };
        self.run(page).await.map_err(StoreError::refused)
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        let text =
            "the clock and the locks of files are the file server's: no client may have switched them off";
        Ok(Audit::new(Level::P2, vec![Finding::new(Level::P2, text)]))
    }
}

lockattr::conformance! {
    name: suite,
    open: |storage: String| async move {
        let path = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("directories").join(storage);
        CellStore::new(Directory::open(path).unwrap())
    },
    supports: {
        shared: yes,
        permits: yes,
        atomic_many: "a change concerns one key",
        keep: yes,
        once_per: yes,
        token_blocks: yes,
        token_floor: yes,
        watch: "waiters ask again",
        one_step: yes,
        queue: "waiters ask again",
        any_executor: "tokio has the threads that may block",
        processes: yes,
        fresh_clients: yes,
        waitlist: "it has no waitlist",
        recent_runs: yes,
    }
}
