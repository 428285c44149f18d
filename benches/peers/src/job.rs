//! The protocol between this program and its workers, which are written in Rust, Python and JavaScript.
//!
//! A worker is started with a library's name, the server's URL and the locks' expiry in milliseconds. It connects,
//! tries the lock, and writes `ready` and the library's version. Then it reads a [`Job`], a line of JSON, and does
//! it. It ends when the job is done or its time is over, even if a task still holds or waits for a lock. By then the
//! job's file contains its [`Section`]s, each as six integers of 64 bits.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// The number of holders of a read lock.
pub const READERS: u32 = u32::MAX;

/// One worker's part in a round. Instants are those of [`now`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Job {
    /// The key to lock.
    pub key: String,
    /// How many tasks may hold the key at once. Above one, it needs `wait`. Rust workers only.
    pub holders: u32,
    /// The worker's number in its round.
    pub process: usize,
    /// Whether each task has a separate key, which begins with `key`.
    pub own_keys: bool,
    /// Whether each section appends its number to the task's key, so that the store has never seen it.
    pub new_keys: bool,
    /// Whether each section also locks a second key. It needs `wait`. Rust workers only.
    pub two_keys: bool,
    /// The number of tasks, which run at the same time.
    pub tasks: u64,
    /// How many sections each task does; 0 means as many as it can.
    pub times: u64,
    /// When the tasks begin.
    pub from: u64,
    /// When the worker ends.
    pub until: u64,
    /// How long a section takes, in microseconds.
    pub section: u64,
    /// Whether a section takes a random time, of which `section` is the mean. Rust workers only.
    pub random_sections: bool,
    /// The minimum and maximum pause after each section.
    pub away: [u64; 2],
    /// How much later each task starts than the one before, in microseconds. Rust workers only.
    pub stagger: u64,
    /// The wait limit. With one, a failed acquisition is recorded instead of ending the worker. Rust workers only.
    pub wait: Option<Duration>,
    /// If not 0, the tasks acquire this many locks in total, and hold them all for one section. Rust workers only.
    pub locks: u64,
    /// The file for the worker's sections. With `locks`, peak memory in KiB goes to a `.memory` file next to it.
    pub history: PathBuf,
}

/// One attempt of a task to acquire, hold and release the lock. An instant that was never reached is 0.
#[derive(Clone, Copy, Debug, Default)]
pub struct Section {
    /// The task's number in its worker.
    pub task: u64,
    /// When the task began to wait.
    pub asked: u64,
    /// When the task got the lock.
    pub entered: u64,
    /// When the task began to release the lock.
    pub left: u64,
    /// When the release was done, or the acquisition gave up.
    pub released: u64,
    /// Whether the library reported a lost lock or a store failure: 0 or 1.
    pub told: u64,
}

impl Section {
    const SIZE: usize = 6 * size_of::<u64>();

    /// Reads the sections of a worker; none if the worker was killed.
    ///
    /// # Errors
    ///
    /// When the file cannot be read.
    pub fn read(history: &Path) -> io::Result<Vec<Self>> {
        let bytes = match fs::read(history) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let section = |bytes: &[u8]| {
            let mut numbers = bytes.as_chunks().0.iter().map(|number| u64::from_le_bytes(*number));
            let mut next = || numbers.next().unwrap_or_default();
            Self {
                task: next(),
                asked: next(),
                entered: next(),
                left: next(),
                released: next(),
                told: next(),
            }
        };
        Ok(bytes.as_chunks::<{ Self::SIZE }>().0.iter().map(|bytes| section(bytes)).collect())
    }

    /// Writes a file for [`Section::read`].
    ///
    /// # Errors
    ///
    /// When the file cannot be written.
    pub fn write(sections: impl IntoIterator<Item = Self>, history: &Path) -> io::Result<()> {
        let mut file = io::BufWriter::new(fs::File::create(history)?);
        for Self { task, asked, entered, left, released, told } in sections {
            for number in [task, asked, entered, left, released, told] {
                file.write_all(&number.to_le_bytes())?;
            }
        }
        file.flush()
    }
}

/// Nanoseconds on a clock that all processes of a machine share.
#[must_use]
pub fn now() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    u64::try_from(time.tv_sec * 1_000_000_000 + time.tv_nsec).unwrap_or_default()
}
