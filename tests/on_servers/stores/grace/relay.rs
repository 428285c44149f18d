//! One address for whichever server is the primary, like a DNS name or a provider's proxy.

use std::future::pending;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

pub(super) struct Relay {
    pub(super) address: SocketAddr,
    upstream: watch::Sender<SocketAddr>,
}

impl Relay {
    pub(super) async fn start(upstream: SocketAddr) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let (address, (upstream, changes)) = (listener.local_addr().unwrap(), watch::channel(upstream));
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let mut changes = changes.clone();
                tokio::spawn(async move {
                    let upstream = *changes.borrow_and_update();
                    let Ok(mut server) = TcpStream::connect(upstream).await else { return };
                    tokio::select! {
                        biased;
                        _ = changes.changed() => pending().await,
                        _ = copy_bidirectional(&mut client, &mut server) => {}
                    }
                });
            }
        });
        Self { address, upstream }
    }

    /// Sends new connections to `upstream`. The open ones go silent, as if their server's machine had vanished.
    pub(super) fn switch_to(&self, upstream: SocketAddr) {
        self.upstream.send_replace(upstream);
    }
}
