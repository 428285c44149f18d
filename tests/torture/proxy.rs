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
pub(crate) enum Weather {
    Fine,
    /// Requests are forwarded, but responses are dropped. The connection is reset when this state ends.
    LoseAnswers,
    DelayRequests(Duration),
    DelayAnswers(Duration),
    /// Both directions are dropped silently.
    Swallow,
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
    weather: watch::Sender<Weather>,
    pub(crate) address: SocketAddr,
}

impl Proxy {
    /// Starts a proxy in front of the server at `upstream`.
    pub(crate) fn start(upstream: SocketAddr) -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let (state, seen) = watch::channel(Weather::Fine);
        let address =
            runtime.block_on(proxy::start(upstream, |client, server| carry(client, server, seen)))?;
        Ok(Self { runtime: Some(runtime), weather: state, address })
    }

    pub(crate) fn set(&self, state: Weather) {
        self.weather.send_replace(state);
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
enum End {
    Closed,
    Reset,
}

async fn carry(client: TcpStream, server: TcpStream, state: watch::Receiver<Weather>) {
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, to_server) = server.into_split();
    let mut response_state = state.clone();
    let end = tokio::select! {
        end = requests(&mut from_client, to_server, state) => end,
        end = answers(&mut from_server, &mut to_client, &mut response_state) => end,
    };
    if end == End::Reset {
        // With a linger time of zero, closing the connection resets it.
        let stream: &TcpStream = from_client.as_ref();
        let _ = stream.set_zero_linger();
    }
}

async fn requests(
    client: &mut OwnedReadHalf,
    server: OwnedWriteHalf,
    mut state: watch::Receiver<Weather>,
) -> End {
    let (mut buffer, mut server) = (vec![0; 64 * 1024], Some(server));
    loop {
        let count = tokio::select! {
            read = client.read(&mut buffer) => match read {
                Ok(count @ 1..) => count,
                _ => return End::Closed,
            },
            () = closes_server_side(&mut state), if server.is_some() => {
                server = None;
                continue;
            }
        };
        let now = *state.borrow_and_update();
        let pass = match now {
            Weather::Swallow => {
                server = None;
                false
            }
            Weather::ResetBeforeRequest => return End::Reset,
            Weather::DeliverLate(delay) => {
                if let Some(mut server) = server {
                    buffer.truncate(count);
                    tokio::spawn(async move {
                        tokio::time::sleep(delay).await;
                        // The server may have closed the connection meanwhile.
                        let _ = server.write_all(&buffer).await;
                    });
                }
                return End::Reset;
            }
            Weather::DelayRequests(delay) => {
                tokio::time::sleep(delay).await;
                true
            }
            _ => true,
        };
        // Once a byte is missing, no later one may pass.
        if let Some(server) = server.as_mut().filter(|_| pass)
            && server.write_all(&buffer[..count]).await.is_err()
        {
            return End::Closed;
        }
        if now == Weather::ResetAfterRequest {
            return End::Reset;
        }
    }
}

/// Completes when the server's side of connections has to be closed.
async fn closes_server_side(state: &mut watch::Receiver<Weather>) {
    if state.wait_for(|state| *state == Weather::CloseServerSide).await.is_err() {
        std::future::pending::<()>().await;
    }
}

async fn answers(
    server: &mut OwnedReadHalf,
    client: &mut OwnedWriteHalf,
    state: &mut watch::Receiver<Weather>,
) -> End {
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let count = match server.read(&mut buffer).await {
            Ok(count @ 1..) => count,
            // The server closed its side because of the injected fault, which the client must not notice.
            _ if matches!(*state.borrow(), Weather::CloseServerSide | Weather::Swallow) => {
                std::future::pending().await
            }
            _ => return End::Closed,
        };
        let now = *state.borrow_and_update();
        match now {
            Weather::Swallow | Weather::CloseServerSide => std::future::pending().await,
            Weather::LoseAnswers => {
                let _ = state.wait_for(|state| *state != Weather::LoseAnswers).await;
                return End::Reset;
            }
            Weather::DelayAnswers(delay) => tokio::time::sleep(delay).await,
            _ => {}
        }
        if client.write_all(&buffer[..count]).await.is_err() {
            return End::Closed;
        }
    }
}
