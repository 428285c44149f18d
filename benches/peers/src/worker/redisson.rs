//! <https://docs.rs/redisson>

use std::sync::Arc;
use std::time::Duration;

use redisson::{AsyncRLock, AsyncRedissonClient, RedissonConfig};

use super::Contender;
use crate::Failure;

#[derive(Clone)]
pub(super) struct Redisson(Arc<AsyncRedissonClient>);

impl Contender for Redisson {
    type Held = AsyncRLock;

    async fn connect(url: &str, expiry: Duration) -> Result<Self, Failure> {
        // This setting is the lease of the library's locks.
        let config = RedissonConfig::single_server(url).with_pool_size(10).with_watchdog_timeout(expiry);
        Ok(Self(Arc::new(AsyncRedissonClient::new(config).await?)))
    }

    async fn lock(&self, key: &str) -> Result<AsyncRLock, Failure> {
        let lock = self.0.get_lock(key);
        lock.lock().await?;
        Ok(lock)
    }

    async fn unlock(&self, held: AsyncRLock) -> Result<(), Failure> {
        // The library returns `false` after every release, so the result is meaningless.
        held.unlock().await?;
        Ok(())
    }
}
