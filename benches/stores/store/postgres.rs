//! PostgreSQL by hand.

use sqlx::postgres::{PgConnectOptions, PgRow, Postgres};
use sqlx::{ConnectOptions as _, Row as _};

#[path = "../../../lockattr-runtime/src/store/backend/postgres/queries.rs"]
#[allow(dead_code, unused_imports, reason = "the store uses the rest")]
mod statements;

use super::sql::{Sql, Table};

pub(crate) async fn connect(url: &str) -> Result<Sql<Postgres>, sqlx::Error> {
    let options: PgConnectOptions = url.split("&lockattr").next().unwrap_or_default().parse()?;
    let connection = options.disable_statement_logging().connect().await?;
    let is_granted = |rows: &[PgRow]| rows[0].get::<Option<i64>, _>("granted").is_some();
    Ok(Sql {
        connection: std::sync::Arc::new(connection.into()),
        acquire: |lease| statements::take(&Table::default('"'), lease),
        release: |lease| statements::give_back(&Table::default('"'), lease, false),
        is_granted,
    })
}
