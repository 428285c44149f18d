//! A loopback proxy that removes fields from the responses of a real etcd.
//!
//! A field is removed by giving it an unused number, so lengths and HTTP/2 flow control stay valid.

use std::collections::HashSet;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

const HTTP2_PREFACE: u64 = 24;
const DATA_FRAME: u8 = 0;
const GRPC_HEADER: usize = 5;
/// `TxnRequest.success`, `request_range`, `keys_only`.
const KEYS_ONLY: &[u8] = &[2, 1, 8];
/// `TxnResponse.responses`, `response_range`, `kvs`.
const PAIRS: &[u8] = &[3, 1, 2];
const VALUES: &[u8] = &[3, 1, 2, 5];
const LEASES: &[u8] = &[3, 1, 2, 6];
/// `LeaseGrantResponse.ID` and `TTL`.
const GRANTED_ID: &[u8] = &[2];
const GRANTED_TTL: &[u8] = &[3];
const UNUSED_FIELD: u8 = 15;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Omit {
    Nothing,
    /// What etcd 3.7.0 and 3.7.1 do.
    LeasesOfKeysOnlyReads,
    Leases,
    Values,
    GrantedIds,
    /// Every held key looks free.
    Markers,
}

pub(crate) struct Proxy {
    pub(crate) url: String,
    requests: Arc<AtomicUsize>,
}

impl Proxy {
    pub(crate) fn start(server: SocketAddr, omit: Omit) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("etcd://{}", listener.local_addr().unwrap());
        let requests = Arc::<AtomicUsize>::default();
        let count = Arc::clone(&requests);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let count = Arc::clone(&count);
                thread::spawn(move || serve(&client, &TcpStream::connect(server)?, omit, &count));
            }
        });
        Self { url, requests }
    }

    pub(crate) fn requests(&self) -> usize {
        self.requests.load(Ordering::SeqCst)
    }
}

fn serve(client: &TcpStream, mut server: &TcpStream, omit: Omit, requests: &AtomicUsize) -> io::Result<()> {
    io::copy(&mut client.take(HTTP2_PREFACE), &mut server)?;
    let keys_only = Mutex::new(HashSet::new());
    thread::scope(|scope| {
        scope.spawn(|| {
            forward(client, server, |stream, request| {
                requests.fetch_add(1, Ordering::SeqCst);
                if !find(request, KEYS_ONLY).is_empty() {
                    keys_only.lock().unwrap().insert(stream);
                }
            })
        });
        forward(server, client, |stream, response| {
            for field in omitted(response, omit, keys_only.lock().unwrap().remove(&stream)) {
                response[field.tag] = UNUSED_FIELD << 3 | response[field.tag] & 7;
            }
        })
    })
}

fn omitted(response: &[u8], omit: Omit, is_keys_only: bool) -> Vec<Field> {
    let is_marker = |pair: &Field| response[pair.body.clone()].windows(6).any(|part| part == b"/mark/");
    let is_grant = find(response, GRANTED_TTL).iter().any(|ttl| ttl.body.is_empty());
    match omit {
        Omit::LeasesOfKeysOnlyReads if is_keys_only => find(response, LEASES),
        Omit::Leases => find(response, LEASES),
        Omit::Values => find(response, VALUES),
        Omit::GrantedIds if is_grant => find(response, GRANTED_ID),
        Omit::Markers => find(response, PAIRS).into_iter().filter(is_marker).collect(),
        _ => Vec::new(),
    }
}

/// Copies frames, and passes each gRPC message to `edit` with its stream. The tests' messages fit in one frame.
fn forward(mut from: &TcpStream, mut to: &TcpStream, edit: impl Fn(u32, &mut [u8])) -> io::Result<()> {
    to.set_nodelay(true)?;
    let mut head = [0; 9];
    while from.read_exact(&mut head).is_ok() {
        let [high, middle, low, kind, _flags, stream @ ..] = head;
        let mut body = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
        from.read_exact(&mut body)?;
        if let Some(message) = body.get_mut(GRPC_HEADER..).filter(|_| kind == DATA_FRAME) {
            edit(u32::from_be_bytes(stream), message);
        }
        to.write_all(&[&head[..], &body].concat())?;
    }
    to.shutdown(Shutdown::Both)
}

/// The position of a protobuf field. An integer has an empty body.
struct Field {
    tag: usize,
    body: Range<usize>,
}

/// The fields at a path of field numbers.
fn find(message: &[u8], path: &[u8]) -> Vec<Field> {
    path.iter().fold(vec![Field { tag: 0, body: 0..message.len() }], |parents, number| {
        let children = parents.into_iter().flat_map(|Field { body, .. }| {
            let parent = &message[..body.end];
            std::iter::successors(field_at(parent, body.start), |last| field_at(parent, last.body.end))
        });
        children.filter(|field| message[field.tag] >> 3 == *number).collect()
    })
}

fn field_at(message: &[u8], tag: usize) -> Option<Field> {
    let (kind, rest) = message.get(tag..)?.split_first()?;
    let varint = &rest[..=rest.iter().position(|byte| *byte < 0x80)?];
    let length = match kind & 7 {
        0 => 0,
        2 => varint.iter().rev().fold(0, |length, byte| length << 7 | usize::from(byte & 0x7f)),
        _ => return None,
    };
    let start = tag + 1 + varint.len();
    let end = start.checked_add(length).filter(|end| *end <= message.len())?;
    Some(Field { tag, body: start..end })
}
