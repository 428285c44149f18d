//! The MariaDB baseline.

use sqlx::mysql::{MySql, MySqlConnectOptions, MySqlRow};
use sqlx::{ConnectOptions as _, Executor as _, Row as _};

#[path = "../../../lockattr-runtime/src/store/backend/mysql/queries.rs"]
#[allow(dead_code, unused_imports, reason = "the store uses the rest")]
mod statements;

use super::sql::{SqlBaseline, TableName};

pub(crate) async fn connect(url: &str) -> Result<SqlBaseline<MySql>, sqlx::Error> {
    let options: MySqlConnectOptions = url.split("&lockattr").next().unwrap_or_default().parse()?;
    let mut connection = options.disable_statement_logging().connect().await?;
    connection.execute(statements::SESSION_SETUP).await?;
    let is_granted = |rows: &[MySqlRow]| rows.last().is_some_and(|row| row.get::<i64, _>("granted") > 0);
    Ok(SqlBaseline {
        connection: std::sync::Arc::new(connection.into()),
        acquire: |lease| statements::acquire_sql(&TableName::default('`'), lease),
        release: |lease| statements::release_sql(&TableName::default('`'), lease, false),
        is_granted,
    })
}
