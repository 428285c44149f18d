//! Ends a link whose server has stopped responding or was replaced in a failover.

use std::pin::pin;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;

use super::discovery::Discovery;
use super::link::Link;

/// How often the store checks that requests are answered.
const LOOK: Duration = Duration::from_secs(1);
/// A server that needs more of these looks than this for an answer has lost the connection. It is longer than every
/// time-out of the core.
const LOOKS: usize = 10;

/// Ends the connection when it no longer answers or another server has its place, and then calls `lost`. Runs on the keeper.
///
/// A request cannot do this itself, because its caller may have stopped waiting long before.
pub(super) async fn watch_over(link: Weak<Link>, of: Weak<dyn Discovery>, lost: impl Fn(&Link)) {
    for look in 1_usize.. {
        tokio::time::sleep(LOOK).await;
        let Some(link) = link.upgrade() else { return };
        // A primary that was cut off from the others may go on answering.
        let has_moved = link.doubted.swap(false, Ordering::Relaxed) && has_moved(&link, &of).await
            || look.is_multiple_of(LOOKS) && is_replaced(&link, &of).await;
        if !has_moved && link.is_idle() {
            continue;
        }
        if has_moved || !answers(&link, &of).await {
            lost(&link);
            link.end();
            return;
        }
        link.abandoned.store(false, Ordering::Relaxed);
    }
}

/// Whether the server answers before it has taken too long, or another one has its place.
async fn answers(link: &Link, of: &Weak<dyn Discovery>) -> bool {
    let mut answer = pin!(link.ping());
    for _ in 0..LOOKS {
        match timeout(LOOK, &mut answer).await {
            Ok(Ok(_)) => return true,
            Ok(Err(error)) => return !error.is_io_error(),
            Err(_) => {}
        }
        if has_moved(link, of).await {
            return false;
        }
    }
    false
}

async fn has_moved(link: &Link, of: &Weak<dyn Discovery>) -> bool {
    let Some(discovery) = of.upgrade() else { return true };
    discovery.has_moved(&link.address).await
}

async fn is_replaced(link: &Link, of: &Weak<dyn Discovery>) -> bool {
    let Some(discovery) = of.upgrade() else { return true };
    discovery.is_replaced(&link.address).await
}
