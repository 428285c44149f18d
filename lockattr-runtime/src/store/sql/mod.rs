//! What the stores on SQL servers share: the name of the table, the connections, and records as rows.
//!
//! Each store has its own statements, because the dialects differ where it matters. The statements go out as
//! text in one message, and leave nothing on the connection: no prepared statement, no setting, no open
//! transaction. So a proxy that gives each transaction another connection of the server cannot mix them up.
//! Settings that a dialect needs for a session are made when the connection is opened.
//!
//! Invariant: a user's text appears in a statement only as hexadecimal digits.

mod commits;
mod connections;
mod login;
mod open;
mod rows;
mod table;

pub(super) use self::connections::{Connections, Failed, Server};
pub(super) use self::login::{Login, Settings};
pub(super) use self::rows::{Row, clock_us, hexadecimal, micros};
pub(super) use self::table::Table;
pub(super) use super::order::Urgency;
#[cfg(feature = "postgres")]
pub(super) use super::parameters::ignored;
pub(super) use super::parameters::{
    Driver, Other, Place, check_places, host_is_missing, parameters, read_by, unknown,
};
