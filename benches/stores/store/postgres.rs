//! The PostgreSQL baseline.

use sqlx::ConnectOptions as _;
use sqlx::postgres::{PgConnectOptions, PgRow, Postgres};

#[path = "../../../lockattr-runtime/src/store/backend/postgres/queries.rs"]
#[allow(dead_code, unused_imports, reason = "the store uses the rest")]
mod statements;

use super::sql::{SqlBaseline, TableName};

pub(crate) async fn connect(url: &str) -> Result<SqlBaseline<Postgres>, sqlx::Error> {
    let options: PgConnectOptions = url.split("&lockattr").next().unwrap_or_default().parse()?;
    let connection = options.disable_statement_logging().connect().await?;
    let is_granted = |rows: &[PgRow]| !rows.is_empty();
    Ok(SqlBaseline {
        connection: std::sync::Arc::new(connection.into()),
        acquire: |lease| statements::acquire_sql(&TableName::default('"'), lease, false),
        release: |lease| statements::release_sql(&TableName::default('"'), lease, false, false),
        is_granted,
    })
}
