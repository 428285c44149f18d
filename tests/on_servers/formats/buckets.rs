//! A rate limit whose minimum holds are merged into buckets, as 0.3.0 stores it. Never edit this row.

use lockattr::Locker;

use crate::stores::postgres::server::Server;

/// 70 and 28 holds in two buckets, and a single one, which all end in the year 2200.
const ROW: &str = r"insert into lockattr_lock
    (lock_key, owner, token, ttl_us, expires_at, granted_at, idle_since, host, pid, label) values
    ('api', '0f0e0d0c-0b0a-4908-8706-050403020100', 1799375402000000, 3600000000, '2200-01-01Z', '2027-01-08 02:30:02Z',
    '2200-01-01Z', '', 0, E'lockattr group 0f0e0d0c0b0a49088706050403020100 0 2 1f1e1d1c1b1a49188716151413121110\n'
    '- 1799375000000000 7258118400000000000 3500000000000 1799375000000000000 70 \t[lockattr: bucket of 100]\n'
    '- 1799375400000000 7258118400000000000 3600000000000 1799375400000000000 28 \t[lockattr: bucket of 100]\n'
    '- 1799375402000000 7258118400000000000 3600000000000 1799375402000000000 7 web1\tapi')";

#[tokio::test]
async fn stored_buckets_keep_their_permits() {
    let server = Server::start(&[]);
    let locker = Locker::new(server.store().await).prefix("").unwrap();
    server.execute(ROW).await;

    let _last = locker.lock("api").permits(100).await.unwrap();
    assert!(locker.lock("api").permits(100).await.unwrap_err().is_busy());
}
