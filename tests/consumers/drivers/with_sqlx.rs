//! The code of the guide to other drivers.

#[lockattr::distributed_lock(key = "account:{id}", wait = 5, held = held)]
pub async fn close(pool: &sqlx::PgPool, id: i64) -> anyhow::Result<()> {
    let mut tx = pool.begin().await?;
    sqlx::query("delete from account where id = $1").bind(id).execute(&mut *tx).await?;
    sqlx::query(&held.pin_statement()?).persistent(false).execute(&mut *tx).await?;
    Ok(tx.commit().await?)
}
