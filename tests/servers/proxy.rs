//! TCP proxies for tests.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, sleep_until};

/// Listens on the current runtime, and gives `forward` each client with a new connection to `upstream`.
pub async fn start<F: Future<Output: Send> + Send + 'static>(
    upstream: SocketAddr,
    forward: impl FnOnce(TcpStream, TcpStream) -> F + Clone + Send + 'static,
) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let forward = forward.clone();
            tokio::spawn(async move {
                let server = TcpStream::connect(upstream).await?;
                // Nagle's algorithm would add unwanted delays.
                client.set_nodelay(true)?;
                server.set_nodelay(true)?;
                io::Result::Ok(forward(client, server).await)
            });
        }
    });
    Ok(address)
}

/// Adds `round_trip` of latency, including one round trip for the TCP handshake.
pub async fn with_latency(upstream: SocketAddr, round_trip: Duration) -> io::Result<SocketAddr> {
    start(upstream, move |client, server| async move {
        let (client, server) = (client.into_split(), server.into_split());
        sleep(round_trip).await;
        tokio::spawn(delay(client.0, server.1, round_trip / 2));
        delay(server.0, client.1, round_trip / 2).await
    })
    .await
}

async fn delay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, latency: Duration) -> io::Result<()> {
    let (sender, mut in_flight) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut buffer = vec![0; 16 * 1024];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            if sender.send((Instant::now() + latency, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    while let Some((due, bytes)) = in_flight.recv().await {
        sleep_until(due).await;
        to.write_all(&bytes).await?;
    }
    Ok(())
}
