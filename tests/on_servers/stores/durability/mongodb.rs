//! MongoDB has no setting that ignores `j: true`, so the controls have a proxy that turns it off.

use std::io;

use lockattr::store::MongoDbStore;
use mongodb::Client;
use mongodb::bson::doc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{Ack, check, start};
use crate::servers::mongodb::MongoDb;
use crate::servers::{Server, proxy};

/// `j: true` in BSON.
const JOURNALED: &[u8] = b"\x08j\0\x01";

async fn forward_without_journal(client: TcpStream, server: TcpStream) -> io::Result<()> {
    let (mut requests, mut to_client) = client.into_split();
    let (mut responses, mut to_server) = server.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut responses, &mut to_client).await });

    loop {
        // A message begins with its length, which includes these four bytes.
        let length = requests.read_u32_le().await?;
        let mut message = length.to_le_bytes().to_vec();
        message.resize(length as usize, 0);
        requests.read_exact(&mut message[4..]).await?;

        if let Some(at) = message.windows(JOURNALED.len()).rposition(|bytes| bytes == JOURNALED) {
            message[at + JOURNALED.len() - 1] = 0;
        }
        to_server.write_all(&message).await?;
    }
}

async fn connect(server: &Server, expected: Ack) -> MongoDbStore {
    let mut address = server.endpoint.address();
    if expected == Ack::Early {
        address = proxy::start(address, forward_without_journal).await.unwrap();
    }
    let url = format!("{}&serverSelectionTimeoutMS=30000", server.url_at(address));
    MongoDbStore::connect(&url).await.unwrap()
}

#[tokio::test]
async fn standalone() {
    for expected in [Ack::AfterSync, Ack::Early] {
        let (disk, server) = start(MongoDb::standalone(&[]));
        check(&disk, connect(&server, expected).await, expected).await;
    }
}

mod release_check {
    use super::*;

    #[tokio::test]
    async fn replica_set() {
        for expected in [Ack::AfterSync, Ack::Early] {
            let (disk, server) = start(MongoDb::default());
            if expected == Ack::Early {
                // By default, a majority implies the journal.
                let admin = Client::with_uri_str(server.url()).await.unwrap().database("admin");
                let response = admin.run_command(doc! {"replSetGetConfig": 1}).await.unwrap();
                let mut config = response.get_document("config").unwrap().clone();
                config.insert("writeConcernMajorityJournalDefault", false);
                admin.run_command(doc! {"replSetReconfig": config, "force": true}).await.unwrap();
            }
            check(&disk, connect(&server, expected).await, expected).await;
        }
    }
}
