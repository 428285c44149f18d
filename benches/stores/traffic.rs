//! Counts what passes between a locker and its server.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use lockattr::Locker;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use crate::servers::{Failure, Server, proxy};

/// The bytes since the last reset, without TCP's headers.
#[derive(Default)]
pub(crate) struct Traffic {
    sent: AtomicUsize,
    received: AtomicUsize,
}

impl Traffic {
    pub(crate) async fn connect(server: &Server) -> Result<(Locker, Arc<Self>), Failure> {
        let traffic = Arc::new(Self::default());
        let counts = Arc::clone(&traffic);
        let address = proxy::start(server.endpoint.address(), move |client, server| async move {
            let (client, server) = (client.into_split(), server.into_split());
            tokio::join!(
                forward(client.0, server.1, &counts.sent),
                forward(server.0, client.1, &counts.received)
            )
        });
        Ok((Locker::connect(&server.url_at(address.await?)).await?, traffic))
    }

    /// Returns the bytes that the locker has sent and received, and resets both.
    pub(crate) fn take(&self) -> [usize; 2] {
        [&self.sent, &self.received].map(|bytes| bytes.swap(0, Ordering::Relaxed))
    }
}

async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, bytes: &AtomicUsize) -> io::Result<()> {
    let mut buffer = vec![0; 16 * 1024];
    while let length @ 1.. = from.read(&mut buffer).await? {
        bytes.fetch_add(length, Ordering::Relaxed);
        to.write_all(&buffer[..length]).await?;
    }
    Ok(())
}
