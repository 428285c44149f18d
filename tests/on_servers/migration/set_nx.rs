use std::future::Future;

use redis::{Client, RedisResult, cmd};

const RELEASE: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('DEL', KEYS[1]) end";

pub async fn with_old_lock<T>(client: &Client, work: impl Future<Output = T>) -> RedisResult<Option<T>> {
    let mut redis = client.get_multiplexed_async_connection().await?;
    let owner = lockattr::uuid::Uuid::new_v4().to_string();
    let set = ("report", &owner, "NX", "EX", 30);
    if !cmd("SET").arg(set).query_async::<bool>(&mut redis).await? {
        return Ok(None);
    }
    let output = work.await;
    cmd("EVAL").arg((RELEASE, 1, "report", &owner)).exec_async(&mut redis).await?;
    Ok(Some(output))
}
