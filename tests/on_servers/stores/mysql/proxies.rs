//! Imitations of the rules by which MySQL proxies route or reject a message.

use std::io;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use lockattr::Locker;
use lockattr::store::MySqlStore;
use lockattr::store::custom::Store;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::TcpStream;

use super::server::Server;
use crate::servers::{mariadb, proxy};
use crate::stores::common::{TTL, call_every_method};

/// The number of the error with which the proxy rejects a message, if it does.
type Rule = fn(&str) -> Option<u16>;

/// Returns the URL of a proxy that applies `rule` to each query.
async fn start_proxy(server: &Server, rule: Rule) -> String {
    const COM_QUERY: u8 = 3;
    let forward = move |client: TcpStream, server: TcpStream| async move {
        let (mut client, mut server) = (client.into_split(), server.into_split());
        tokio::spawn(async move { copy(&mut server.0, &mut client.1).await });
        let mut header = [0; 4];
        while client.0.read_exact(&mut header).await.is_ok() {
            let mut body = vec![0; u32::from_le_bytes([header[0], header[1], header[2], 0]) as usize];
            client.0.read_exact(&mut body).await?;
            if header[3] == 0
                && body[0] == COM_QUERY
                && let Some(number) = rule(&String::from_utf8_lossy(&body[1..]))
            {
                body = format!("\x03signal sqlstate 'HY000' set mysql_errno = {number}").into_bytes();
                header = u32::try_from(body.len()).unwrap().to_le_bytes();
            }
            server.1.write_all(&[&header[..], &body].concat()).await?;
        }
        io::Result::Ok(())
    };
    server.0.url_at(proxy::start(server.0.endpoint.address(), forward).await.unwrap())
}

async fn connect_error(url: &str) -> String {
    let error = MySqlStore::connect(url).await.unwrap_err();
    assert!(!error.is_retryable(), "{error}");
    error.to_string()
}

#[tokio::test]
async fn no_request_looks_like_a_read_and_rejections_name_the_proxy() {
    static READS: AtomicUsize = AtomicUsize::new(0);
    static BATCHES: AtomicUsize = AtomicUsize::new(0);
    let server = Server::start(&[]);
    let direct = server.store().await;
    let splitting = start_proxy(&server, |text| {
        let is_read = text.starts_with("select") || text.starts_with("show");
        READS.fetch_add(is_read.into(), Relaxed);
        BATCHES.fetch_add(text.contains("@lockattr_held").into(), Relaxed);
        is_read.then_some(9006)
    });
    let store = MySqlStore::connect(&splitting.await).await.unwrap();
    call_every_method(&store).await.unwrap();
    assert_eq!(store.audit().await.unwrap(), direct.audit().await.unwrap());
    // A rejected batch fails no call, because its requests are then sent singly. So count the rejections.
    let locker = Locker::new(store);
    let call = |key| locker.lock(format!("key {key}")).wait(TTL).run(async |_| ());
    for result in futures_util::future::join_all((0..64).map(call)).await {
        result.unwrap();
    }
    assert_ne!(BATCHES.load(Relaxed), 0);
    assert_eq!(READS.load(Relaxed), 0);

    let strict = start_proxy(&server, |text| text.contains("select ").then_some(9006)).await;
    assert!(connect_error(&strict).await.contains("route all of this user's queries to the writers"));
    let router = start_proxy(&server, |text| text.contains("; ").then_some(4501)).await;
    assert!(connect_error(&router).await.contains("`connection_sharing`"));
}

#[tokio::test]
async fn vitess_keeps_its_shared_locks_and_is_named_when_an_acquisition_fails() {
    let rule: Rule =
        |text| (text.contains("into @") || text.contains("18446744073709551615")).then_some(1105);
    // MySQL's version cannot be set.
    let server =
        if mariadb::is_mysql() { Server::start(&[]) } else { Server::start(&["version=8.0.40-Vitess"]) };
    server.store().await;
    let locker = Locker::connect(&start_proxy(&server, rule).await).await.unwrap();
    locker.lock("shared").read(true).run(async |_| ()).await.unwrap();
    // A call that retried for its whole wait would time the test out.
    let wait = if mariadb::is_mysql() { Duration::ZERO } else { TTL * 60 };
    let error = locker.lock("k").wait(wait).acquire().await.unwrap_err().to_string();
    assert_eq!(error.contains("Vitess"), !mariadb::is_mysql(), "{error}");
}
