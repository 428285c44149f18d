//! The driver with a member that reads everything, and says nothing or one thing.

use std::io::{self, Read, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use etcd_client::Client;

use super::connection::Connector;
use super::error::{Meaning, meaning, text};

/// Kinds of frames in HTTP/2.
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const PING: u8 = 6;
const GO_AWAY: u8 = 7;

struct Member {
    address: String,
    /// The kinds of the frames that it has received.
    frames: Arc<Mutex<Vec<u8>>>,
}

impl Member {
    /// Gives this answer to the first request of a connection, and then ends that.
    fn start(answer: Option<Vec<u8>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let member = Self { address, frames: Arc::default() };
        let frames = Arc::clone(&member.frames);
        thread::spawn(move || {
            for stream in listener.incoming() {
                // The client may end it at any time.
                serve(stream.unwrap(), &frames, answer.as_deref()).ok();
            }
        });
        member
    }

    /// Waits until it has received a frame of this kind.
    async fn gets(&self, kind: u8) {
        while !self.has(kind) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    fn has(&self, kind: u8) -> bool {
        self.frames.lock().unwrap().contains(&kind)
    }
}

fn serve(mut stream: TcpStream, frames: &Mutex<Vec<u8>>, answer: Option<&[u8]>) -> io::Result<()> {
    // The client begins with a text of this length, and the server with its settings, of which it has none.
    stream.read_exact(&mut [0; 24])?;
    stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0])?;
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head)?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        io::copy(&mut Read::take(&stream, length.into()), &mut io::sink())?;
        frames.lock().unwrap().push(head[3]);
        if let Some(answer) = answer.filter(|_| head[3] == HEADERS) {
            stream.write_all(answer)?;
            stream.shutdown(Shutdown::Write)?;
            // With something unread, the connection would break before the answer is there.
            return io::copy(&mut stream, &mut io::sink()).map(drop);
        }
    }
}

#[tokio::test]
async fn a_connection_that_breaks_is_no_refusal() {
    // Of the first request, as a server does that finds its client too busy, or not secure enough.
    for reason in [11, 12] {
        for answer in [
            vec![0, 0, 4, RESET, 0, 0, 0, 0, 1, 0, 0, 0, reason],
            vec![0, 0, 8, GO_AWAY, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, reason],
            vec![0, 0, 8, GO_AWAY, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, reason],
        ] {
            let member = Member::start(Some(answer));
            let mut client = Client::connect([&member.address], None).await.unwrap();
            let error = client.put("a", "", None).await.unwrap_err();
            assert_eq!(meaning(&error), Meaning::Unknown, "{error:?}");
        }
    }
}

/// The answer to the first request of a connection with which etcd refuses it.
fn refusal(code: &str, message: &str) -> Vec<u8> {
    // The status 200, and then fields as they are, each with its length.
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
async fn a_member_that_does_not_vote_is_left_for_the_next() {
    for (message, expected) in [
        ("etcdserver: rpc not supported for learner", Meaning::NotSent),
        ("etcdserver: authentication is not enabled", Meaning::Refused),
    ] {
        let member = Member::start(Some(refusal("9", message)));
        let mut client = Client::connect([&member.address], None).await.unwrap();
        let error = client.put("a", "", None).await.unwrap_err();
        assert_eq!(meaning(&error), expected, "{error:?}");
    }
}

/// etcd looks at its quota before a transaction and once more while it applies it, and says the same in both cases.
#[tokio::test]
async fn a_full_database_is_no_refusal() {
    let member = Member::start(Some(refusal("8", "etcdserver: mvcc: database space exceeded")));
    let mut client = Client::connect([&member.address], None).await.unwrap();
    let error = client.put("a", "", None).await.unwrap_err();
    assert_eq!(meaning(&error), Meaning::Unknown, "{error:?}");
    assert!(text(&error).contains("--auto-compaction-retention"), "{error:?}");
}

/// etcd closes a connection that is tested while nothing is asked on it.
#[tokio::test]
async fn only_a_connection_that_waits_for_an_answer_is_tested() {
    let member = Member::start(None);
    let client = Connector::new(None, None).unwrap().connect(&member.address).await.unwrap();
    let ask = || {
        let mut client = Client::clone(&client);
        tokio::spawn(async move { client.get("a", None).await.map(drop) })
    };
    let given_up = ask();
    member.gets(HEADERS).await;
    given_up.abort();
    member.gets(RESET).await;
    // A minute passes at once.
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(60)).await;
    tokio::time::resume();
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!member.has(PING));
    let _waits = ask();
    member.gets(PING).await;
}
