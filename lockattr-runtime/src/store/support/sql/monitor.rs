//! Compares the server with its marker, to notice that an asynchronous replica was promoted.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;

use super::pool::QueryKind;
use super::{Dialect, MarkerRequest, QueryError, SqlStore, StoreResult};
use crate::error::StoreError;
use crate::lease::{Lease, Owner};
use crate::rt::caller::{cancelled_error, run_until_abandoned};
use crate::rt::future::BoxFuture;
use crate::rt::keeper::Keeper;
use crate::rt::sync::Mutex;
use crate::store::adapter::dispatched;
use crate::store::contract::{Occasion, ServerMonitor};
use crate::store::dispatch::Priority;
use crate::store::support::audit::Protection;
use crate::time::Moment;

/// How often the server's replicas and settings are read. Without an asynchronous replica, there is no other check.
const MAX_FULL_CHECK_AGE: Duration = Duration::from_secs(60);
/// A check that takes longer may be on a dead connection, so the next caller starts another.
const MAX_SHARED_CHECK_TIME: Duration = Duration::from_millis(1250);
const UNAVAILABLE: Protection =
    Protection::Off("the server rejects the statements that read or write the marker in the lock table");

#[derive(Default)]
pub(super) struct MonitorState {
    /// Replaces the marker's length of the grace period.
    pub(super) grace: Option<Duration>,
    pub(super) has_several_hosts: bool,
    pub(super) last: Mutex<Option<Check>>,
    pub(super) changed_at: AtomicU64,
    /// When the latest check began, until it ends.
    pub(super) running_since: Mutex<Option<Moment>>,
    /// Notifies the waiting calls when a check ends. An error comes with the time at which its check began.
    pub(super) last_error: watch::Sender<Option<(Moment, StoreError)>>,
    /// When a holder last began a check. Without a replica, one that fails is not repeated early.
    pub(super) holder_checked_at: Mutex<Moment>,
}

#[derive(Clone, Copy)]
pub(super) struct Check {
    sent: Moment,
    /// When the last check was sent that read more than the marker's row and the server's epoch.
    full_check_sent: Moment,
    /// The pool's generation by then.
    generation: u64,
    epoch: Option<(i64, i64)>,
    is_replicated: bool,
    is_unavailable: bool,
    /// Whether a request with a guard has failed since, so that the next call needs a check of its own.
    is_doubted: bool,
    /// The time since the epoch changed.
    age: Option<Duration>,
    grace_end: Moment,
}

impl Check {
    fn max_age(&self, occasion: Occasion) -> Duration {
        if self.is_replicated { occasion.max_check_age() } else { MAX_FULL_CHECK_AGE }
    }
}

fn read_epoch<D: Dialect>(rows: &[D::Row]) -> Option<(i64, i64)> {
    D::last_integer(rows, "epoch").zip(D::last_integer(rows, "since_ms"))
}

impl<D: Dialect> SqlStore<D> {
    pub(super) fn is_monitored(&self) -> bool {
        self.monitor.grace != Some(Duration::ZERO)
    }

    pub(super) fn protection(&self) -> Protection {
        if !self.is_monitored() {
            Protection::TURNED_OFF
        } else if self.monitor.last.lock().is_some_and(|check| check.is_unavailable) {
            UNAVAILABLE
        } else {
            Protection::On
        }
    }

    /// Like `protection`, but first makes sure that the marker can be read if the server `has_replica`.
    pub(crate) async fn verified_protection(&self, has_replica: bool) -> Protection {
        if has_replica
            && self.is_monitored()
            && let Err(failed) = self.query_marker(MarkerRequest::Read, &Arc::default()).await
            && failed.database_error().is_some_and(D::is_marker_unavailable)
        {
            return UNAVAILABLE;
        }
        self.protection()
    }

    fn grace_if_checked(&self, occasion: Occasion) -> Option<Duration> {
        let (check, now) = ((*self.monitor.last.lock())?, Moment::now());
        let is_current =
            check.generation == self.pool.generation() && now.since(check.sent) < check.max_age(occasion);
        is_current.then(|| now.until(check.grace_end))
    }

    /// Returns the rest of the grace period from a check that is recent enough, or was sent after this call began.
    async fn share_check(&self, occasion: Occasion) -> StoreResult<Duration> {
        let (began, mut results) = (Moment::now(), self.monitor.last_error.subscribe());
        let mut first_awaited = None;
        loop {
            let since_began = self.monitor.last.lock().filter(|check| check.sent >= began);
            let since_began = since_began.map(|check| Moment::now().until(check.grace_end));
            if let Some(left) = since_began.or_else(|| self.grace_if_checked(occasion)) {
                return Ok(left);
            }
            let awaited = *first_awaited.get_or_insert(self.start_check_unless_running(occasion)?);
            run_until_abandoned(pin!(results.changed())).await.ok_or_else(cancelled_error)?.ok();
            // A check that was replaced before this call joined may have failed only on its own dead connection.
            if let Some((started, error)) = &*results.borrow_and_update()
                && *started >= awaited
            {
                return Err(error.duplicate());
            }
        }
    }

    /// Returns when the running check began.
    ///
    /// It runs on the keeper. Other calls wait for it, and would be blocked if its caller were no longer polled.
    fn start_check_unless_running(&self, occasion: Occasion) -> StoreResult<Moment> {
        let keeper = Keeper::get_or_start().map_err(StoreError::refused)?;
        let (mut running_since, now) = (self.monitor.running_since.lock(), Moment::now());
        if let Some(since) = running_since.filter(|since| now.since(*since) < MAX_SHARED_CHECK_TIME) {
            return Ok(since);
        }
        *running_since = Some(now);

        // Only a check for a granted lease may overtake the acquisitions, and log in while logins are rejected.
        let priority = if occasion == Occasion::BeforeRequest {
            Priority::Acquisition(Owner::random())
        } else {
            Priority::Renewal
        };
        let store = self.clone();
        keeper.spawn_detached(async move {
            let result = dispatched::run_as_operation(&store, priority, Self::check_marker).await;
            store.monitor.running_since.lock().take_if(|since| *since == now);
            store.monitor.last_error.send_replace(result.err().map(|error| (now, error)));
        });
        Ok(now)
    }

    async fn check_marker(self) -> StoreResult<()> {
        let start = Arc::new(OnceLock::new());
        let (mut rows, full_check_sent) = match self.confirm_last_check(&start).await.transpose() {
            Some(Ok((rows, full_check_sent))) => (Ok(rows), Some(full_check_sent)),
            Some(Err(failed)) => (Err(failed), None),
            None => (self.query_marker(MarkerRequest::Read, &start).await, None),
        };
        if let Some(step @ 1..) = rows.as_ref().ok().and_then(|rows| D::last_integer(rows, "step")) {
            let update = if step == 1 { MarkerRequest::Write } else { MarkerRequest::Delete };
            rows = self.query_marker(update, &start).await;
        }
        let rows = match rows {
            Ok(rows) => rows,
            Err(failed) if failed.database_error().is_some_and(D::is_marker_unavailable) => Vec::new(),
            Err(failed) => return Err(D::to_store_error(&self, failed).await),
        };

        let get = |column| D::last_integer(&rows, column);
        // A negative age is from a clock that is behind, and the grace period must not grow by that much.
        let time = |column| get(column)?.try_into().ok().map(Duration::from_millis);
        let left = self.monitor.grace.or(time("grace_ms")).zip(time("age_ms"));
        let left = left.map_or(Duration::ZERO, |(length, age)| length.saturating_sub(age));
        let (sent, generation) = start.get().copied().unwrap_or_default();
        self.record_check(Check {
            sent,
            full_check_sent: full_check_sent.unwrap_or(sent),
            generation,
            epoch: read_epoch::<D>(&rows),
            is_replicated: get("is_replicated") == Some(1),
            is_unavailable: rows.is_empty(),
            is_doubted: false,
            age: time("age_ms"),
            grace_end: Moment::now() + left,
        });
        Ok(())
    }

    fn needs_no_full_check(&self, last: &Check) -> bool {
        last.is_replicated
            && last.generation == self.pool.generation()
            && Moment::now().since(last.full_check_sent) < MAX_FULL_CHECK_AGE
    }

    /// The last check, if it is too old for an acquisition, but a guard in that request can confirm it.
    fn check_to_confirm(&self) -> Option<Check> {
        self.monitor.last.lock().filter(|last| last.is_replicated && !last.is_doubted).filter(|last| {
            let now = Moment::now();
            last.grace_end <= now && now.since(last.sent) >= last.max_age(Occasion::BeforeRequest)
        })
    }

    /// Sends a request. An acquisition whose check has aged also gets a guard, which saves a rare call a round trip.
    ///
    /// Exclusion does not depend on the guard, since the gate accepts a grant only with a recent check.
    pub(crate) async fn send_with_guard_if_due(
        &self,
        build_sql: impl Fn() -> Option<D::Request> + Send + Sync + 'static,
        kind: QueryKind,
    ) -> Result<Vec<D::Row>, QueryError> {
        let check = matches!(Priority::current(), Priority::Acquisition(_)).then(|| self.check_to_confirm());
        match check.flatten().and_then(|check| check.epoch) {
            Some(epoch) => Box::pin(self.send_with_guard(Box::new(build_sql), kind, epoch)).await,
            None => self.pool.send_query(Box::new(build_sql), kind).await,
        }
    }

    async fn send_with_guard(
        &self,
        build_sql: Box<dyn Fn() -> Option<D::Request> + Send + Sync>,
        kind: QueryKind,
        epoch: (i64, i64),
    ) -> Result<Vec<D::Row>, QueryError> {
        let guard = D::guard_sql(&self.table, self.monitor.has_several_hosts, epoch);
        let start = Arc::new(OnceLock::new());
        let (pool, started) = (Arc::clone(&self.pool), Arc::clone(&start));
        let build_sql = move || {
            let request = D::with_guard(build_sql()?, &guard);
            started.get_or_init(|| (Moment::now(), pool.generation()));
            Some(request)
        };
        let result = self.pool.send_query(Box::new(build_sql), kind).await;

        if let Some(last) = self.monitor.last.lock().as_mut().filter(|last| last.epoch == Some(epoch)) {
            match (&result, start.get()) {
                // After a login, only a full check counts.
                (Ok(_), Some((sent, generation))) if *generation == last.generation => {
                    last.age = last.age.map(|age| age + sent.since(last.sent));
                    last.sent = last.sent.max(*sent);
                }
                (Ok(_), _) => {}
                (Err(_), _) => last.is_doubted = true,
            }
        }
        match result {
            // The call retries at once, and its check then finds the length of the grace period.
            Err(failed) if failed.database_error().is_some_and(D::is_guard_failure) => {
                Err(StoreError::grace(Duration::ZERO).into())
            }
            result => result,
        }
    }

    /// Returns the marker's row and the time of the last full check, unless a change, a login or its age calls for another.
    ///
    /// A proxy can switch servers without a login, and nobody may have updated the marker yet. So the query still compares
    /// it with the server's epoch.
    async fn confirm_last_check(
        &self,
        start: &Arc<OnceLock<(Moment, u64)>>,
    ) -> Result<Option<(Vec<D::Row>, Moment)>, QueryError> {
        let is_usable = |last: &Check| self.needs_no_full_check(last);
        let Some(last) = self.monitor.last.lock().filter(is_usable) else { return Ok(None) };
        let query = D::matching_marker_sql(&self.table, self.monitor.has_several_hosts);
        let rows = self.send_check(query, start).await?;
        // The query itself may have logged in.
        let is_confirmed = is_usable(&last)
            && read_epoch::<D>(&rows) == last.epoch
            && D::last_integer(&rows, "is_replicated") == Some(1);
        Ok(is_confirmed.then_some((rows, last.full_check_sent)))
    }

    async fn query_marker(
        &self,
        request: MarkerRequest,
        start: &Arc<OnceLock<(Moment, u64)>>,
    ) -> Result<Vec<D::Row>, QueryError> {
        self.send_check(D::marker_sql(request, &self.table, self.monitor.has_several_hosts), start).await
    }

    /// Sets `start` once the request has a connection, so that its own login is counted.
    async fn send_check(
        &self,
        statements: String,
        start: &Arc<OnceLock<(Moment, u64)>>,
    ) -> Result<Vec<D::Row>, QueryError> {
        let (store, start) = (self.clone(), Arc::clone(start));
        let build_sql = move || {
            start.get_or_init(|| (Moment::now(), store.pool.generation()));
            Some(statements.clone().into())
        };
        self.pool.send_query(Box::new(build_sql), QueryKind::Probe).await
    }

    fn record_check(&self, check: Check) {
        let mut last = self.monitor.last.lock();
        // A late response may be from the former primary.
        if last.is_some_and(|last| check.sent < last.sent) {
            return;
        }
        if last.replace(check).is_some_and(|last| last.epoch != check.epoch) {
            self.monitor.changed_at.store(Moment::now().as_nanos(), Ordering::Release);
        }
    }

    fn is_holder_check_due(&self) -> bool {
        let (mut checked_at, now) = (self.monitor.holder_checked_at.lock(), Moment::now());
        let last = *self.monitor.last.lock();
        let is_due =
            last.is_some_and(|last| now.since(last.sent.max(*checked_at)) >= last.max_age(Occasion::Holding));
        if is_due {
            *checked_at = now;
        }
        is_due
    }
}

impl<D: Dialect> ServerMonitor for SqlStore<D> {
    fn known_grace(&self, _: &Lease, occasion: Occasion) -> Option<Duration> {
        let is_guarded = || {
            occasion == Occasion::BeforeRequest
                && self.check_to_confirm().is_some_and(|last| self.needs_no_full_check(&last))
        };
        self.grace_if_checked(occasion).or_else(|| is_guarded().then_some(Duration::ZERO))
    }

    fn check<'a>(&'a self, _: &'a [&'a Lease], occasion: Occasion) -> BoxFuture<'a, StoreResult<Duration>> {
        Box::pin(async move {
            if occasion == Occasion::Holding && !self.is_holder_check_due() {
                return Ok(Duration::ZERO);
            }
            self.share_check(occasion).await
        })
    }

    fn changed_at(&self) -> Moment {
        Moment::from_nanos(self.monitor.changed_at.load(Ordering::Acquire))
    }

    fn time_since_change(&self, _: &Lease) -> Option<Duration> {
        let check = (*self.monitor.last.lock())?;
        Some(check.age? + Moment::now().since(check.sent))
    }

    fn time_to_confirm(&self, _: &Lease, confirmed_at: Moment) -> Option<Duration> {
        let left = Moment::now().until(self.monitor.last.lock().as_ref()?.grace_end);
        (confirmed_at < self.changed_at() && !left.is_zero()).then_some(left)
    }
}
