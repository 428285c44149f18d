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

/// How many requests may be in flight before further ones are batched. Only a busy or distant server gets there: at a
/// latency of one millisecond it takes 32,000 requests a second.
const BATCHING_THRESHOLD: usize = 32;
/// How many messages may be in flight while there are too few requests to fill the next one.
const MAX_PARTIAL_MESSAGES: usize = 2;
/// The most messages in flight. Further requests stay in the queue, where they can still be cancelled.
const MAX_MESSAGES: usize = 256;

/// Whether the next request should be batched. It must be while others are queued, so that a release does not overtake
/// its acquisition.
pub(super) fn should_batch(link: &Link) -> bool {
    link.in_flight() >= BATCHING_THRESHOLD && !link.is_sharded.load(Ordering::Relaxed)
        || !link.batches.lock().waiting.is_empty()
}

/// Sends a request in a batch. `None` if it failed there and must be resent alone, so that it gets the server's own
/// error, with the line number in its own script.
pub(super) async fn send(
    node: &Arc<Node>,
    link: &Arc<Link>,
    lease: &Lease,
    operation: BatchOp,
) -> Result<Option<Result<Value, RedisError>>, StoreError> {
    let keeper = node.keeper().map_err(StoreError::refused)?;
    let (responder, receiver) = oneshot::channel();
    let is_sender_due = {
        let mut queue = link.batches.lock();
        queue.push(BatchItem::new(lease, operation, responder))?;
        let is_due = queue.senders < MAX_PARTIAL_MESSAGES
            || queue.senders < MAX_MESSAGES && queue.waiting.len().is_multiple_of(MAX_BATCH_SIZE);
        queue.senders += usize::from(is_due);
        is_due
    };
    if is_sender_due {
        keeper.spawn(drain_queue(Arc::clone(node), Arc::clone(link)));
    }
    let response = pin!(async { receiver.await.unwrap_or_else(|_| Err(no_response_error())) });
    Ok(link.wait_for(response).await.transpose())
}

/// Sends batches until the queue is empty.
async fn drain_queue(node: Arc<Node>, link: Arc<Link>) {
    loop {
        let mut requests: Vec<_> = {
            let mut queue = link.batches.lock();
            let batch = queue.next_batch();
            if batch.is_empty() {
                queue.senders -= 1;
                return;
            }
            batch
        };
        requests.sort_by_key(|request| request.section);
        let command = |name: &str, script: &str| encode(&node, name, script, &requests);
        match link.run(&BATCH, false, &command).await {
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

/// Gives each request the response that its own script would have given.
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
