//! Under load, combines many requests into one script call, which saves the server and this process most of the
//! per-message cost.
//!
//! Invariant: a request that the server rejects in a batch is resent alone, which is safe since each names its owner. A
//! request that got no response is not resent.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use redis::{Cmd, RedisError, RedisWrite as _, Value};
use tokio::sync::oneshot;

use super::batch_queue::{BatchItem, BatchOp, BatchSection, MAX_BATCH_SIZE};
use super::link::{Link, no_response_error};
use super::node::Node;
use crate::error::StoreError;
use crate::lease::{Lease, Waiting};
use crate::store::backend::redis::codec;
use crate::store::backend::redis::queries::BATCH;

/// Once this many requests are in flight on a connection, further ones are batched. Only a busy or distant server
/// reaches this number: at a latency of one millisecond it takes 32,000 requests a second.
const BATCHING_THRESHOLD: usize = 32;
/// Once this many batches are in flight, an additional one is started only when enough requests are queued to fill it.
const MAX_PARTIAL_MESSAGES: usize = 2;
/// The maximum number of batches in flight. Further requests stay in the queue, where they can still be cancelled.
const MAX_MESSAGES: usize = 256;

/// Whether the next request should be batched. That is so if the connection is busy, and also while any request is
/// still queued for a batch, because a release sent alone could overtake its own queued acquisition.
pub(super) fn should_batch(connection: &Link) -> bool {
    connection.in_flight() >= BATCHING_THRESHOLD && !connection.is_sharded.load(Ordering::Relaxed)
        || !connection.batches.lock().waiting.is_empty()
}

/// Sends a request in a batch, and waits for its response. Returns `None` if the request failed inside the batch. The
/// caller must then resend it alone, to get the server's error with a line number in the request's own script.
pub(super) async fn send(
    node: &Arc<Node>,
    connection: &Arc<Link>,
    lease: &Lease,
    operation: BatchOp,
) -> Result<Option<Result<Value, RedisError>>, StoreError> {
    let keeper = node.keeper().map_err(StoreError::refused)?;
    let (responder, receiver) = oneshot::channel();
    let is_sender_due = {
        let mut queue = connection.batches.lock();
        queue.push(BatchItem::new(lease, operation, responder))?;
        let is_due = queue.senders < MAX_PARTIAL_MESSAGES
            || queue.senders < MAX_MESSAGES && queue.waiting.len().is_multiple_of(MAX_BATCH_SIZE);
        queue.senders += usize::from(is_due);
        is_due
    };
    if is_sender_due {
        keeper.spawn(drain_queue(Arc::clone(node), Arc::clone(connection)));
    }
    let response = pin!(async { receiver.await.unwrap_or_else(|_| Err(no_response_error())) });
    Ok(connection.wait_for(response).await.transpose())
}

/// Sends batches until the queue is empty.
async fn drain_queue(node: Arc<Node>, connection: Arc<Link>) {
    loop {
        let mut requests: Vec<_> = {
            let mut queue = connection.batches.lock();
            let batch = queue.next_batch();
            if batch.is_empty() {
                queue.senders -= 1;
                return;
            }
            batch
        };
        requests.sort_by_key(|request| request.section);
        let command = |name: &str, script: &str| encode(&node, name, script, &requests);
        match connection.run(&BATCH, false, &command).await {
            Ok(Value::Array(response)) => respond(requests, response),
            Err(error) if error.is_io_error() => {
                for request in requests {
                    let _ = request.responder.send(Err(error.clone()));
                }
            }
            _ => respond(requests, Vec::new()),
        }
    }
}

fn encode(node: &Node, name: &str, script: &str, requests: &[BatchItem]) -> Cmd {
    let mut command = Cmd::with_capacity(16 + 4 * requests.len(), 256 + 192 * requests.len());
    command.arg(name).arg(script);
    codec::put_keys(&mut command, requests.iter().map(|request| &*request.key));
    node.put_common_args(&mut command);
    command.arg(node.grant_channel());
    let mut holder = None;
    for group in requests.chunk_by(|one, next| one.section == next.section) {
        match group[0].section {
            BatchSection::Acquire { ttl, args: rules } => {
                codec::put_lease_args(command.arg("acquire").arg(group.len()).arg(ttl), rules);
            }
            BatchSection::Release { min_hold: keep } => {
                _ = command.arg("release").arg(group.len()).arg(keep).arg("");
            }
        }
        for request in group {
            codec::put_owner(&mut command, request.owner);
            if request.is_release() {
                continue;
            }
            if holder.replace(&request.holder) == Some(&request.holder) {
                command.arg("");
            } else {
                codec::put_holder(&mut command, &request.holder);
            }
            match request.waiting {
                Some(Waiting { watch, asked, stays, .. }) => {
                    command.write_arg_fmt(format_args!(
                        "{watch} {} {}",
                        asked.as_nanos(),
                        codec::micros(stays)
                    ));
                }
                None => _ = command.arg(""),
            }
        }
    }
    command
}

/// Splits the batch script's response, and sends each caller what the single-request script would have returned.
///
/// The response starts with the token of all ordinary grants. After it come a position and a response for each request
/// that was not an ordinary grant or release.
fn respond(requests: Vec<BatchItem>, response: Vec<Value>) {
    let mut response = response.into_iter().peekable();
    let token = response.next();
    for (request, position) in requests.into_iter().zip(1..) {
        let own = match response.next_if(|next| matches!(next, Value::Int(at) if *at == position)) {
            Some(_) => response.next().filter(|own| *own != Value::Nil),
            None if request.is_release() => token.as_ref().map(|_| Value::Int(1)),
            None => token.clone(),
        };
        let _ = request.responder.send(Ok(own));
    }
}
