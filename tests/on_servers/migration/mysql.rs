use std::future::Future;

use sqlx::{MySqlPool, query, query_scalar};

pub async fn with_old_lock<T>(pool: &MySqlPool, work: impl Future<Output = T>) -> sqlx::Result<Option<T>> {
    let mut connection = pool.acquire().await?;
    // A cancelled call must not return a locked session to the pool.
    connection.close_on_drop();
    let lock = query_scalar("select get_lock('report', 0)");
    let output = if lock.fetch_one(&mut *connection).await? { Some(work.await) } else { None };
    query("do release_lock('report')").execute(&mut *connection).await?;
    Ok(output)
}
