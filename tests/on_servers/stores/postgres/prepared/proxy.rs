//! A proxy that records the client's simple queries, and can rewrite them. It passes the login on, like a tunnel.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockattr::store::PostgresStore;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};

use crate::servers;
use crate::stores::postgres::server::Server;

/// Lets concurrent calls pile up behind a request, so that the store batches them.
const LATENCY: Duration = Duration::from_millis(2);

type Rewrite = dyn Fn(&str) -> String + Send + Sync;

pub(super) struct Proxy {
    pub(super) url: String,
    queries: Arc<Mutex<Vec<String>>>,
}

impl Proxy {
    pub(super) async fn recording(server: &Server) -> Self {
        Self::rewriting(server, str::to_owned).await
    }

    pub(super) async fn rewriting(
        server: &Server,
        rewrite: impl Fn(&str) -> String + Send + Sync + 'static,
    ) -> Self {
        let queries = Arc::<Mutex<Vec<String>>>::default();
        let recorded = Arc::clone(&queries);
        let rewrite: Arc<Rewrite> = Arc::new(move |query| {
            recorded.lock().unwrap().push(query.to_owned());
            rewrite(query)
        });

        let address =
            servers::proxy::start(server.0.endpoint.address(), move |mut client, mut server| async move {
                let (from_client, mut to_client) = client.split();
                let (mut from_server, to_server) = server.split();
                tokio::select! {
                    _ = forward(from_client, to_server, &*rewrite) => {}
                    _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
                }
            });
        Self { url: server.0.url_at(address.await.unwrap()) + "&lockattr_migrate=true", queries }
    }

    pub(super) async fn store(&self) -> PostgresStore {
        PostgresStore::connect(&self.url).await.unwrap()
    }

    /// The queries since the last call, as the client has sent them.
    pub(super) fn take_queries(&self) -> Vec<String> {
        std::mem::take(&mut self.queries.lock().unwrap())
    }
}

async fn forward(mut client: ReadHalf<'_>, mut server: WriteHalf<'_>, rewrite: &Rewrite) -> io::Result<()> {
    // The login message has no type.
    let mut kind = Vec::new();

    loop {
        let mut body = read_body(&mut client).await?;
        if kind == b"Q" {
            let query = String::from_utf8_lossy(&body[..body.len() - 1]);
            body = (rewrite(&query) + "\0").into_bytes();
            tokio::time::sleep(LATENCY).await;
        }

        let length = u32::try_from(body.len() + 4).unwrap().to_be_bytes();
        server.write_all(&[&kind, &length[..], &body].concat()).await?;
        kind = vec![client.read_u8().await?];
    }
}

async fn read_body(client: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut body = vec![0; client.read_u32().await? as usize - 4];
    client.read_exact(&mut body).await?;
    Ok(body)
}
