//! The guide to other drivers quotes the statement that pins the lock.

use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, Statement, TransactionTrait};

#[lockattr::distributed_lock(key = "account:{id}", wait = 5, held = held)]
pub async fn close(db: &DatabaseConnection, id: i64) -> anyhow::Result<()> {
    let tx = db.begin().await?;
    let delete = "delete from account where id = $1";
    tx.execute(Statement::from_sql_and_values(DbBackend::Postgres, delete, [id.into()])).await?;
    tx.execute_unprepared(&held.pin_statement()?).await?;
    Ok(tx.commit().await?)
}
