//! One scenario with one spoiled request, and what must be true after it.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::try_join_all;
use lockattr::lease::{RecordState, Reopened, RunOutcome};
use lockattr::{LockBuilder, LockError, Locker};
use tokio::time::{sleep, timeout};

use super::proxy::Proxy;

const LABEL: &str = "caller";
/// No lease expires during a case, so a key becomes free only by a release.
const LEASE: Duration = Duration::from_secs(600);
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
const HANG_GUARD: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scenario {
    Plain,
    TwoKeys,
    Permit,
    SuccessfulJob,
    FailedJob,
    Reopen,
    /// Sixteen concurrent calls, beside four for busy keys.
    Burst,
}

type Options = fn(LockBuilder) -> LockBuilder;

pub(super) struct Case {
    /// It reaches the store through the proxy.
    pub(super) caller: Locker,
    /// It reaches the store directly, and also shows what is true.
    pub(super) rival: Locker,
    pub(super) proxy: Arc<Proxy>,
    pub(super) stem: String,
    pub(super) wait: Duration,
}

impl Case {
    pub(super) async fn play(&self, scenario: Scenario) -> Result<()> {
        match scenario {
            Scenario::Plain => self.call_and_recover('a'..='a', |lock| lock).await,
            Scenario::TwoKeys => self.call_and_recover('a'..='b', |lock| lock).await,
            Scenario::Permit => self.permit().await,
            Scenario::SuccessfulJob => {
                self.job(RunOutcome::Succeeded, |lock| lock.record_outcome(true)).await
            }
            Scenario::FailedJob => self.job(RunOutcome::Failed, |lock| lock.rerun_failed(true)).await,
            Scenario::Reopen => self.reopen().await,
            Scenario::Burst => self.burst().await,
        }
    }

    async fn call_and_recover(&self, letters: RangeInclusive<char>, options: Options) -> Result<()> {
        let keys = self.keys(letters);
        self.call(&keys, options, false).await?;
        self.recover(&keys).await
    }

    /// The rival has one of two permits, so a grant that counted twice would leave none for the retry.
    async fn permit(&self) -> Result<()> {
        let other = self.rival.lock(self.key('a')).permits(2).expires(LEASE).wait(HANG_GUARD).await?;
        self.call_and_recover('a'..='a', |lock| lock.permits(2)).await?;
        other.release().await.context("the other permit")
    }

    async fn job(&self, outcome: RunOutcome, options: Options) -> Result<()> {
        let key = self.key('a');
        let keys = std::slice::from_ref(&key);
        let succeeds = outcome == RunOutcome::Succeeded;
        let has_run = self.call(keys, |lock| options(lock.once_per(YEAR)), succeeds).await?;
        self.recover(keys).await?;

        let recorded =
            self.rival.inspect(&key).await?.and_then(|record| record.last_run).map(|run| run.outcome);
        let is_true =
            if has_run { recorded == Some(outcome) } else { recorded != Some(RunOutcome::Succeeded) };
        ensure!(is_true, "the store shows {recorded:?}, and has_run is {has_run}");

        let runs_again = options(self.rival.lock(&key).once_per(YEAR)).acquire_if_free().await?.is_some();
        ensure!(runs_again != (has_run && succeeds), "runs_again is {runs_again}, and has_run is {has_run}");
        Ok(())
    }

    async fn reopen(&self) -> Result<()> {
        let key = self.key('a');
        let job = || self.rival.lock(&key).once_per(YEAR);
        job().wait(HANG_GUARD).run(async |_| ()).await?;

        let must_be_open = match self.caller.reopen(&key).await {
            Ok(Reopened::Reopened) => true,
            Ok(other) => bail!("a used window gave {other:?}"),
            Err(error) if self.is_unknown(&error)? => return Ok(()),
            Err(_) => false,
        };

        let is_open = job().acquire_if_free().await?.is_some();
        ensure!(is_open == must_be_open, "is_open is {is_open}, although `reopen` said otherwise");
        Ok(())
    }

    async fn burst(&self) -> Result<()> {
        let keys = self.keys('a'..='p');
        let busy_keys = self.keys('q'..='t');
        let busy = self.rival.lock_many(&busy_keys).expires(LEASE).wait(HANG_GUARD).await?;

        let calls = keys.chunks(1).map(|key| self.call(key, |lock| lock, false));
        let blocked_calls = busy_keys.iter().map(async |key| {
            match self.caller.lock(key).label(LABEL).expires(LEASE).acquire_if_free().await {
                Ok(guard) => ensure!(guard.is_none(), "two holders of a busy key"),
                Err(error) => drop(self.is_unknown(&error)?),
            }
            Ok(())
        });
        tokio::try_join!(try_join_all(calls), try_join_all(blocked_calls))?;

        self.recover(&keys).await?;
        busy.release().await.context("the busy keys")
    }

    /// Acquires and releases `keys`. Returns whether the work between those has run.
    async fn call(
        &self,
        keys: &[String],
        options: impl Fn(LockBuilder) -> LockBuilder,
        succeeds: bool,
    ) -> Result<bool> {
        let request = options(self.caller.lock_many(keys)).label(LABEL).expires(LEASE).wait(self.wait);
        let guard = match request.acquire().await {
            Ok(guard) => guard,
            Err(error) => {
                ensure!(self.proxy.is_down(), "the call failed without an outage: {error}");
                let is_true = self.is_unknown(&error)? || self.count_held(keys).await? == 0;
                ensure!(is_true, "a grant was reported as a refusal: {error}");
                return Ok(false);
            }
        };

        for key in keys {
            ensure!(options(self.rival.lock(key)).acquire_if_free().await?.is_none(), "two holders");
        }
        if succeeds {
            guard.mark_success();
        }

        match guard.release().await {
            Ok(()) => ensure!(self.count_held(keys).await? == 0, "a confirmed release left its key held"),
            // Without an outage, a retry in the background may have released the keys by now.
            Err(error) if self.is_unknown(&error)? || !self.proxy.is_down() => {}
            Err(error) => ensure!(
                self.count_held(keys).await? == keys.len(),
                "a release was reported as a refusal: {error}"
            ),
        }
        Ok(true)
    }

    /// Waits until the caller has released whatever it was granted, and ends an outage for that.
    async fn recover(&self, keys: &[String]) -> Result<()> {
        let released = async {
            loop {
                // A release in the background may only now start the outage.
                self.proxy.heal();
                if self.count_held(keys).await? == 0 {
                    return Ok(());
                }
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(HANG_GUARD, released).await.context("a key stays held")?
    }

    /// Whether `error` admits that its request may have been applied. Only a store error can be true here.
    fn is_unknown(&self, error: &LockError) -> Result<bool> {
        match error {
            LockError::Store { source, .. } if self.proxy.has_spoiled() && error.is_retryable() => {
                Ok(source.is_unknown())
            }
            _ => bail!("a false error: {error}"),
        }
    }

    /// How many leases on `keys` the store has for the caller.
    async fn count_held(&self, keys: &[String]) -> Result<usize> {
        let mut holders = Vec::new();
        for key in keys {
            match self.rival.inspect(key).await?.map(|record| record.state) {
                Some(RecordState::Held { holder, .. }) => holders.push(holder),
                Some(RecordState::Shared { holders: sharers, .. }) => holders.extend(sharers),
                _ => {}
            }
        }
        Ok(holders.iter().filter(|holder| holder.label == LABEL).count())
    }

    fn key(&self, letter: char) -> String {
        format!("{}{letter}", self.stem)
    }

    fn keys(&self, letters: RangeInclusive<char>) -> Vec<String> {
        letters.map(|letter| self.key(letter)).collect()
    }
}
