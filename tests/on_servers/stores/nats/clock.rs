//! A proxy that sets the server's time forward. The dates of its messages stay, so they look older.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};

use jiff::SignedDuration;
use jiff::civil::DateTime;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, copy};
use tokio::net::TcpStream;

use crate::servers::{Server, proxy};

pub(crate) struct ShiftedServer {
    pub(crate) address: SocketAddr,
    minutes: Arc<AtomicI64>,
}

impl ShiftedServer {
    pub(crate) async fn start(server: &Server) -> Self {
        let minutes = Arc::<AtomicI64>::default();
        let shift = Arc::clone(&minutes);
        let forward = async move |client: TcpStream, server: TcpStream| {
            let (mut requests, mut client) = client.into_split();
            let (responses, mut server) = server.into_split();
            tokio::spawn(async move { copy(&mut requests, &mut server).await });

            let mut responses = BufReader::new(responses);
            let mut line = String::new();
            while let Ok(1..) = responses.read_line(&mut line).await {
                client.write_all(shifted(&line, shift.load(SeqCst)).as_bytes()).await.ok();
                line.clear();
            }
        };

        Self { address: proxy::start(server.endpoint.address(), forward).await.unwrap(), minutes }
    }

    pub(crate) fn forward(&self, minutes: u32) {
        self.minutes.fetch_add(minutes.into(), SeqCst);
    }
}

/// Keeps the line's length, which the protocol has announced.
fn shifted(line: &str, minutes: i64) -> String {
    const FIELD: &str = r#""ts":""#;
    let Some((before, after)) = line.rsplit_once(FIELD) else { return line.to_owned() };
    let (date, fraction) = after.split_at("2000-01-01T00:00:00".len());
    let date = date.parse::<DateTime>().unwrap() + SignedDuration::from_mins(minutes);
    format!("{before}{FIELD}{date}{fraction}")
}
