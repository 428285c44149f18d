//! The settings of each new connection. They may change while the program runs.

use sqlx::{ConnectOptions as _, Database, Pool};

use super::server::{Options, Server};
use crate::store::support::credentials::Giver;

/// Where the settings come from.
pub(crate) enum Settings<DB: Database> {
    Own(Options<DB>),
    /// The application may give its pool other ones, for a password that rotates.
    Pool(Pool<DB>),
}

pub(crate) struct Login<DB: Database> {
    pub(crate) settings: Settings<DB>,
    pub(crate) giver: Option<Giver>,
}

impl<DB: Server> Login<DB> {
    /// The settings for a connection that is made now. An error says why there are none.
    pub(crate) async fn options(&self) -> Result<Options<DB>, String> {
        let options = self.without_giver();
        let Some(giver) = &self.giver else { return Ok(options) };
        let credentials = giver.ask().await?;
        let (user, password) = credentials.parts();
        Ok(DB::log_in(options, user, password))
    }

    pub(super) fn without_giver(&self) -> Options<DB> {
        let options = match &self.settings {
            Settings::Own(options) => options.clone(),
            Settings::Pool(pool) => (*pool.connect_options()).clone(),
        };
        // The driver would log the statements, and they contain owners.
        DB::adapt(options).disable_statement_logging()
    }

    /// Never drops the pool, for a process that was forked and does not own it.
    pub(super) fn forget(&self) {
        if let Settings::Pool(pool) = &self.settings {
            std::mem::forget(pool.clone());
        }
    }
}
