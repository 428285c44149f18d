//! The guide to other drivers quotes the statement that pins the lock.

use diesel::sql_types::BigInt;
use diesel_async::{AsyncConnection, AsyncPgConnection, RunQueryDsl, SimpleAsyncConnection};

#[lockattr::distributed_lock(key = "account:{id}", wait = 5, held = held, release = awaited)]
pub async fn close(db: &mut AsyncPgConnection, id: i64) -> anyhow::Result<()> {
    db.transaction(async |tx| {
        diesel::sql_query("delete from account where id = $1").bind::<BigInt, _>(id).execute(tx).await?;
        Ok(tx.batch_execute(&held.pin_statement()?).await?)
    })
    .await
}
