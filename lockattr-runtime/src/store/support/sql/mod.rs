//! The store behind `PostgresStore` and `MySqlStore`.
//!
//! Each dialect has its own statements, because they differ in important details. They are sent as text in one message,
//! and leave no state on the connection: no prepared statement, setting or open transaction. So they work behind a
//! transaction-mode pooler. Session settings that a dialect needs are applied when the connection is opened.
//!
//! Invariant: a user's text appears in a statement only as hexadecimal digits.

mod commits;
mod dialect;
mod login;
mod options;
mod pool;
mod rows;
mod server;
mod store;
mod table;
mod tls;
pub(crate) mod url;

pub(crate) use self::dialect::{Dialect, Reply, Version};
pub(crate) use self::login::{Settings, Target};
pub(crate) use self::options::SqlOptions;
pub(crate) use self::pool::Pool;
pub(crate) use self::rows::{Row, clock_us, hexadecimal, micros};
pub(crate) use self::server::{Failed, Server};
pub(crate) use self::store::SqlStore;
pub(crate) use self::table::Table;
pub(crate) use self::tls::{Mode, Resolved, channel_binding_note};
pub(crate) use super::url::ignored;
pub(crate) use super::url::{Place, check_places};
