//! Which process this is. After a fork, threads and connections from before it belong to the parent.
//!
//! A lock asks several times, so the answer needs no system call: the C library reports each `fork(2)`.

use std::sync::OnceLock;

/// The process in which this value was made.
#[derive(Clone, Debug)]
pub(crate) struct Process(forkguard::Guard);

impl Process {
    pub(crate) fn this() -> Self {
        Self(forkguard::new())
    }

    /// Whether the caller runs in a fork of that process.
    pub(crate) fn is_forked(&self) -> bool {
        self.0.clone().detected_fork()
    }
}

/// A `T` for each process, for a `static`. A fork begins with a new one: the thread that may have locked its parent's is
/// not there to unlock it.
pub(crate) struct OfProcess<T>(OnceLock<Generation<T>>);

struct Generation<T> {
    process: Process,
    value: T,
    of_fork: OnceLock<Box<Self>>,
}

impl<T: Default> Generation<T> {
    fn new() -> Self {
        Self { process: Process::this(), value: T::default(), of_fork: OnceLock::new() }
    }
}

impl<T: Default> OfProcess<T> {
    pub(crate) const fn new() -> Self {
        Self(OnceLock::new())
    }

    /// That of this process.
    pub(crate) fn get(&self) -> &T {
        let mut own = self.0.get_or_init(Generation::new);
        while own.process.is_forked() {
            own = own.of_fork.get_or_init(|| Box::new(Generation::new()));
        }
        &own.value
    }

    /// Those of the processes that this one descends from by forks, the oldest first.
    pub(crate) fn of_ancestors(&self) -> impl Iterator<Item = &T> {
        let all =
            std::iter::successors(self.0.get(), |generation| generation.of_fork.get().map(|next| &**next));
        all.filter(|generation| generation.process.is_forked()).map(|generation| &generation.value)
    }
}
