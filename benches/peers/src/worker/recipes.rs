//! etcd's Lock API and ZooKeeper's lock recipe.

use std::time::Duration;

use lockattr::{etcd_client as etcd, zookeeper_client as zk};

use super::Contender;
use crate::Failure;

fn host(url: &str) -> Result<&str, Failure> {
    Ok(url.split(['/', '?']).nth(2).ok_or("the URL has no host")?)
}

/// For one task per process: calls that share a lease do not exclude each other.
#[derive(Clone)]
pub(super) struct EtcdLock {
    client: etcd::Client,
    lease: i64,
}

impl Contender for EtcdLock {
    type Held = etcd::LockResponse;

    async fn connect(url: &str, _expiry: Duration) -> Result<Self, Failure> {
        let mut client = etcd::Client::connect([host(url)?], None).await?;
        // It outlasts a round, so it needs no keep-alive.
        Ok(Self { lease: client.lease_grant(3600, None).await?.id(), client })
    }

    async fn lock(&self, key: &str) -> Result<Self::Held, Failure> {
        Ok(self.client.lock_client().lock(key, Some(etcd::LockOptions::new().with_lease(self.lease))).await?)
    }

    async fn unlock(&self, held: Self::Held) -> Result<(), Failure> {
        Ok(self.client.lock_client().unlock(held.key()).await.map(drop)?)
    }
}

#[derive(Clone)]
pub(super) struct ZooKeeperLock(zk::Client);

impl Contender for ZooKeeperLock {
    type Held = String;

    async fn connect(url: &str, _expiry: Duration) -> Result<Self, Failure> {
        Ok(Self(zk::Client::connect(host(url)?).await?))
    }

    async fn lock(&self, key: &str) -> Result<String, Failure> {
        let (directory, acls) = (format!("/native/{key}"), zk::Acls::anyone_all());
        let options =
            zk::LockOptions::new(acls).with_ancestor_options(zk::CreateMode::Persistent.with_acls(acls))?;
        let held = self.0.lock(zk::LockPrefix::new_curator(&directory, "lock-")?, b"", options).await?;
        // Dropping it would release the lock in the background.
        Ok(std::mem::ManuallyDrop::new(held).lock_path().to_owned())
    }

    async fn unlock(&self, path: String) -> Result<(), Failure> {
        Ok(self.0.delete(&path, None).await?)
    }
}
