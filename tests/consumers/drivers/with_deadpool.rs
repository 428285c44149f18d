//! The guide to other drivers quotes the statement that pins the lock.

#[lockattr::distributed_lock(key = "account:{id}", wait = 5, held = held)]
pub async fn close(pool: &deadpool_postgres::Pool, id: i64) -> anyhow::Result<()> {
    let mut client = pool.get().await?;
    let tx = client.transaction().await?;
    tx.execute("delete from account where id = $1", &[&id]).await?;
    tx.batch_execute(&held.pin_statement()?).await?;
    Ok(tx.commit().await?)
}
