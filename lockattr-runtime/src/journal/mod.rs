//! Files in which a process lists its leases, so that others on its machine can release them when it dies.
//!
//! A process holds an exclusive `flock` on its journal, `DIR/<uid>-<pid>/<random>`, and the kernel drops that lock when
//! the last process that shares it ends. The process ID only makes a lookup cheap.
//!
//! Invariants:
//! - Only the file lock proves a death. In any doubt a file is not trusted, and its leases expire.
//! - A journal is locked before its first byte is written, so nobody mistakes a new file for a dead one.
//! - The header names the boot and the inode, so a copy, which nobody has locked, proves nothing.
//! - Readers take a shared lock, so they do not make a file look alive to each other.

cfg_select! {
    target_os = "linux" => {
        mod directory;
        mod format;
        #[cfg(feature = "_fuzzing")]
        pub(crate) mod fuzzing;
        mod identity;
        mod live;
        mod scan;
        mod sweep;
        #[cfg(test)]
        mod tests;

        pub(crate) use self::{live::Journal, scan::DeadJournal};
    }
    _ => {
        mod unsupported;

        pub(crate) use self::unsupported::{DeadJournal, Journal};
    }
}
