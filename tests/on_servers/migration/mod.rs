//! Runs the code of the recipe for moving from another lock against real servers.
#![allow(unreachable_pub, reason = "the guide shows some of these modules verbatim")]

mod both_locks;
mod mysql;
mod new_lock;
mod postgres;
mod rollout;
#[expect(unused_qualifications, reason = "an application may not depend on uuid")]
mod set_nx;

use lockattr::Locker;

use self::new_lock::with_new_lock;
use self::rollout::{GUIDE, Work};
use crate::stores;

#[tokio::test]
async fn migrating_from_set_nx_keeps_exclusion() {
    let server = stores::redis::server::Server::start(&[]);
    let old = server.client();
    let old_lock = async |work: Work<'_>| set_nx::with_old_lock(&old, work).await.unwrap().flatten();
    rollout::check(&server.url(), old_lock).await;
}

#[tokio::test]
async fn migrating_from_postgres_advisory_locks_keeps_exclusion() {
    assert!(GUIDE.contains(include_str!("postgres.rs")), "the guide does not show postgres.rs");
    let url = stores::postgres::server::shared_url();
    let old = sqlx::Pool::connect(&url).await.unwrap();
    let url = format!("{url}&lockattr_migrate=true&lockattr_table=migration");
    let old_lock = async |work: Work<'_>| postgres::with_old_lock(&old, work).await.unwrap().flatten();
    rollout::check(&url, old_lock).await;
    a_dropped_call_keeps_the_old_lock(&old, Locker::connect(&url).await.unwrap()).await;
}

async fn a_dropped_call_keeps_the_old_lock(pool: &sqlx::PgPool, locker: Locker) {
    let (start, started) = tokio::sync::oneshot::channel();
    let (finish, finished) = tokio::sync::oneshot::channel();
    let work = async move {
        start.send(()).unwrap();
        finished.await.unwrap();
    };
    tokio::select! {
        result = both_locks::with_both_locks(pool.clone(), locker, work) => panic!("{result:?}"),
        _ = started => {}
    }
    // A dropped transaction would be rolled back in the background.
    for _ in 0..20 {
        assert_eq!(postgres::with_old_lock(pool, async {}).await.unwrap(), None, "release 1 overlaps");
    }
    finish.send(()).expect("the work still runs");
}

#[tokio::test]
async fn migrating_from_mysql_get_lock_keeps_exclusion() {
    let url = stores::mysql::server::shared_url();
    let old = sqlx::Pool::connect(&url).await.unwrap();
    let url = format!("{url}&lockattr_migrate=true&lockattr_table=migration");
    let old_lock = async |work: Work<'_>| mysql::with_old_lock(&old, work).await.unwrap().flatten();
    rollout::check(&url, old_lock).await;
}

#[tokio::test]
async fn the_guides_recovery_script_unblocks_old_locks_after_using_an_empty_prefix() {
    let server = stores::redis::server::Server::start(&[]);
    let page = include_str!("../../../docs/reference/stores/redis.md");
    let script = page.split("```").find_map(|block| block.strip_prefix("lua")).unwrap();
    let recover = || server.query::<bool>(&["EVAL", script, "1", "report"]);
    let (old, locker) = (server.client(), Locker::new(server.store().await).prefix("").unwrap());

    with_new_lock(&locker, async {}).await.unwrap();
    assert_eq!(set_nx::with_old_lock(&old, async {}).await.unwrap(), None);
    assert!(recover());

    let work = async {
        assert!(!recover(), "the old lock stays");
        with_new_lock(&locker, async {}).await.unwrap_err()
    };
    let error = set_nx::with_old_lock(&old, work).await.unwrap().unwrap();
    assert!(!error.is_busy() && !error.is_retryable(), "{error}");
    assert!(error.to_string().contains("guide::recipes::moving_from_another_lock"), "{error}");

    server.execute(&["HSET", "report", "pages", "7"]);
    assert!(!recover(), "other data stays");
}
