//! Makes writes durable on a session whose `synchronous_commit` is `off`, where a crash loses acknowledged commits.
//!
//! The server reads the setting when it commits, so a statement at the end of the message raises it to `local`, for that
//! transaction alone. Other values stay: `on` would lower `remote_apply`, and wait for standbys that the user's own
//! commits do not wait for.

use sqlx::Row as _;
use sqlx::postgres::{PgRow, Postgres};

use crate::store::backend::postgres::{PostgresState, error};
use crate::store::support::sql::{QueryError, SqlStore};

/// It returns no row, because a write's rows show that it has succeeded.
const RAISE_IF_OFF: &str = "; select where case when current_setting('synchronous_commit') = 'off' \
                            then set_config('synchronous_commit', 'local', true) is null end";

impl PostgresState {
    /// The end of a message whose writes must survive a crash.
    pub(super) fn durable_commit_sql(&self) -> &'static str {
        match self.commits_asynchronously.get() {
            None => RAISE_IF_OFF,
            Some(true) => "; set local synchronous_commit = local",
            Some(false) => "",
        }
    }
}

impl SqlStore<Postgres> {
    pub(super) async fn write_durably(&self, statements: String) -> Result<Vec<PgRow>, QueryError> {
        let send = || self.query(format!("{statements}{}", self.state.durable_commit_sql()));
        let result = send().await;
        let denied = result.as_ref().err().and_then(error::rejection_message).unwrap_or_default();
        if !denied.contains("current_setting") && !denied.contains("set_config") {
            return result;
        }
        // Every role may run `show` and `set`.
        let rows = self.query("set local lock_timeout = 2000; show synchronous_commit".to_owned()).await?;
        let is_off = rows.iter().any(|row| row.try_get(0).is_ok_and(|value: &str| value == "off"));
        self.state.commits_asynchronously.get_or_init(|| is_off);
        send().await
    }
}
