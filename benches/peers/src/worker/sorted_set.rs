//! Redis's usual semaphore: a sorted set of holders by their expiry, polled every 0 to 50 ms.

use std::time::Duration;

use lockattr::redis::{self, aio::MultiplexedConnection};
use uuid::Uuid;

use super::Contender;
use crate::Failure;
use crate::job::Job;

const JOIN: &str = "local now = redis.call('TIME')[1] \
    redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, now) \
    return redis.call('ZCARD', KEYS[1]) < tonumber(ARGV[2]) and redis.call('ZADD', KEYS[1], now + ARGV[3], ARGV[1]) or 0";

#[derive(Clone)]
pub(super) struct SortedSet {
    connection: MultiplexedConnection,
    expiry: Duration,
}

impl SortedSet {
    async fn join(&self, key: &str, holders: u32) -> Result<(String, String), Failure> {
        let member = Uuid::new_v4().to_string();
        let mut join = redis::cmd("EVAL");
        join.arg(JOIN).arg(1).arg(key).arg(&member).arg(holders).arg(self.expiry.as_secs());
        while !join.query_async::<bool>(&mut self.connection.clone()).await? {
            tokio::time::sleep(Duration::from_millis(fastrand::u64(0..50))).await;
        }
        Ok((key.to_owned(), member))
    }
}

impl Contender for SortedSet {
    type Held = (String, String);

    async fn connect(url: &str, expiry: Duration) -> Result<Self, Failure> {
        let client = redis::Client::open(url.split('?').next().unwrap_or(url))?;
        Ok(Self { connection: client.get_multiplexed_async_connection().await?, expiry })
    }

    async fn lock(&self, key: &str) -> Result<Self::Held, Failure> {
        self.join(key, 1).await
    }

    async fn share(
        &self,
        job: &Job,
        key: &str,
        _task: u64,
        _limit: Duration,
    ) -> Result<Option<Self::Held>, Failure> {
        self.join(key, job.holders).await.map(Some)
    }

    async fn unlock(&self, (key, member): Self::Held) -> Result<(), Failure> {
        Ok(redis::cmd("ZREM").arg(key).arg(member).exec_async(&mut self.connection.clone()).await?)
    }
}
