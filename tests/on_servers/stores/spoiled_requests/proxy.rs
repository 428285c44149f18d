//! A proxy that spoils one of the requests that name a key.
//!
//! It counts no others, since logins and heartbeats would shift the count from one run to the next.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use data_encoding::HEXLOWER;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::servers;

/// The start of an encrypted TLS record, which may name any key.
const TLS_DATA: [u8; 3] = [0x17, 0x03, 0x03];
/// Lets concurrent calls pile up behind a request, so that the store batches them.
const LATENCY: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The connection breaks before the request arrives.
    DropRequest,
    /// The connection breaks instead of delivering the response.
    LoseResponse,
    /// So do all other connections, and new ones too, until [`Proxy::heal`].
    LoseResponseBeforeOutage,
}

pub(super) struct Proxy {
    /// The start of every key, as text and in hexadecimal.
    stems: [String; 2],
    fault: Fault,
    /// The request to spoil, counted from 1.
    position: usize,
    is_armed: AtomicBool,
    requests: AtomicUsize,
    /// How many different keys the spoiled request has named.
    spoiled_keys: AtomicUsize,
    is_down: watch::Sender<bool>,
}

impl Proxy {
    /// Each key must be `stem` and one more letter.
    pub(super) async fn start(
        server: SocketAddr,
        stem: &str,
        fault: Fault,
        position: usize,
    ) -> io::Result<(Arc<Self>, SocketAddr)> {
        let proxy = Arc::new(Self {
            stems: [stem.to_owned(), HEXLOWER.encode(stem.as_bytes())],
            fault,
            position,
            is_armed: AtomicBool::new(false),
            requests: AtomicUsize::new(0),
            spoiled_keys: AtomicUsize::new(0),
            is_down: watch::Sender::new(false),
        });

        let shared = Arc::clone(&proxy);
        let address = servers::proxy::start(server, move |client, server| async move {
            let mut is_down = shared.is_down.subscribe();
            tokio::select! {
                biased;
                _ = is_down.wait_for(|is_down| *is_down) => {}
                _ = shared.forward(client, server) => {}
            }
        });
        Ok((proxy, address.await?))
    }

    /// Starts counting, once the client has connected.
    pub(super) fn arm(&self) {
        self.is_armed.store(true, SeqCst);
    }

    pub(super) fn has_spoiled(&self) -> bool {
        self.requests.load(SeqCst) >= self.position
    }

    pub(super) fn has_spoiled_batch(&self) -> bool {
        self.spoiled_keys.load(SeqCst) > 2
    }

    pub(super) fn is_down(&self) -> bool {
        *self.is_down.borrow()
    }

    pub(super) fn heal(&self) {
        self.is_down.send_replace(false);
    }

    async fn forward(&self, mut client: TcpStream, mut server: TcpStream) -> io::Result<()> {
        let mut request = Vec::with_capacity(1 << 16);
        let mut response = Vec::with_capacity(1 << 16);
        let mut loses_response = false;

        loop {
            request.clear();
            response.clear();

            tokio::select! {
                // A response that is already here belongs to an earlier request.
                biased;
                read = server.read_buf(&mut response) => {
                    if loses_response && self.fault == Fault::LoseResponseBeforeOutage {
                        self.is_down.send_replace(true);
                    }
                    if read? == 0 || loses_response {
                        return Ok(());
                    }
                    client.write_all(&response).await?;
                }
                read = client.read_buf(&mut request) => {
                    let position = self.count(&request);
                    let is_spoiled = position == Some(self.position);
                    if read? == 0 || is_spoiled && self.fault == Fault::DropRequest {
                        return Ok(());
                    }
                    loses_response |= is_spoiled;
                    server.write_all(&request).await?;

                    if position.is_some() {
                        tokio::time::sleep(LATENCY).await;
                    }
                }
            }
        }
    }

    /// Returns the position of `request`, if it names a key.
    fn count(&self, request: &[u8]) -> Option<usize> {
        let keys = self.keys_in(request);
        if !self.is_armed.load(SeqCst) || keys == 0 && !request.starts_with(&TLS_DATA) {
            return None;
        }

        let position = self.requests.fetch_add(1, SeqCst) + 1;
        if position == self.position {
            self.spoiled_keys.store(keys, SeqCst);
        }
        Some(position)
    }

    fn keys_in(&self, request: &[u8]) -> usize {
        let text = String::from_utf8_lossy(request).to_ascii_lowercase();
        let count = |stem: &String, letter_length: usize| {
            let letters = text.split(stem).skip(1).map(|rest| rest.get(..letter_length));
            letters.collect::<BTreeSet<_>>().len()
        };
        count(&self.stems[0], 1).max(count(&self.stems[1], 2))
    }
}
