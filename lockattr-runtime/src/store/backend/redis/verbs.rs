//! The verbs of the store. Each is one script, but for shared keys and reopened windows, whose rules are in `rules::ops`.
//!
//! Invariant: a grant or a renewal is answered only when as many replicas have it as the options demand.

use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, Value};

use super::connection::Connection;
use super::copies::Answer;
use super::link::Link;
use super::queries::{ACQUIRE, FORCE, JOIN, LOOK, OPEN, RELEASE, RENEW};
use super::{DEFAULT_PREFIX, RedisStore, codec, error, put_keys, records};
use crate::error::StoreError;
use crate::lease::{
    Acquired, AcquiredMany, FencingToken, Forced, Lease, Mode, Record, Released, Renewed, Reopened, Waiting,
};
use crate::store::adapter::cas;
use crate::store::contract::store::release_one_by_one;
use crate::store::contract::{Audit, Feature, Store, Watch};
use crate::store::rules::group;
use crate::store::rules::ops::Reopen;

/// A waiter without a place in the queue asks once a second. The key has to stay open for longer than that, or the
/// waiter would never find it free.
const OPEN_FOR: Duration = Duration::from_millis(1_500);

impl RedisStore {
    /// Refuses a lock delay that is longer than the record stays.
    fn check_delay(&self, leases: &[Lease]) -> Result<(), StoreError> {
        let retention = self.0.retention().unsigned_abs();
        if leases.iter().all(|lease| lease.lock_delay.as_millis() <= u128::from(retention)) {
            return Ok(());
        }
        Err(StoreError::refused(
            "the lock delay is longer than the store keeps its records; raise `retention`",
        )
        .lasting())
    }

    async fn acquire_all(&self, leases: &[Lease]) -> Result<AcquiredMany, StoreError> {
        let fill = |command: &mut Cmd, node: &Connection| {
            put_keys(command, leases.iter().map(|lease| &*lease.key));
            node.put_ending(command);
            for lease in leases {
                codec::put_lease(command, lease);
            }
        };
        self.look_at(&self.0.run(&leases[0].key, &ACQUIRE, fill).await?, leases).await
    }

    /// Reads an answer. If holders who share the key keep a lease waiting, their record is marked, so that they let
    /// nobody else in.
    async fn look_at(&self, answer: &Answer, leases: &[Lease]) -> Result<AcquiredMany, StoreError> {
        let mut acquired = codec::acquired(&answer.value, leases)?;
        match &mut acquired {
            AcquiredMany::Granted { .. } => answer.copied(leases[0].ttl).await?,
            AcquiredMany::Taken { index, holder, .. } => {
                if let Some(found) = holder.take() {
                    if group::is_group(&found) {
                        // Boxed, as all that is rare, so that the futures of the usual requests stay small.
                        Box::pin(cas::wait_for_turns(&self.0, leases, *index)).await;
                    }
                    *holder = group::holder(&found);
                }
            }
            _ => {}
        }
        Ok(acquired)
    }

    /// The answer is a list, except for a single lease.
    async fn release_all(&self, leases: &[Lease], keep: Option<Duration>) -> Result<Value, StoreError> {
        let fill = |command: &mut Cmd, node: &Connection| {
            put_keys(command, leases.iter().map(|lease| &*lease.key));
            node.put_ending(command);
            command.arg(codec::micros_up(keep.unwrap_or_default()));
            for lease in leases {
                codec::put_owner(command, lease.owner);
            }
            if self.0.is_cluster() {
                command.arg("1");
            }
        };
        let answer = self.0.run(&leases[0].key, &RELEASE, fill).await?;
        if keep.is_some() {
            answer.copied(leases[0].ttl).await?;
        }
        Ok(answer.value)
    }

    /// A release that grants the key to the next waiter could not wait until replicas have that.
    fn has_queue(&self) -> bool {
        !self.0.is_cluster() && !self.0.is_deaf() && self.0.replicas() == 0
    }

    /// Asks for a lease, or for a place in the queue. Its turn is told on the connection that is asked, if that belongs to a
    /// runtime, and otherwise to the keeper.
    pub(super) async fn join_over(
        &self,
        link: Arc<Link>,
        lease: &Lease,
        waiting: Waiting,
    ) -> Result<Acquired, StoreError> {
        let waiters = link.waiters.clone();
        let channel = waiters.as_ref().map_or(self.0.turns(), |waiters| &waiters.channel);
        let fill = |command: &mut Cmd, node: &Connection| {
            put_keys(command, [&*lease.key]);
            node.put_ending(command);
            codec::put_lease(command, lease);
            codec::put_waiting(command, channel, waiting);
        };
        if let Some(waiters) = &waiters {
            // Before the request, since the turn may come as soon as the answer.
            waiters.add(lease, waiting);
        }
        let answer = self.0.send_over(link, &JOIN, false, &fill).await?;
        let answer = answer.map_err(|error| error::of_request(&error, Some(&JOIN)))?;
        let queued = codec::is_queued(&answer.value);
        if let Some(waiters) = waiters.filter(|_| !queued) {
            waiters.remove(lease.owner);
        }
        codec::one(self.look_at(&answer, std::slice::from_ref(lease)).await?, queued)
    }

    /// Leaves the key free between two holders for a while. Otherwise the queue would hand it on for ever, and a
    /// waiter without a place in the queue would never get it.
    async fn let_others(&self, key: &str) {
        let fill = |command: &mut Cmd, node: &Connection| {
            put_keys(command, [key]);
            node.put_ending(command);
            command.arg(codec::micros(OPEN_FOR));
        };
        // If this fails, the waiter's next attempt repeats it.
        let _ = self.0.run(key, &OPEN, fill).await;
    }
}

impl Store for RedisStore {
    fn name(&self) -> &'static str {
        "redis"
    }

    fn default_prefix(&self) -> &'static str {
        DEFAULT_PREFIX
    }

    fn supports(&self, feature: Feature) -> bool {
        match feature {
            Feature::AtomicMany => !self.0.is_cluster(),
            Feature::Queue => self.has_queue(),
            Feature::Watch => !self.0.is_deaf(),
            _ => feature.is_of_records(),
        }
    }

    fn offsets_windows(&self) -> bool {
        true
    }

    async fn acquire(&self, lease: &Lease) -> Result<Acquired, StoreError> {
        self.check_delay(std::slice::from_ref(lease))?;
        if lease.mode != Mode::Exclusive {
            return Box::pin(cas::acquire(&self.0, lease)).await;
        }
        if lease.once_per.is_some() && self.0.replicas() > 0 {
            // Avoids a grant that would have to be undone. From Redis 7.2 this detects only disconnected replicas.
            let look = |command: &mut Cmd, _: &Connection| put_keys(command, [&*lease.key]);
            self.0.run(&lease.key, &LOOK, look).await?.copied(lease.ttl).await?;
        }
        codec::one(self.acquire_all(std::slice::from_ref(lease)).await?, false)
    }

    async fn join(&self, lease: &Lease, waiting: Waiting) -> Result<Acquired, StoreError> {
        self.check_delay(std::slice::from_ref(lease))?;
        let has_place = waiting.watch != 0 && lease.once_per.is_none() && lease.mode == Mode::Exclusive;
        if !has_place || !self.has_queue() || !self.0.is_listening() {
            let answer = Box::pin(self.acquire(lease)).await?;
            // Until the server has confirmed the subscription there is nothing to do: the next request gets a place.
            let may_come = self.0.is_cluster() || self.has_queue() && has_place;
            if !may_come && matches!(answer, Acquired::Taken { .. }) && !waiting.stays.is_zero() {
                self.let_others(&lease.key).await;
            }
            return Ok(answer);
        }
        let answer = self.join_over(self.0.nearest(self.0.link().await?), lease, waiting).await?;
        if matches!(answer, Acquired::Taken { queued: false, .. }) && !waiting.stays.is_zero() {
            // The queue is full.
            self.let_others(&lease.key).await;
        }
        Ok(answer)
    }

    async fn renew(&self, lease: &Lease) -> Result<Renewed, StoreError> {
        if lease.mode != Mode::Exclusive {
            return Box::pin(cas::renew(&self.0, lease)).await;
        }
        let fill = |command: &mut Cmd, node: &Connection| {
            put_keys(command, [&*lease.key]);
            command.arg(node.retention());
            codec::put_owner(command, lease.owner);
            command
                .arg(codec::micros(lease.ttl))
                .arg(lease.tokens.max(1))
                .arg(lease.token_floor.unwrap_or_default());
        };
        let answer = self.0.run(&lease.key, &RENEW, fill).await?;
        let renewed = codec::renewed(&answer.value)?;
        if renewed != Renewed::Lost {
            answer.copied(lease.ttl).await?;
        }
        Ok(renewed)
    }

    async fn release(&self, lease: &Lease, keep: Option<Duration>) -> Result<Released, StoreError> {
        if lease.mode != Mode::Exclusive || lease.is_unused {
            return Box::pin(cas::release(&self.0, lease, keep)).await;
        }
        self.0.forget(lease.owner);
        codec::released(&self.release_all(std::slice::from_ref(lease), keep).await?)
    }

    async fn acquire_many(&self, leases: &[Lease]) -> Result<AcquiredMany, StoreError> {
        self.check_delay(leases)?;
        let at_once = !self.0.is_split().await? && leases.len() > 1 && leases[0].mode == Mode::Exclusive;
        let answer = if at_once {
            self.acquire_all(leases).await?
        } else {
            cas::acquire_one_by_one(self, &self.0, leases).await?
        };
        // A release tells nobody unless the record says that somebody waits.
        if let AcquiredMany::Taken { index, .. } = answer
            && !leases[index].waits.is_zero()
            && !self.0.is_cluster()
        {
            self.let_others(&leases[index].key).await;
        }
        Ok(answer)
    }

    async fn release_many(
        &self,
        leases: &[Lease],
        keep: Option<Duration>,
    ) -> Result<Vec<Released>, StoreError> {
        let has_script = |lease: &Lease| lease.mode == Mode::Exclusive && !lease.is_unused;
        if self.0.is_split().await? || leases.len() < 2 || !leases.iter().all(has_script) {
            return release_one_by_one(self, leases, keep).await;
        }
        codec::released_all(&self.release_all(leases, keep).await?, leases.len())
    }

    async fn inspect(&self, key: &str) -> Result<Option<Record>, StoreError> {
        Ok(records::look(&self.0, &[Arc::from(key)]).await?.pop())
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<Record>, StoreError> {
        self.records(prefix, after, limit).await
    }

    async fn force_release(&self, key: &str, token: FencingToken) -> Result<Forced, StoreError> {
        let fill = |command: &mut Cmd, node: &Connection| {
            put_keys(command, [key]);
            node.put_ending(command);
            command.arg(token.get());
        };
        Ok(match codec::count(&self.0.run(key, &FORCE, fill).await?.value)? {
            0 => Forced::Changed,
            1 => Forced::Released,
            _ => return Err(codec::unexpected()),
        })
    }

    async fn reopen(&self, key: &str, token: FencingToken) -> Result<Reopened, StoreError> {
        cas::step(&self.0, key, Reopen(token)).await
    }

    async fn collect(&self, retention: Duration, limit: usize) -> Result<usize, StoreError> {
        self.remove_old(retention, limit).await
    }

    fn watch(&self) -> Option<Watch> {
        self.0.watch()
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        self.0.audit().await
    }
}
