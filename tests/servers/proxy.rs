//! The accept loop of the tests' TCP proxies.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::{TcpListener, TcpStream};

/// Listens on the current runtime, and gives `forward` each client with a new connection to `upstream`.
pub(crate) async fn start<F: Future<Output: Send> + Send + 'static>(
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
                // Nagle's algorithm would add delays that the test did not ask for.
                client.set_nodelay(true)?;
                server.set_nodelay(true)?;
                io::Result::Ok(forward(client, server).await)
            });
        }
    });
    Ok(address)
}
