//! Fork detection. After a fork, earlier threads and connections belong to the parent.
//!
//! Every acquisition checks for a fork several times, so the check avoids system calls: it relies on a handler that the
//! C library runs at each `fork(2)`.

use std::sync::OnceLock;

/// Remembers the process in which it was created.
#[derive(Clone, Debug)]
pub(crate) struct ForkGuard(forkguard::Guard);

impl ForkGuard {
    pub(crate) fn new() -> Self {
        Self(forkguard::new())
    }

    /// Whether the current process is a fork of the one that created this value.
    pub(crate) fn is_forked(&self) -> bool {
        self.0.clone().detected_fork()
    }
}

/// A per-process `T`, for use in a `static`. A forked child gets a new one, because the parent's may be locked by a
/// thread that does not exist in the child.
pub(crate) struct ProcessLocal<T>(OnceLock<PerProcessValue<T>>);

struct PerProcessValue<T> {
    fork_guard: ForkGuard,
    value: T,
    child: OnceLock<Box<Self>>,
}

impl<T: Default> PerProcessValue<T> {
    fn new() -> Self {
        Self { fork_guard: ForkGuard::new(), value: T::default(), child: OnceLock::new() }
    }
}

impl<T: Default> ProcessLocal<T> {
    pub(crate) const fn new() -> Self {
        Self(OnceLock::new())
    }

    /// Returns the current process's value.
    pub(crate) fn get(&self) -> &T {
        let mut generation = self.0.get_or_init(PerProcessValue::new);
        while generation.fork_guard.is_forked() {
            generation = generation.child.get_or_init(|| Box::new(PerProcessValue::new()));
        }
        &generation.value
    }

    /// Returns the values of the processes from which this one was forked, oldest first.
    pub(crate) fn ancestor_values(&self) -> impl Iterator<Item = &T> {
        let all =
            std::iter::successors(self.0.get(), |generation| generation.child.get().map(|next| &**next));
        all.filter(|generation| generation.fork_guard.is_forked()).map(|generation| &generation.value)
    }
}
