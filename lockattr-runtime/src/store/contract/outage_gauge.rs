//! The gauge of store outages.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::rt::env::Env;
use crate::rt::future::run_until_cancelled;

/// An outage stops counting after this long without a failure, because an idle process cannot see a recovery. It
/// outlasts the gap between calls that come once a minute.
const MAX_TIME_BETWEEN_FAILURES: Duration = Duration::from_secs(90);

/// Adds to the gauge of the store with this name.
pub(crate) type AdjustGauge = fn(&'static str, f64);

/// Counts one outage in the gauge while its failures continue, until this is dropped. A task changes the gauge, so the
/// application's recorder never runs under a caller's mutex.
#[derive(Debug, Default)]
pub(crate) struct OutageGauge(Option<watch::Sender<()>>);

impl OutageGauge {
    pub(crate) fn report_failure(&mut self, store: &'static str, env: &Env, adjust: AdjustGauge) {
        if !cfg!(any(feature = "metrics-0-24", feature = "metrics-0-25"))
            || self.0.as_ref().is_some_and(|task| task.send(()).is_ok())
        {
            return;
        }
        let (sender, failures) = watch::channel(());
        self.0 = Some(sender);
        env.spawn(Box::pin(count_while_failing(store, Arc::clone(env), adjust, failures)));
    }
}

async fn count_while_failing(
    store: &'static str,
    env: Env,
    adjust: AdjustGauge,
    mut failures: watch::Receiver<()>,
) {
    adjust(store, 1.0);
    loop {
        let idle = env.sleep_until(env.now() + MAX_TIME_BETWEEN_FAILURES);
        let Some(Ok(())) = run_until_cancelled(idle, pin!(failures.changed())).await else { break };
    }
    adjust(store, -1.0);
}
