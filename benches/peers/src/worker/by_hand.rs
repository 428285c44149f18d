//! The driver without a lock library, to compare all libraries with. It does not wait for a lock.

use std::sync::Arc;
use std::time::Duration;

use redis_rs::aio::MultiplexedConnection;
use redis_rs::{Client, IntoConnectionInfo as _, ProtocolVersion, Script};
use uuid::Uuid;

use super::Contender;
use crate::Failure;

const DELETE: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";

#[derive(Clone)]
pub(super) struct ByHand {
    connection: MultiplexedConnection,
    delete: Arc<Script>,
    expiry: Duration,
}

impl ByHand {
    fn on(connection: MultiplexedConnection, expiry: Duration) -> Self {
        Self { connection, delete: Arc::new(Script::new(DELETE)), expiry }
    }
}

impl Contender for ByHand {
    type Held = (String, String);

    async fn connect(url: &str, expiry: Duration) -> Result<Self, Failure> {
        Ok(Self::on(Client::open(url)?.get_multiplexed_async_connection().await?, expiry))
    }

    async fn lock(&self, key: &str) -> Result<Self::Held, Failure> {
        let (mut connection, owner) = (self.connection.clone(), Uuid::new_v4().simple().to_string());
        let mut set = redis_rs::cmd("SET");
        set.arg(key).arg(&owner).arg("NX").arg("PX").arg(u64::try_from(self.expiry.as_millis())?);
        let taken: Option<String> = set.query_async(&mut connection).await?;
        taken.ok_or("another caller has the lock")?;
        Ok((key.to_owned(), owner))
    }

    async fn unlock(&self, (key, owner): Self::Held) -> Result<(), Failure> {
        let mut connection = self.connection.clone();
        match self.delete.key(key).arg(owner).invoke_async(&mut connection).await? {
            1 => Ok(()),
            _ => Err("the lock was lost".into()),
        }
    }
}

/// The baseline with lockattr's socket options and protocol. As in lockattr, a dedicated thread serves the connection.
#[derive(Clone)]
pub(super) struct LikeLockattr(ByHand);

impl Contender for LikeLockattr {
    type Held = <ByHand as Contender>::Held;

    async fn connect(url: &str, expiry: Duration) -> Result<Self, Failure> {
        let info = url.into_connection_info()?;
        let tcp = info.tcp_settings().clone().set_nodelay(true);
        let settings = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP3);
        let client = Client::open(info.set_tcp_settings(tcp).set_redis_settings(settings))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
        let connected = handle.spawn(async move { client.get_multiplexed_async_connection().await });
        Ok(Self(ByHand::on(connected.await??, expiry)))
    }

    async fn lock(&self, key: &str) -> Result<Self::Held, Failure> {
        self.0.lock(key).await
    }

    async fn unlock(&self, held: Self::Held) -> Result<(), Failure> {
        self.0.unlock(held).await
    }
}
