//! Counts the commands that clients send, without those that their scripts call.
//!
//! The server's own counters mix the two. `MONITOR` distinguishes them, but slows the server, so nothing else is
//! measured at the same time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use lockattr_peers::Failure;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

#[derive(Debug)]
pub(crate) struct Monitor {
    commands: Arc<AtomicU64>,
    reader: JoinHandle<()>,
}

impl Monitor {
    pub(crate) async fn start(server: SocketAddr) -> Result<Self, Failure> {
        let mut stream = BufReader::new(TcpStream::connect(server).await?);
        stream.write_all(b"MONITOR\r\n").await?;
        let commands = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&commands);
        let reader = tokio::spawn(async move {
            let mut line = Vec::new();
            while stream.read_until(b'\n', &mut line).await.is_ok_and(|length| length > 0) {
                // A line is `+1700000000.123456 [0 127.0.0.1:4711] "SET" …`; for a script's command, `lua` replaces
                // the address.
                let is_script =
                    line.split(|byte| *byte == b']').next().is_some_and(|head| head.ends_with(b" lua"));
                count.fetch_add(u64::from(!is_script), Ordering::Relaxed);
                line.clear();
            }
        });
        Ok(Self { commands, reader })
    }

    pub(crate) fn commands(&self) -> u64 {
        self.commands.load(Ordering::Relaxed)
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.reader.abort();
    }
}
