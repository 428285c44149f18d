//! Ends a link whose server has stopped responding or was replaced in a failover.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::dial::Dialer;
use super::link::Link;
use crate::time::Moment;

/// How often the watchdog checks that the link responds.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Every so many checks, a healthy server is checked for a failover.
const CHECKS_PER_FAILOVER_CHECK: usize = 10;
/// How long a link may be silent while new connections fail too. It exceeds every timeout of the core.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// A gap between checks that means the process was frozen. The network may have dropped its connections meanwhile.
const FREEZE_THRESHOLD: Duration = Duration::from_secs(5);
/// A server that resumes after a stall may respond to a new connection slightly before an old one.
const GRACE_PERIOD: Duration = Duration::from_millis(100);

/// Closes the link and calls `on_lost` if its server stops responding or is replaced. Runs on the keeper.
///
/// A request cannot do this itself, because its caller may have stopped waiting long before.
pub(super) async fn run_watchdog(link: Weak<Link>, weak_dialer: Weak<Dialer>, on_lost: impl Fn(&Link)) {
    for tick in 1_usize.. {
        let before = Moment::now();
        sleep(CHECK_INTERVAL).await;
        let was_frozen = Moment::now().since(before) > FREEZE_THRESHOLD;
        let Some(link) = link.upgrade() else { return };
        // A primary that was cut off from the others may continue to respond.
        let has_moved = link.suspects_failover.swap(false, Ordering::Relaxed)
            && has_moved(&link, &weak_dialer).await
            || tick.is_multiple_of(CHECKS_PER_FAILOVER_CHECK) && is_replaced(&link, &weak_dialer).await;
        if !has_moved && !was_frozen && link.is_idle() {
            continue;
        }
        if has_moved
            || !is_responsive(&link, &weak_dialer, if was_frozen { GRACE_PERIOD } else { CHECK_INTERVAL })
                .await
        {
            on_lost(&link);
            link.close();
            return;
        }
        link.has_abandoned_request.store(false, Ordering::Relaxed);
    }
}

/// Whether the link responds in time, before a failover, and before a new connection that is opened after `delay`.
async fn is_responsive(link: &Link, weak_dialer: &Weak<Dialer>, mut delay: Duration) -> bool {
    let ping = pin!(async { !link.ping().await.is_err_and(|error| error.is_io_error()) });
    let failover = pin!(async {
        loop {
            sleep(CHECK_INTERVAL).await;
            if has_moved(link, weak_dialer).await {
                return false;
            }
        }
    });
    let overtaken = pin!(async {
        // Under load, the `PING` may merely be at the end of a long queue.
        let is_silent = || !link.has_responded.load(Ordering::Relaxed);
        loop {
            link.has_responded.store(false, Ordering::Relaxed);
            sleep(std::mem::replace(&mut delay, CHECK_INTERVAL)).await;
            if is_silent() && can_connect(weak_dialer).await {
                sleep(GRACE_PERIOD).await;
                if is_silent() {
                    return false;
                }
            }
        }
    });
    let mut checks: [Pin<&mut (dyn Future<Output = bool> + Send)>; 3] = [ping, failover, overtaken];
    let first = poll_fn(|cx| {
        checks.iter_mut().map(|check| check.as_mut().poll(cx)).find(Poll::is_ready).unwrap_or(Poll::Pending)
    });
    timeout(SILENCE_TIMEOUT, first).await.unwrap_or(false)
}

async fn can_connect(weak_dialer: &Weak<Dialer>) -> bool {
    let Some(dialer) = weak_dialer.upgrade() else { return false };
    dialer.open(0, |_| Ok(())).await.is_ok()
}

async fn has_moved(link: &Link, weak_dialer: &Weak<Dialer>) -> bool {
    let Some(dialer) = weak_dialer.upgrade() else { return true };
    dialer.discovery.has_moved(&link.address).await
}

async fn is_replaced(link: &Link, weak_dialer: &Weak<Dialer>) -> bool {
    let Some(dialer) = weak_dialer.upgrade() else { return true };
    dialer.discovery.is_replaced(&link.address).await
}
