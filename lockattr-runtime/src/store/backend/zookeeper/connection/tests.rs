//! Tests sessions against a fake member that does nothing but open them.

use std::collections::BTreeSet;
use std::error::Error as _;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicI32, Ordering};
use std::thread;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);
/// The member's limits on session timeouts, in milliseconds.
const MIN_SESSION_MS: i32 = 60_000;
const MAX_SESSION_MS: i32 = 600_000;

struct FakeMember {
    address: String,
    max_session_ms: Arc<AtomicI32>,
    connections: Arc<Mutex<Vec<TcpStream>>>,
}

impl FakeMember {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let member = Self {
            address,
            max_session_ms: Arc::new(AtomicI32::new(MAX_SESSION_MS)),
            connections: Arc::default(),
        };
        let (longest, connections) = (Arc::clone(&member.max_session_ms), Arc::clone(&member.connections));
        thread::spawn(move || {
            for (number, stream) in (1..).zip(listener.incoming()) {
                let (stream, longest) = (stream.unwrap(), longest.load(Ordering::Relaxed));
                connections.lock().push(stream.try_clone().unwrap());
                thread::spawn(move || serve(stream, number, longest));
            }
        });
        member
    }

    fn hang_up(&self) {
        for connection in self.connections.lock().drain(..) {
            connection.shutdown(Shutdown::Both).ok();
        }
    }
}

/// Opens a session, and responds to every request with success. Does not resume sessions of earlier connections.
fn serve(mut stream: TcpStream, number: i64, longest: i32) -> io::Result<()> {
    // The timeout and session ID follow the protocol version and the last zxid that the client has seen.
    let handshake = receive(&mut stream)?;
    let (session_timeout, session) = (handshake[12..16].try_into().unwrap(), &handshake[16..24]);
    if session != [0; 8] {
        return Ok(());
    }
    let session_timeout = i32::from_be_bytes(session_timeout).clamp(MIN_SESSION_MS, longest);
    let password = [&16_i32.to_be_bytes()[..], &[0; 16]].concat();
    send(
        &mut stream,
        &[&[0; 4][..], &session_timeout.to_be_bytes(), &number.to_be_bytes(), &password[..], &[0]].concat(),
    )?;
    loop {
        let request = receive(&mut stream)?;
        // The request's ID, the last zxid, and no error.
        send(&mut stream, &[&request[..4], &[0; 12]].concat())?;
    }
}

fn receive(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut message = vec![0; usize::try_from(u32::from_be_bytes(length)).unwrap()];
    stream.read_exact(&mut message)?;
    Ok(message)
}

fn send(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u32::try_from(message.len()).unwrap();
    stream.write_all(&[&length.to_be_bytes()[..], message].concat())
}

fn marker(span: Duration) -> MarkerSessionRequirements {
    MarkerSessionRequirements { ttl: span, path_bytes: 40, session: None }
}

async fn connection(member: &FakeMember) -> Connection {
    Connection::connect_and_probe_session_limits(Client::connector(), member.address.clone()).await.unwrap()
}

#[tokio::test]
async fn a_session_in_use_is_remembered_however_many_open_after_it() {
    let member = FakeMember::start();
    let connection = connection(&member).await;
    let session =
        async || connection.get_or_open_connected_client(Some(marker(MINUTE))).await.unwrap().session_id().0;
    let used = session().await;
    for _ in 0..MAX_RECENT_SESSIONS / 2 {
        connection.open_session(MINUTE).await.unwrap();
    }
    assert_eq!(session().await, used);
    for _ in 0..MAX_RECENT_SESSIONS / 2 {
        connection.open_session(MINUTE).await.unwrap();
    }
    assert!(connection.is_recent_own_session(used));
}

#[tokio::test]
async fn a_marker_is_rejected_if_the_member_allows_only_shorter_sessions() {
    let member = FakeMember::start();
    let connection = connection(&member).await;
    member.max_session_ms.store(MIN_SESSION_MS * 2, Ordering::Relaxed);
    assert!(connection.get_or_open_connected_client(Some(marker(MINUTE / 2))).await.is_ok());
    let error = connection.get_or_open_connected_client(Some(marker(MINUTE * 3))).await.unwrap_err();
    let why = error.source().unwrap().to_string();
    assert!(why.contains("`maxSessionTimeout`") && !error.is_unknown(), "{why}");
}

#[tokio::test]
async fn sessions_from_before_a_process_pause_get_no_more_markers() {
    let member = FakeMember::start();
    let connection = connection(&member).await;
    let session =
        async || connection.get_or_open_connected_client(Some(marker(MINUTE))).await.unwrap().session_id().0;
    let before = session().await;
    assert!(session().await == before && connection.is_recent_own_session(before));
    let resumed = Moment::now() + connection.session_timeout_margin();
    connection.pool().sessions.retain(|session| !session.should_leave_pool(resumed));
    assert_ne!(session().await, before);
    assert!(connection.is_recent_own_session(before), "nobody else removes the marks that it has");
}

#[tokio::test]
async fn only_new_markers_fill_a_session() {
    let member = FakeMember::start();
    let connection = connection(&member).await;
    let write = async |session| {
        let marker =
            MarkerSessionRequirements { ttl: MINUTE, path_bytes: MAX_SESSION_PATH_BYTES / 2, session };
        connection.get_or_open_connected_client(Some(marker)).await.unwrap().session_id().0
    };
    let first = write(None).await;
    assert_eq!([write(Some(first)).await, write(Some(first)).await, write(None).await], [first; 3]);
    assert_ne!(write(None).await, first);
}

#[tokio::test]
async fn a_session_that_cannot_reconnect_is_replaced() {
    let member = FakeMember::start();
    let connection = connection(&member).await;
    for span in [None, Some(marker(MINUTE))] {
        let before = connection.get_or_open_connected_client(span).await.unwrap();
        let mut states = before.state_watcher();
        member.hang_up();
        assert_eq!(states.changed().await, SessionState::Disconnected);
        assert_ne!(
            connection.get_or_open_connected_client(span).await.unwrap().session_id(),
            before.session_id()
        );
    }
}

#[tokio::test]
async fn leases_of_all_lengths_share_a_dozen_sessions() {
    let member = FakeMember::start();
    let connection = connection(&member).await;
    let TtlRange { min, max } = connection.ttl_range();
    let mut lengths = BTreeSet::new();
    for seconds in min.as_secs()..=max.as_secs() {
        let span = Duration::from_secs(seconds);
        let session_timeout = connection.session_timeout_for(span);
        assert!(
            session_timeout >= span + connection.session_timeout_margin(),
            "{span:?}: {session_timeout:?}"
        );
        lengths.insert(session_timeout);
    }
    assert!(lengths.len() <= 12, "{lengths:?}");
}
