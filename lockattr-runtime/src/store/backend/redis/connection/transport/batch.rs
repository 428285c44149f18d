//! Sends requests together when there are many at once: one script then does what each of them would have done. That saves
//! the server and this process most of what a message costs.
//!
//! Invariant: a request that the server refuses in a batch is sent again alone, which is safe since each names its owner. One
//! without an answer is not.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use redis::{Arg, Cmd, RedisError, Value};
use tokio::sync::oneshot;

use super::batch_queue::{MOST, Request};
use super::link::{Link, no_answer};
use crate::error::StoreError;
use crate::rt::keeper::Keeper;
use crate::store::backend::redis::queries::BATCH;

/// How many requests may be unanswered before further ones are sent together. So many are under way at once only if the
/// server is busy or far: at a distance of a millisecond it takes 32,000 requests a second.
const FEW: usize = 32;
/// How many messages may be under way while there are too few requests to fill the next one.
const MESSAGES: usize = 2;
/// The most messages in flight. Further requests stay in the queue, where they can still be cancelled.
const MAX_MESSAGES: usize = 256;

/// Whether so many requests are unanswered that the next one is to be sent together with others. While some wait it does not
/// overtake them, since it may be the release for one of them.
pub(super) fn is_due(link: &Link) -> bool {
    link.unanswered() >= FEW && !link.is_sharded.load(Ordering::Relaxed)
        || !link.batches.queue().waiting.is_empty()
}

/// Sends `command`, which runs the script of the name `part`, together with others. `None` if it has to be sent alone: it is
/// about several keys, or failed, and then gets the server's own error, with the line of its own script.
pub(super) async fn ask(
    link: &Arc<Link>,
    keeper: &Keeper,
    part: &'static str,
    command: Cmd,
) -> Result<Option<Result<Value, RedisError>>, StoreError> {
    if behind(&command, 2).next() != Some(b"1") {
        return Ok(None);
    }
    let (answer, answered) = oneshot::channel();
    let is_sender_due = {
        let mut queue = link.batches.queue();
        queue.push(Request { part, command, answer })?;
        let is_due = queue.senders < MESSAGES
            || queue.senders < MAX_MESSAGES && queue.waiting.len().is_multiple_of(MOST);
        queue.senders += usize::from(is_due);
        is_due
    };
    if is_sender_due {
        keeper.spawn(send_waiting(Arc::clone(link)));
    }
    let answer = pin!(async { answered.await.unwrap_or_else(|_| Err(no_answer())) });
    Ok(link.wait_for(answer).await.transpose())
}

/// Sends what waits, until nothing does.
async fn send_waiting(link: Arc<Link>) {
    loop {
        let mut requests: Vec<_> = {
            let mut queue = link.batches.queue();
            let batch = queue.next_batch();
            if batch.is_empty() {
                queue.senders -= 1;
                return;
            }
            batch
        };
        // Releases come last: they write even if memory is full, and after that Redis would let new locks do so, too.
        requests.sort_by_key(|request| request.part == "release");
        let command = |verb: &str, script: &str| together(verb, script, &requests);
        let mut answers = match link.run(&BATCH, false, &command).await {
            Ok(Value::Array(answers)) => answers.into_iter(),
            Err(error) if error.is_io_error() => {
                for request in requests {
                    let _ = request.answer.send(Err(error.clone()));
                }
                continue;
            }
            _ => Vec::new().into_iter(),
        };
        for request in requests {
            let answer = answers.next().filter(|answer| *answer != Value::Nil);
            let _ = request.answer.send(Ok(answer));
        }
    }
}

/// The command that carries all these requests.
fn together(verb: &str, script: &str, requests: &[Request]) -> Cmd {
    let mut command = Cmd::with_capacity(12 * requests.len(), 256 * requests.len());
    command.arg(verb).arg(script).arg(requests.len());
    for key in requests.iter().filter_map(|request| behind(&request.command, 3).next()) {
        command.arg(key);
    }
    for Request { part, command: one, .. } in requests {
        command.arg(part).arg(behind(one, 4).count());
        behind(one, 4).for_each(|argument| {
            command.arg(argument);
        });
    }
    command
}

/// The arguments of a command after the first `count`. They are the verb, the script, the number of keys, the key, and what
/// the script gets.
fn behind(command: &Cmd, count: usize) -> impl Iterator<Item = &[u8]> {
    let all = command.args_iter().skip(count);
    all.filter_map(|argument| if let Arg::Simple(bytes) = argument { Some(bytes) } else { None })
}
