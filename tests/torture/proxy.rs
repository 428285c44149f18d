//! A TCP proxy that injects network faults between clients and a server.
//!
//! Invariant: the proxy never changes the bytes that it lets pass. If it drops a byte, it drops the rest of the
//! connection too, as TCP would.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::Failure;
use crate::servers::proxy;

/// The state of the network, which decides what happens to connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NetworkState {
    Healthy,
    /// Requests are forwarded, but responses are dropped. The connection is reset when this state ends.
    DropResponses,
    DelayRequests(Duration),
    DelayResponses(Duration),
    /// Both directions are dropped silently.
    BlackHole,
    /// The next request is forwarded, and the connection is reset before its response.
    ResetAfterRequest,
    /// The next request is not forwarded, and the connection is reset.
    ResetBeforeRequest,
    /// The connection is reset, and the next request arrives this much later.
    DeliverLate(Duration),
    /// The server's side is closed, and the client's stays open.
    CloseServerSide,
}

pub(crate) struct Proxy {
    runtime: Option<Runtime>,
    state: watch::Sender<NetworkState>,
    pub(crate) address: SocketAddr,
}

impl Proxy {
    /// Starts a proxy in front of the server at `upstream`.
    pub(crate) fn start(upstream: SocketAddr) -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let (state, seen) = watch::channel(NetworkState::Healthy);
        let address = runtime
            .block_on(proxy::start(upstream, |client, server| forward_connection(client, server, seen)))?;
        Ok(Self { runtime: Some(runtime), state, address })
    }

    pub(crate) fn set_state(&self, state: NetworkState) {
        self.state.send_replace(state);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// How a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disconnect {
    Closed,
    Reset,
}

async fn forward_connection(client: TcpStream, server: TcpStream, state: watch::Receiver<NetworkState>) {
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, to_server) = server.into_split();
    let mut response_state = state.clone();
    let end = tokio::select! {
        end = forward_requests(&mut from_client, to_server, state) => end,
        end = forward_responses(&mut from_server, &mut to_client, &mut response_state) => end,
    };
    if end == Disconnect::Reset {
        // With a linger time of zero, closing the connection resets it.
        let stream: &TcpStream = from_client.as_ref();
        let _ = stream.set_zero_linger();
    }
}

async fn forward_requests(
    client: &mut OwnedReadHalf,
    server: OwnedWriteHalf,
    mut state: watch::Receiver<NetworkState>,
) -> Disconnect {
    let (mut buffer, mut server) = (vec![0; 64 * 1024], Some(server));
    loop {
        let count = tokio::select! {
            read = client.read(&mut buffer) => match read {
                Ok(count @ 1..) => count,
                _ => return Disconnect::Closed,
            },
            () = wait_for_server_side_close(&mut state), if server.is_some() => {
                server = None;
                continue;
            }
        };

        let now = *state.borrow_and_update();
        let pass = match now {
            NetworkState::BlackHole => {
                server = None;
                false
            }
            NetworkState::ResetBeforeRequest => return Disconnect::Reset,
            NetworkState::DeliverLate(delay) => {
                if let Some(mut server) = server {
                    buffer.truncate(count);
                    tokio::spawn(async move {
                        tokio::time::sleep(delay).await;
                        // The server may have closed the connection meanwhile.
                        let _ = server.write_all(&buffer).await;
                    });
                }
                return Disconnect::Reset;
            }
            NetworkState::DelayRequests(delay) => {
                tokio::time::sleep(delay).await;
                true
            }
            _ => true,
        };

        // Once a byte is missing, no later one may pass.
        if let Some(server) = server.as_mut().filter(|_| pass)
            && server.write_all(&buffer[..count]).await.is_err()
        {
            return Disconnect::Closed;
        }
        if now == NetworkState::ResetAfterRequest {
            return Disconnect::Reset;
        }
    }
}

/// Completes when the server's side of connections has to be closed.
async fn wait_for_server_side_close(state: &mut watch::Receiver<NetworkState>) {
    if state.wait_for(|state| *state == NetworkState::CloseServerSide).await.is_err() {
        std::future::pending::<()>().await;
    }
}

async fn forward_responses(
    server: &mut OwnedReadHalf,
    client: &mut OwnedWriteHalf,
    state: &mut watch::Receiver<NetworkState>,
) -> Disconnect {
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let count = match server.read(&mut buffer).await {
            Ok(count @ 1..) => count,
            // The server closed its side because of the injected fault, which the client must not notice.
            _ if matches!(*state.borrow(), NetworkState::CloseServerSide | NetworkState::BlackHole) => {
                std::future::pending().await
            }
            _ => return Disconnect::Closed,
        };
        let now = *state.borrow_and_update();
        match now {
            NetworkState::BlackHole | NetworkState::CloseServerSide => std::future::pending().await,
            NetworkState::DropResponses => {
                let _ = state.wait_for(|state| *state != NetworkState::DropResponses).await;
                return Disconnect::Reset;
            }
            NetworkState::DelayResponses(delay) => tokio::time::sleep(delay).await,
            _ => {}
        }
        if client.write_all(&buffer[..count]).await.is_err() {
            return Disconnect::Closed;
        }
    }
}
