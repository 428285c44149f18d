//! What a service sets up once: defaults for its calls, and a connection that may come late.

use std::time::Duration;

use lockattr::store::MemoryStore;
use lockattr::{LockError, LockOptions, Locker, distributed_lock};

const SECOND: Duration = Duration::from_secs(1);

#[distributed_lock(key = "k", locker = locker, held = lease)]
async fn with_defaults(locker: &Locker) -> Result<Duration, LockError> {
    Ok(lease.remaining())
}

#[distributed_lock(key = "k", locker = locker, held = lease, expires = 60, wait = 0)]
async fn with_both_named(locker: &Locker) -> Result<Duration, LockError> {
    Ok(lease.remaining())
}

#[tokio::test]
async fn a_lockers_defaults_apply_only_to_what_a_call_does_not_name() {
    let locker = Locker::new(MemoryStore::new()).default_expires(SECOND * 10).default_wait(SECOND * 600);
    let whole = locker.lock("k").options(LockOptions::default());
    assert!(with_both_named(&locker).await.unwrap() > SECOND * 10);
    assert!(whole.clone().run(async |held| held.remaining()).await.unwrap() > SECOND * 10);
    let guard = locker.lock("k").acquire().await.unwrap();
    assert!(guard.remaining() <= SECOND * 10);
    assert!(with_both_named(&locker).await.unwrap_err().is_busy() && whole.await.unwrap_err().is_busy());
    assert!(locker.lock("k").acquire_if_free().await.unwrap().is_none());
    let (remaining, ()) = tokio::join!(with_defaults(&locker), async {
        tokio::time::sleep(SECOND / 20).await;
        drop(guard);
    });
    assert!(remaining.unwrap() <= SECOND * 10);
}

mod connecting {
    use lockattr::Wait;
    use lockattr::store::PostgresStore;

    use super::*;
    use crate::servers::Server;
    use crate::servers::postgres::Postgres;
    use crate::servers::redis::Redis;

    #[tokio::test]
    async fn a_lazy_locker_starts_during_an_outage_and_then_excludes_others() {
        assert!(matches!(Locker::connect_lazy("redis://host:port"), Err(LockError::Setup { .. })));

        for server in [Server::start(Redis::default()), Server::start(Postgres::default().migrating())] {
            let mut server = server.unwrap();
            server.kill().unwrap();

            let [locker, closing] = [(); 2].map(|()| Locker::connect_lazy(&server.url()).unwrap());
            let requests = [
                locker.lock_many(["a", "b"]),
                locker.lock("c").read(true),
                locker.lock("d").once_per(SECOND),
            ];
            let waiters: tokio::task::JoinSet<_> =
                requests.into_iter().map(|request| request.wait(Wait::Forever).acquire()).collect();
            let interrupted = tokio::spawn(closing.lock("k").wait(Wait::Forever).acquire());

            assert!(locker.check_ready().await.unwrap_err().is_retryable());
            let error = with_defaults(&locker).await.unwrap_err();
            assert_eq!((error.http_status(), error.key()), (503, Some("k")), "{error}");

            closing.shutdown(Duration::ZERO).await;
            assert!(matches!(interrupted.await.unwrap(), Err(LockError::ShuttingDown { .. })));

            server.restart().unwrap();
            let eager = Locker::connect(&server.url()).await.unwrap();
            for guard in waiters.join_all().await.into_iter().map(Result::unwrap) {
                assert!(eager.lock(guard.key()).acquire_if_free().await.unwrap().is_none());
            }
            locker.check_ready().await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_lazy_locker_retries_a_rejected_login_within_its_wait() {
        let server = Server::start(Redis::default()).unwrap();
        let locker =
            Locker::connect_lazy(&format!("redis://app:secret@{}", server.endpoint.address())).unwrap();
        let waiter = tokio::spawn(locker.lock("a").wait(Wait::Forever).acquire());
        assert!(!locker.lock("b").wait(SECOND / 10).await.unwrap_err().is_retryable());
        Redis::send(
            server.endpoint.address(),
            &["ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all"],
        )
        .unwrap();
        assert!(waiter.await.unwrap().unwrap().is_held());
    }

    #[tokio::test]
    async fn every_way_to_connect_finds_a_second_lock_table() {
        let server = Server::start(Postgres::default().migrating()).unwrap();
        let url = server.url();
        let open = || PostgresStore::connect(&url);
        let unaudited = Locker::new(open().await.unwrap());
        let pool = sqlx::PgPool::connect(url.split('?').next().unwrap()).await.unwrap();
        let copy = "CREATE SCHEMA other; CREATE TABLE other.lockattr_lock (LIKE lockattr_lock INCLUDING ALL)";
        sqlx::raw_sql(copy).execute(&pool).await.unwrap();
        let expected = Locker::connect_with(open, Duration::ZERO).await.unwrap().warnings();
        assert!(!expected.is_empty());
        for locker in [unaudited, Locker::connect_lazy(&url).unwrap()] {
            assert_eq!(locker.warnings(), []);
            with_defaults(&locker).await.unwrap();
            while locker.warnings().is_empty() {
                tokio::time::sleep(SECOND / 100).await;
            }
            assert_eq!(locker.warnings(), expected);
        }
        let later = Locker::new(open().await.unwrap());
        with_defaults(&later).await.unwrap();
        tokio::time::sleep(SECOND).await;
        assert_eq!(later.warnings(), [], "the store is audited once");
    }
}
