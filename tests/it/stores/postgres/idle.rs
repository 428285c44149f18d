//! A locker that is not in use holds no connection.

use std::time::Duration;

use lockattr::Locker;

use super::server::Server;

const HOUR: Duration = Duration::from_secs(3600);
const OTHER_CONNECTIONS: &str =
    "select 1 from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid()";

/// Returns a locker that has a connection for requests and one for notifications.
async fn used_locker(server: &Server) -> Locker {
    let locker = Locker::new(server.notifying_store().await);
    let guard = locker.lock("k").expires(HOUR).acquire().await.unwrap();
    while server.count_listeners().await == 0 {
        assert!(locker.lock("k").wait(Duration::from_millis(100)).acquire().await.unwrap_err().is_busy());
    }
    guard.release().await.unwrap();
    locker
}

async fn assert_no_connections_within(server: &Server, seconds: u64) {
    let closed = async {
        while !server.execute(OTHER_CONNECTIONS).await.is_empty() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(seconds), closed).await.expect("connections are still open");
}

#[tokio::test]
async fn a_shutdown_closes_the_connections() {
    let server = Server::start(&[]);
    let locker = used_locker(&server).await;
    locker.shutdown(Duration::ZERO).await;
    assert_no_connections_within(&server, 15).await;
    assert!(locker.inspect("k").await.unwrap().is_some());
}

#[tokio::test]
async fn two_idle_minutes_close_the_connections_except_those_of_a_holder() {
    let other_server = Server::start(&[]);
    let holder = Locker::new(other_server.notifying_store().await);
    let _guard = holder.lock("k").expires(HOUR).acquire().await.unwrap();
    let server = Server::start(&[]);
    let locker = used_locker(&server).await;
    assert_no_connections_within(&server, 140).await;
    assert!(!other_server.execute(OTHER_CONNECTIONS).await.is_empty());
    locker.lock("k").run(async |_| ()).await.unwrap();
}

#[tokio::test]
async fn a_read_succeeds_after_the_server_has_closed_the_connections() {
    let server = Server::start(&["fsync=off"]);
    let locker = used_locker(&server).await;
    let terminate = "select pg_terminate_backend(pid, 5000) from pg_stat_activity \
                     where pid <> pg_backend_pid() and backend_type = 'client backend'";
    assert!(!server.execute(terminate).await.is_empty());
    locker.leader("job").await.unwrap();
    assert!(!server.execute(terminate).await.is_empty());
    locker.list("", None, 1).await.unwrap();
}
