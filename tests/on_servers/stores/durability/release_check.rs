//! The other stores with a disk, each with safe settings and as a control.

use lockattr::Locker;
use lockattr::store::{
    EtcdStore, KubernetesStore, MySqlStore, NatsStore, PostgresStore, RedisStore, SqliteStore, ZooKeeperStore,
};

use super::disk::Disk;
use super::{Ack, LEASE, check, observe, observe_success, start};
use crate::children::ChildProcess;
use crate::servers::Server;
use crate::servers::etcd::Etcd;
use crate::servers::kubernetes::Kubernetes;
use crate::servers::mariadb::MariaDb;
use crate::servers::nats::Nats;
use crate::servers::postgres::Postgres;
use crate::servers::redis::Redis;
use crate::servers::zookeeper::ZooKeeper;

#[tokio::test]
async fn postgres() {
    crate::stores::postgres::server::prepare_at_once_if_requested();
    for (setting, expected) in [
        ("synchronous_commit=on", Ack::AfterSync),
        // The store overrides this for its own transactions.
        ("synchronous_commit=off", Ack::AfterSync),
        ("fsync=off", Ack::Early),
    ] {
        let (disk, server) = start(Postgres::with(&[setting]).migrating());
        check(&disk, PostgresStore::connect(&server.url()).await.unwrap(), expected).await;
    }
}

#[tokio::test]
async fn mariadb() {
    for (flush, expected) in [(1, Ack::AfterSync), (2, Ack::Early)] {
        // MariaDB takes `/dev/shm` for persistent memory, which needs no sync.
        let directory = tempfile::tempdir_in("/var/tmp").unwrap();
        let program = MariaDb::with(&[&format!("innodb-flush-log-at-trx-commit={flush}")]).migrating();
        let (disk, server) = Disk::with(|| Server::start_in(program, directory.path()).unwrap());
        check(&disk, MySqlStore::connect(&server.url()).await.unwrap(), expected).await;
    }
}

#[tokio::test]
async fn redis() {
    for (policy, expected) in [("always", Ack::AfterSync), ("everysec", Ack::Early)] {
        let (disk, server) = start(Redis::with(&["--appendonly", "yes", "--appendfsync", policy]));
        check(&disk, RedisStore::connect(&server.url()).await.unwrap(), expected).await;
    }
}

fn etcd_for(expected: Ack) -> Etcd {
    let etcd = Etcd::standalone().unwrap();
    if expected == Ack::Early { etcd.args(&["--unsafe-no-fsync"]) } else { etcd }
}

#[tokio::test]
async fn etcd() {
    for expected in [Ack::AfterSync, Ack::Early] {
        let (disk, server) = start(etcd_for(expected));
        check(&disk, EtcdStore::connect(&server.url()).await.unwrap(), expected).await;
    }
}

#[tokio::test]
async fn kubernetes() {
    for expected in [Ack::AfterSync, Ack::Early] {
        let (disk, etcd) = start(etcd_for(expected));
        let server = Server::start(Kubernetes::with_etcd(etcd.endpoint.address())).unwrap();
        check(&disk, KubernetesStore::connect(&server.url()).await.unwrap(), expected).await;
    }
}

#[tokio::test]
async fn zookeeper() {
    for (setting, expected) in [("forceSync=yes", Ack::AfterSync), ("forceSync=no", Ack::Early)] {
        let (disk, server) = start(ZooKeeper::standalone().setting(setting));
        check(&disk, ZooKeeperStore::connect(&server.url()).await.unwrap(), expected).await;
    }
}

#[tokio::test]
async fn nats() {
    for (setting, expected) in [("sync_interval: always", Ack::AfterSync), ("", Ack::Early)] {
        let (disk, server) = start(Nats::default().jetstream(setting));
        check(&disk, NatsStore::connect(&server.url()).await.unwrap(), expected).await;
    }
}

/// A reboot frees all locks, so only a success is synced, and a plain grant is the control.
#[tokio::test]
async fn sqlite() {
    const CHILD_ENV: &str = "LOCKATTR_TEST_OWN_KEEPER";
    // The keeper must start on the watched disk, so no other test may have started it.
    if std::env::var_os(CHILD_ENV).is_none() {
        let mut child = ChildProcess::start("stores::durability::release_check::sqlite", CHILD_ENV, "");
        assert!(child.0.wait().unwrap().success());
        return;
    }

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    let (disk, locker) = Disk::with(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        Locker::new(runtime.block_on(SqliteStore::open(&path)).unwrap())
    });
    let _first = locker.lock("first").expires(LEASE).acquire().await.unwrap();
    assert_eq!(observe_success(&disk, Ack::AfterSync, &locker).await, Ack::AfterSync);

    let (grant, guard) = observe(&disk, Ack::Early, locker.lock("granted").acquire()).await;
    drop(guard.unwrap());
    assert_eq!(grant, Ack::Early);
}
