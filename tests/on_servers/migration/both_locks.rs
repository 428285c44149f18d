use super::{Locker, postgres::with_old_lock, with_new_lock};

pub async fn with_both_locks(
    pool: sqlx::PgPool,
    locker: Locker,
    work: impl Future<Output = ()> + Send + 'static,
) -> anyhow::Result<Option<()>> {
    let task = tokio::spawn(async move { with_old_lock(&pool, with_new_lock(&locker, work)).await });
    Ok(task.await??.transpose()?)
}
