//! The cases of the attribute and the builder that need a driver.

use lockattr::Locker;
use lockattr::store::RedisOptions;

use crate::mixed_calls::single_threaded_runtimes_do_not_deadlock;
use crate::support::{count_warnings, run};

#[test]
fn single_threaded_runtimes_do_not_deadlock_on_redis() {
    let server = crate::stores::redis::server::Server::start(&[]);
    single_threaded_runtimes_do_not_deadlock(&server.url());
}

#[test]
fn single_threaded_runtimes_do_not_deadlock_on_postgres() {
    let server = crate::stores::postgres::server::Server::start(&[]);
    run(server.store());
    single_threaded_runtimes_do_not_deadlock(&server.url());
}

#[test]
fn the_builder_is_quiet_on_redis_cluster() {
    // Neither store connects before its first request.
    let client = redis::Client::open("redis://127.0.0.1:1").unwrap();
    let cluster = Locker::new(RedisOptions::new().open_cluster(&client, &[]));
    let single = Locker::new(RedisOptions::new().open(&client));

    assert_eq!(count_warnings(|| drop(cluster.lock("order:{shop}"))), 0);
    assert_eq!(count_warnings(|| drop(single.lock("order:{shop}"))), 1);
}
