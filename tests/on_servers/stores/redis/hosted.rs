//! Imitations of hosted services and proxies.

use lockattr::store::RedisStore;
use lockattr::store::custom::{Feature, ListRequest, Store};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::server::{Server, lease};
use crate::servers::proxy;
use crate::stores::common::{call_every_method, must_acquire, permanent_error, retryable_error};

#[tokio::test]
async fn a_missing_command_is_rejected_at_connect() {
    for (command, reason) in [("TIME", "`TIME`"), ("EVAL", "Lua"), ("WAIT", "`WAIT`"), ("HELLO", "RESP3")] {
        let server = Server::start(&["--rename-command", command, "HIDDEN"]);
        let text = permanent_error(RedisStore::connect(&format!("{}&replicas=1", server.url())).await);
        assert!(text.contains(reason), "{text}");
    }
}

/// Like twemproxy.
#[tokio::test]
async fn a_proxy_that_disconnects_at_hello_is_explained() {
    let server = Server::start_with_port(&[]);
    let disconnect = |mut client: TcpStream, _| async move { client.read(&mut [0; 256]).await };
    let proxy = proxy::start(([127, 0, 0, 1], server.port()).into(), disconnect).await.unwrap();
    let text = retryable_error(RedisStore::connect(&format!("redis://{proxy}")).await);
    assert!(text.contains("RESP3") && text.contains("twemproxy"), "{text}");
}

/// Like Redis Enterprise.
#[tokio::test]
async fn hidden_sharding_is_detected_and_disables_atomic_many() {
    let (server, _) = super::cluster::node().await;
    let hide = |client: TcpStream, server: TcpStream| async move {
        let (mut client, mut server) = (client.into_split(), server.into_split());
        tokio::spawn(async move { tokio::io::copy(&mut client.0, &mut server.1).await });
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = server.0.read(&mut buffer).await {
            let text =
                String::from_utf8_lossy(&buffer[..length]).replace("cluster_enabled:1", "cluster_enabled:0");
            client.1.write_all(text.as_bytes()).await.unwrap();
        }
    };
    let url =
        format!("redis://{}", proxy::start(([127, 0, 0, 1], server.port()).into(), hide).await.unwrap());
    call_every_method(&RedisStore::connect(&url).await.unwrap()).await.unwrap();

    let store = RedisStore::connect(&url).await.unwrap();
    must_acquire(&store, &lease("a")).await;
    must_acquire(&store, &lease("b")).await;
    assert!(store.supports(Feature::AtomicMany));
    assert_eq!(store.list(ListRequest::new("", None, 9)).await.unwrap().len(), 2);
    assert!(!store.supports(Feature::AtomicMany));
}
