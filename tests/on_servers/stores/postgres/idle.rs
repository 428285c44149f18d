//! A locker that is not in use holds no connection.

use std::time::Duration;

use lockattr::Locker;
use sqlx::Row as _;
use tokio::io::{AsyncWriteExt as _, copy, copy_bidirectional, sink};
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::server::Server;
use crate::servers::proxy;

const HOUR: Duration = Duration::from_secs(3600);
const OTHER_CONNECTIONS: &str =
    "select pid from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid()";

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

async fn assert_closed_within(server: &Server, connections: &str, seconds: u64) {
    let closed = async {
        while !server.execute(connections).await.is_empty() {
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
    assert_closed_within(&server, OTHER_CONNECTIONS, 15).await;
    assert!(locker.inspect("k").await.unwrap().is_some());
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

#[tokio::test]
async fn a_call_succeeds_after_a_pooler_has_ended_the_idle_sessions() {
    // What Pgpool-II sends at its `client_idle_limit`.
    const FIELDS: &[u8] = b"SFATAL\0C57000\0Mconnection terminated due to client idle limit reached\0\0";

    let server = Server::start(&["fsync=off"]);
    server.store().await;
    let (idle_limit, receiver) = watch::channel(());
    let forward = move |mut client: TcpStream, mut server: TcpStream| {
        let mut reached = receiver.clone();
        reached.mark_unchanged();
        async move {
            tokio::select! {
                _ = reached.changed() => {}
                ended = copy_bidirectional(&mut client, &mut server) => return ended.map(drop),
            }
            drop(server);
            let length = u32::try_from(FIELDS.len() + 4).unwrap().to_be_bytes();
            client.write_all(&[b"E", &length[..], FIELDS].concat()).await?;
            client.shutdown().await?;
            // A reset would discard the message.
            copy(&mut client, &mut sink()).await.map(drop)
        }
    };
    let address = proxy::start(server.0.endpoint.address(), forward).await.unwrap();
    let locker = Locker::connect(&server.0.url_at(address)).await.unwrap();
    for _ in 0..3 {
        locker.lock("job").run(async |_| ()).await.unwrap();

        // The locker may reconnect at once, to clean up after the failed attempt or to collect old records. So wait
        // only for the sessions that are open now.
        let pids = format!("select array({OTHER_CONNECTIONS})::text");
        let pids: String = server.execute(&pids).await[0].get(0);
        idle_limit.send_replace(());
        assert_closed_within(&server, &format!("{OTHER_CONNECTIONS} and pid = any('{pids}')"), 15).await;
    }
}

mod release_check {
    use super::*;

    #[tokio::test]
    async fn two_idle_minutes_close_the_connections_except_those_of_a_holder() {
        let other_server = Server::start(&[]);
        let holder = Locker::new(other_server.notifying_store().await);
        let _guard = holder.lock("k").expires(HOUR).acquire().await.unwrap();
        let server = Server::start(&[]);
        let locker = used_locker(&server).await;
        assert_closed_within(&server, OTHER_CONNECTIONS, 140).await;
        assert!(!other_server.execute(OTHER_CONNECTIONS).await.is_empty());
        locker.lock("k").run(async |_| ()).await.unwrap();
    }
}
