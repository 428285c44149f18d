//! The lock operations. Each is one script, but for shared keys and reopened windows, whose rules are in `rules::ops`.
//!
//! Invariant: a grant or a renewal is answered only when as many replicas have it as the options demand.

use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, Value};

use crate::error::StoreError;
use crate::lease::{Acquired, AcquiredMany, FencingToken, Forced, Lease, Mode, Released, Renewed, Waiting};
use crate::store::adapter::cas;
use crate::store::backend::redis::codec::{self, put_keys};
use crate::store::backend::redis::connection::Connection;
use crate::store::backend::redis::connection::transport::batch_queue::Operation;
use crate::store::backend::redis::connection::transport::node::Node;
use crate::store::backend::redis::connection::transport::request::Answer;
use crate::store::backend::redis::queries::{ACQUIRE, FORCE, JOIN, LOOK, OPEN, RELEASE, RENEW};
use crate::store::contract::Store;
use crate::store::contract::store::release_one_by_one;
use crate::store::rules::group;

/// A waiter without a place in the queue asks once a second. The key has to stay open for longer than that, or the
/// waiter would never find it free.
const OPEN_FOR: Duration = Duration::from_millis(1_500);

pub(crate) async fn acquire(connection: &Arc<Connection>, lease: &Lease) -> Result<Acquired, StoreError> {
    check_delay(connection, std::slice::from_ref(lease))?;
    if lease.mode != Mode::Exclusive {
        return Box::pin(cas::acquire(connection, lease)).await;
    }
    if lease.once_per.is_some() && connection.node.replicas() > 0 {
        // Avoids a grant that would have to be undone. From Redis 7.2 this detects only disconnected replicas.
        let look = |command: &mut Cmd, _: &Node| put_keys(command, [&*lease.key]);
        connection.run(&lease.key, &LOOK, look).await?.copied(lease.ttl).await?;
    }
    codec::one(acquire_all(connection, std::slice::from_ref(lease)).await?, false)
}

pub(crate) async fn join(
    connection: &Arc<Connection>,
    lease: &Lease,
    waiting: Waiting,
) -> Result<Acquired, StoreError> {
    check_delay(connection, std::slice::from_ref(lease))?;
    let has_place = waiting.watch != 0 && lease.once_per.is_none() && lease.mode == Mode::Exclusive;
    if !has_place || !has_queue(connection) || !connection.node.is_listening() {
        let answer = Box::pin(acquire(connection, lease)).await?;
        // Until the server has confirmed the subscription there is nothing to do: the next request gets a place.
        let may_come = connection.node.is_cluster() || has_queue(connection) && has_place;
        if !may_come && matches!(answer, Acquired::Taken { .. }) && !waiting.stays.is_zero() {
            let_others(connection, &lease.key).await;
        }
        return Ok(answer);
    }
    let answer = join_queue(connection, lease, waiting).await?;
    if matches!(answer, Acquired::Taken { queued: false, .. }) && !waiting.stays.is_zero() {
        // The queue is full.
        let_others(connection, &lease.key).await;
    }
    Ok(answer)
}

pub(crate) async fn renew(connection: &Arc<Connection>, lease: &Lease) -> Result<Renewed, StoreError> {
    if lease.mode != Mode::Exclusive {
        return Box::pin(cas::renew(connection, lease)).await;
    }
    let fill = |command: &mut Cmd, node: &Node| {
        put_keys(command, [&*lease.key]);
        command.arg(node.retention());
        codec::put_owner(command, lease.owner);
        command
            .arg(codec::micros(lease.ttl))
            .arg(lease.tokens.max(1))
            .arg(lease.token_floor.unwrap_or_default());
    };
    let answer = connection.run(&lease.key, &RENEW, fill).await?;
    let renewed = codec::renewed(&answer.value)?;
    if renewed != Renewed::Lost {
        answer.copied(lease.ttl).await?;
    }
    Ok(renewed)
}

pub(crate) async fn release(
    connection: &Arc<Connection>,
    lease: &Lease,
    keep: Option<Duration>,
) -> Result<Released, StoreError> {
    if lease.mode != Mode::Exclusive || lease.is_unused {
        return Box::pin(cas::release(connection, lease, keep)).await;
    }
    codec::released(&release_all(connection, std::slice::from_ref(lease), keep).await?)
}

pub(crate) async fn acquire_many(
    store: &impl Store,
    connection: &Arc<Connection>,
    leases: &[Lease],
) -> Result<AcquiredMany, StoreError> {
    check_delay(connection, leases)?;
    let at_once = !connection.is_split().await? && leases.len() > 1 && leases[0].mode == Mode::Exclusive;
    let answer = if at_once {
        acquire_all(connection, leases).await?
    } else {
        cas::acquire_one_by_one(store, connection, leases).await?
    };
    // A release tells nobody unless the record says that somebody waits.
    if let AcquiredMany::Taken { index, .. } = answer
        && !leases[index].waits.is_zero()
        && !connection.node.is_cluster()
    {
        let_others(connection, &leases[index].key).await;
    }
    Ok(answer)
}

pub(crate) async fn release_many(
    store: &impl Store,
    connection: &Arc<Connection>,
    leases: &[Lease],
    keep: Option<Duration>,
) -> Result<Vec<Released>, StoreError> {
    let has_script = |lease: &Lease| lease.mode == Mode::Exclusive && !lease.is_unused;
    if connection.is_split().await? || leases.len() < 2 || !leases.iter().all(has_script) {
        return release_one_by_one(store, leases, keep).await;
    }
    codec::released_all(&release_all(connection, leases, keep).await?, leases.len())
}

pub(crate) async fn force_release(
    connection: &Arc<Connection>,
    key: &str,
    token: FencingToken,
) -> Result<Forced, StoreError> {
    let fill = |command: &mut Cmd, node: &Node| {
        put_keys(command, [key]);
        node.put_ending(command);
        command.arg(token.get());
    };
    Ok(match codec::count(&connection.run(key, &FORCE, fill).await?.value)? {
        0 => Forced::Changed,
        1 => Forced::Released,
        _ => return Err(codec::unexpected()),
    })
}

/// Refuses a lock delay that is longer than the record stays.
fn check_delay(connection: &Arc<Connection>, leases: &[Lease]) -> Result<(), StoreError> {
    let retention = connection.node.retention().unsigned_abs();
    if leases.iter().all(|lease| lease.lock_delay.as_millis() <= u128::from(retention)) {
        return Ok(());
    }
    Err(StoreError::refused("the lock delay exceeds the store's retention; raise `retention`").lasting())
}

async fn acquire_all(connection: &Arc<Connection>, leases: &[Lease]) -> Result<AcquiredMany, StoreError> {
    let fill = |command: &mut Cmd, node: &Node| {
        put_keys(command, leases.iter().map(|lease| &*lease.key));
        node.put_ending(command);
        for lease in leases {
            codec::put_lease(command, lease);
        }
    };
    let answer = connection.run_or_batch(leases, Operation::Acquire(None), &ACQUIRE, fill).await?;
    look_at(connection, &answer, leases).await
}

/// Reads an answer. If holders who share the key keep a lease waiting, their record is marked, so that they let
/// nobody else in.
async fn look_at(
    connection: &Arc<Connection>,
    answer: &Answer,
    leases: &[Lease],
) -> Result<AcquiredMany, StoreError> {
    let mut acquired = codec::acquired(&answer.value, leases)?;
    match &mut acquired {
        AcquiredMany::Granted { .. } => answer.copied(leases[0].ttl).await?,
        AcquiredMany::Taken { index, holder, .. } => {
            if let Some(found) = holder.take() {
                if group::is_group(&found) {
                    // Boxed, as all that is rare, so that the futures of the usual requests stay small.
                    Box::pin(cas::wait_for_turns(connection, leases, *index)).await;
                }
                *holder = group::holder(&found);
            }
        }
        _ => {}
    }
    Ok(acquired)
}

/// The answer is a list, except for a single lease.
async fn release_all(
    connection: &Arc<Connection>,
    leases: &[Lease],
    keep: Option<Duration>,
) -> Result<Value, StoreError> {
    let fill = |command: &mut Cmd, node: &Node| {
        put_keys(command, leases.iter().map(|lease| &*lease.key));
        node.put_ending(command);
        command.arg(codec::micros_up(keep.unwrap_or_default()));
        for lease in leases {
            codec::put_owner(command, lease.owner);
        }
        if connection.node.is_cluster() {
            command.arg("1");
        }
    };
    let answer = connection.run_or_batch(leases, Operation::Release(keep), &RELEASE, fill).await?;
    if keep.is_some() {
        answer.copied(leases[0].ttl).await?;
    }
    Ok(answer.value)
}

/// A release that grants the key to the next waiter could not wait until replicas have that.
pub(crate) fn has_queue(connection: &Arc<Connection>) -> bool {
    !connection.node.is_cluster() && !connection.node.is_deaf() && connection.node.replicas() == 0
}

async fn join_queue(
    connection: &Arc<Connection>,
    lease: &Lease,
    waiting: Waiting,
) -> Result<Acquired, StoreError> {
    let fill = |command: &mut Cmd, node: &Node| {
        put_keys(command, [&*lease.key]);
        node.put_ending(command);
        codec::put_lease(command, lease);
        codec::put_waiting(command, node.turns(), waiting);
    };
    let answer = connection
        .run_or_batch(std::slice::from_ref(lease), Operation::Acquire(Some(waiting)), &JOIN, fill)
        .await?;
    let queued = codec::is_queued(&answer.value);
    codec::one(look_at(connection, &answer, std::slice::from_ref(lease)).await?, queued)
}

/// Leaves the key free between two holders for a while. Otherwise the queue would hand it on for ever, and a
/// waiter without a place in the queue would never get it.
async fn let_others(connection: &Arc<Connection>, key: &str) {
    let fill = |command: &mut Cmd, node: &Node| {
        put_keys(command, [key]);
        node.put_ending(command);
        command.arg(codec::micros(OPEN_FOR));
    };
    // If this fails, the waiter's next attempt repeats it.
    let _ = connection.run(key, &OPEN, fill).await;
}
