use std::future::Future;

use sqlx::{PgPool, query_scalar};

pub async fn with_old_lock<T>(pool: &PgPool, work: impl Future<Output = T>) -> sqlx::Result<Option<T>> {
    let mut transaction = pool.begin().await?;
    let lock = query_scalar("select pg_try_advisory_xact_lock(42)");
    let output = if lock.fetch_one(&mut *transaction).await? { Some(work.await) } else { None };
    transaction.commit().await?;
    Ok(output)
}
