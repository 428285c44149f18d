//! Tests the driver against a fake member that reads everything, and sends either nothing or one fixed response.

use std::io::{self, Read, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use etcd_client::Client;

use super::connection::Connector;
use super::error::{FailedRequestOutcome, classify, error_message};

/// Kinds of frames in HTTP/2.
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const PING: u8 = 6;
const GO_AWAY: u8 = 7;

struct FakeMember {
    address: String,
    /// The kinds of the HTTP/2 frames that this member has received.
    frames: Arc<Mutex<Vec<u8>>>,
}

impl FakeMember {
    /// Sends `response` to the first request of each connection, and then closes the connection.
    fn start(response: Option<Vec<u8>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let member = Self { address, frames: Arc::default() };
        let frames = Arc::clone(&member.frames);
        thread::spawn(move || {
            for stream in listener.incoming() {
                // Ignore errors, because the client may close the connection at any time.
                serve(stream.unwrap(), &frames, response.as_deref()).ok();
            }
        });
        member
    }

    /// Waits until this member has received a frame of the given kind.
    async fn wait_for_frame(&self, kind: u8) {
        while !self.has_received(kind) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    fn has_received(&self, kind: u8) -> bool {
        self.frames.lock().unwrap().contains(&kind)
    }
}

fn serve(mut stream: TcpStream, frames: &Mutex<Vec<u8>>, response: Option<&[u8]>) -> io::Result<()> {
    // Reads the client's 24-byte preface, and sends an empty `SETTINGS` frame.
    stream.read_exact(&mut [0; 24])?;
    stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0])?;
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head)?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        io::copy(&mut Read::take(&stream, length.into()), &mut io::sink())?;
        frames.lock().unwrap().push(head[3]);
        if let Some(response) = response.filter(|_| head[3] == HEADERS) {
            stream.write_all(response)?;
            stream.shutdown(Shutdown::Write)?;
            // Closing with unread data would reset the connection before the response arrives.
            return io::copy(&mut stream, &mut io::sink()).map(drop);
        }
    }
}

#[tokio::test]
async fn a_broken_connection_leaves_the_outcome_unknown() {
    // The HTTP/2 error codes `ENHANCE_YOUR_CALM` and `INADEQUATE_SECURITY`, in response to the first request.
    for reason in [11, 12] {
        for response in [
            vec![0, 0, 4, RESET, 0, 0, 0, 0, 1, 0, 0, 0, reason],
            vec![0, 0, 8, GO_AWAY, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, reason],
            vec![0, 0, 8, GO_AWAY, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, reason],
        ] {
            let member = FakeMember::start(Some(response));
            let mut client = Client::connect([&member.address], None).await.unwrap();
            let error = client.put("a", "", None).await.unwrap_err();
            assert_eq!(classify(&error), FailedRequestOutcome::Unknown, "{error:?}");
        }
    }
}

/// The frame with which etcd rejects the first request of a connection.
fn rejection_frame(code: &str, message: &str) -> Vec<u8> {
    // HPACK: status 200, and then literal fields, each with its length.
    let mut block = vec![0x88];
    for (name, value) in
        [("content-type", "application/grpc"), ("grpc-status", code), ("grpc-message", message)]
    {
        block.push(0);
        for text in [name, value] {
            block.push(u8::try_from(text.len()).unwrap());
            block.extend(text.as_bytes());
        }
    }
    let length = u8::try_from(block.len()).unwrap();
    [vec![0, 0, length, HEADERS, 5, 0, 0, 0, 1], block].concat()
}

#[tokio::test]
async fn a_request_that_a_learner_rejects_counts_as_not_sent() {
    for (message, expected) in [
        ("etcdserver: rpc not supported for learner", FailedRequestOutcome::NotSent),
        ("etcdserver: authentication is not enabled", FailedRequestOutcome::Rejected),
    ] {
        let member = FakeMember::start(Some(rejection_frame("9", message)));
        let mut client = Client::connect([&member.address], None).await.unwrap();
        let error = client.put("a", "", None).await.unwrap_err();
        assert_eq!(classify(&error), expected, "{error:?}");
    }
}

/// etcd checks its quota both before a transaction and while applying it, and returns the same error in both cases.
#[tokio::test]
async fn a_full_database_leaves_the_outcome_unknown() {
    let member = FakeMember::start(Some(rejection_frame("8", "etcdserver: mvcc: database space exceeded")));
    let mut client = Client::connect([&member.address], None).await.unwrap();
    let error = client.put("a", "", None).await.unwrap_err();
    assert_eq!(classify(&error), FailedRequestOutcome::Unknown, "{error:?}");
    assert!(error_message(&error).contains("--auto-compaction-retention"), "{error:?}");
}

/// etcd closes a connection that is pinged while it has no request in flight.
#[tokio::test]
async fn only_a_connection_with_a_request_in_flight_is_pinged() {
    let member = FakeMember::start(None);
    let client = Connector::new(None, None).unwrap().connect(&member.address).await.unwrap();
    let send = || {
        let mut client = Client::clone(&client);
        tokio::spawn(async move { client.get("a", None).await.map(drop) })
    };
    let cancelled = send();
    member.wait_for_frame(HEADERS).await;
    cancelled.abort();
    member.wait_for_frame(RESET).await;
    // Pause tokio's clock, so that the minute of sleep passes instantly.
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(60)).await;
    tokio::time::resume();
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!member.has_received(PING));
    let _waits = send();
    member.wait_for_frame(PING).await;
}
