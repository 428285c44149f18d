//! The store behind `PostgresStore` and `MySqlStore`.
//!
//! Each dialect has its own statements, because they differ where it matters. The statements go out as
//! text in one message, and leave nothing on the connection: no prepared statement, no setting, no open
//! transaction. So a proxy that gives each transaction another connection of the server cannot mix them up.
//! Settings that a dialect needs for a session are made when the connection is opened.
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
