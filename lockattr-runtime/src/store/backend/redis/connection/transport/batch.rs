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

use super::batch_queue::{BatchGroupKey, BatchOp, MAX_BATCH_SIZE, QueuedRequest};
use super::link::{NodeConnection, no_response_error};
use super::node::Node;
use crate::error::StoreError;
use crate::lease::{Lease, Waiting};
use crate::rt::abandoned::{cancelled_error, run_until_abandoned};
use crate::store::backend::redis::codec;
use crate::store::backend::redis::queries::BATCH_SCRIPT;

/// Once this many requests are in flight on a connection, further ones are batched. Only a busy or distant server
/// reaches this number: at a latency of one millisecond it takes 32,000 requests a second.
const MIN_IN_FLIGHT_FOR_BATCHING: usize = 32;
/// Once this many batches are in flight, an additional one is started only when enough requests are queued to fill it.
const MAX_PARTIAL_BATCHES_IN_FLIGHT: usize = 2;
/// The maximum number of batches in flight. Further requests stay in the queue, where they can still be cancelled.
const MAX_BATCHES_IN_FLIGHT: usize = 256;

/// Whether the next request should be batched. That is so if the connection is busy, and also while any request is
/// still queued for a batch, because a release sent alone could overtake its own queued acquisition.
pub(super) fn should_batch(connection: &NodeConnection) -> bool {
    connection.requests_in_flight() >= MIN_IN_FLIGHT_FOR_BATCHING
        && !connection.is_sharded.load(Ordering::Relaxed)
        || !connection.batch_queue.lock().queued_requests.is_empty()
}

/// Sends a request in a batch, and waits for its response. Returns `None` if the request failed inside the batch. The
/// caller must then resend it alone, to get the server's error with a line number in the request's own script.
pub(super) async fn try_send_in_batch(
    node: &Arc<Node>,
    connection: &Arc<NodeConnection>,
    lease: &Lease,
    operation: BatchOp,
) -> Result<Option<Result<Value, RedisError>>, StoreError> {
    let keeper = node.get_or_start_keeper().map_err(StoreError::refused)?;
    let (responder, receiver) = oneshot::channel();
    let (sequence, is_sender_due) = {
        let mut queue = connection.batch_queue.lock();
        let sequence = queue.push_and_assign_sequence(QueuedRequest::new(lease, operation, responder))?;
        let is_due = queue.sender_task_count < MAX_PARTIAL_BATCHES_IN_FLIGHT
            || queue.sender_task_count < MAX_BATCHES_IN_FLIGHT
                && queue.queued_requests.len().is_multiple_of(MAX_BATCH_SIZE);
        queue.sender_task_count += usize::from(is_due);
        (sequence, is_due)
    };
    if is_sender_due {
        keeper.spawn(send_queued_batches(Arc::clone(node), Arc::clone(connection)));
    }
    let response = pin!(async { receiver.await.unwrap_or_else(|_| Err(no_response_error())) });
    let mut response = pin!(connection.await_response_unless_closed(response));
    if let Some(response) = run_until_abandoned(response.as_mut()).await {
        return Ok(response.transpose());
    }
    let is_cancelled = connection.batch_queue.lock().try_cancel(sequence);
    if is_cancelled { Err(cancelled_error()) } else { Ok(response.await.transpose()) }
}

/// Sends batches until the queue is empty.
async fn send_queued_batches(node: Arc<Node>, connection: Arc<NodeConnection>) {
    loop {
        let mut requests: Vec<_> = {
            let mut queue = connection.batch_queue.lock();
            let batch = queue.take_next_batch();
            if batch.is_empty() {
                queue.sender_task_count -= 1;
                return;
            }
            batch
        };
        requests.sort_by_key(|request| request.group_key);
        let command = |name: &str, script: &str| encode_batch_command(&node, name, script, &requests);
        match connection.run_script(&BATCH_SCRIPT, false, &command).await {
            Ok(Value::Array(response)) => distribute_batch_response(requests, response),
            Err(error) if error.is_io_error() => {
                for request in requests {
                    let _ = request.responder.send(Err(error.clone()));
                }
            }
            _ => distribute_batch_response(requests, Vec::new()),
        }
    }
}

fn encode_batch_command(node: &Node, name: &str, script: &str, requests: &[QueuedRequest]) -> Cmd {
    let mut command = Cmd::with_capacity(16 + 4 * requests.len(), 256 + 192 * requests.len());
    command.arg(name).arg(script);
    codec::append_key_count_and_keys(&mut command, requests.iter().map(|request| &*request.key));
    node.append_retention_and_release_channel(&mut command);
    command.arg(node.queue_grant_channel());
    let mut holder = None;
    for group in requests.chunk_by(|one, next| one.group_key == next.group_key) {
        match group[0].group_key {
            BatchGroupKey::Acquire { ttl, args: rules } => {
                codec::append_lease_options(command.arg("acquire").arg(group.len()).arg(ttl), rules);
            }
            BatchGroupKey::Release { min_hold, is_success } => {
                codec::append_min_hold_and_success_flag(
                    command.arg("release").arg(group.len()),
                    min_hold,
                    is_success,
                );
                command.arg("");
            }
        }
        for request in group {
            codec::append_owner(&mut command, request.owner);
            if request.is_release() {
                continue;
            }
            if holder.replace(&request.holder) == Some(&request.holder) {
                command.arg("");
            } else {
                codec::append_holder(&mut command, &request.holder);
            }
            match request.waiting {
                Some(Waiting { watch, asked, stays, .. }) => {
                    command.write_arg_fmt(format_args!(
                        "{watch} {} {}",
                        asked.as_nanos(),
                        codec::saturating_micros(stays)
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
fn distribute_batch_response(requests: Vec<QueuedRequest>, response: Vec<Value>) {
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
