//! What the store makes of a single server's version and default settings.

use lockattr::Locker;
use lockattr::store::{Level, NatsStore};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, copy_bidirectional};
use tokio::net::TcpStream;

use super::start;
use crate::servers::proxy;
use crate::stores::common::permanent_error;

#[tokio::test]
async fn the_releases_that_forget_locks_are_rejected() {
    let server = start();
    for (version, is_rejected) in [("2.12.6", false), ("2.12.7", true), ("2.12.9", true), ("2.12.10", false)]
    {
        let rename = async move |mut client: TcpStream, server: TcpStream| {
            let (mut server, mut greeting) = (BufReader::new(server), String::new());
            server.read_line(&mut greeting).await.unwrap();
            let greeting = greeting.replace(r#""version":"#, &format!(r#""version":"{version}","real":"#));
            client.write_all(greeting.as_bytes()).await.unwrap();
            copy_bidirectional(&mut client, &mut server).await.is_ok()
        };
        let address = proxy::start(server.endpoint.address(), rename).await.unwrap();

        let opened = NatsStore::connect(&format!("nats://{address}/locks?lockattr_migrate=true")).await;
        if is_rejected {
            assert!(permanent_error(opened).contains("2.12.10 or later"));
        } else {
            opened.unwrap();
        }
    }
}

#[tokio::test]
async fn a_stock_server_has_no_guarantee_but_gets_no_warning() {
    let server = start();
    let locker = Locker::connect(&server.url()).await.unwrap();
    assert!(locker.findings().iter().any(|finding| finding.level == Level::None));
    assert_eq!(locker.warnings(), []);
}
