//! Locks in the application's own transactions: a holder that has lost the lock cannot commit.

mod checks;
mod sqlite;
