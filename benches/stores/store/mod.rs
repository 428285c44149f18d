//! Sends the stores' requests by hand: the same statements and arguments over the same drivers, without the stores.
//!
//! The statements come from the stores' own sources. This module and its submodules have the same names as the
//! originals, so that the included files find the items that they use.

pub(crate) mod mongodb;
pub(crate) mod mysql;
pub(crate) mod postgres;
pub(crate) mod redis;
pub(crate) mod sql;
pub(crate) mod sqlite;

mod support {
    pub(super) use super::sql;
}

mod rules {
    pub(super) mod record_data {
        pub(crate) const MAX_TOKEN: u64 = (1 << 53) - 1;
    }
}

use lockattr::lease::Lease;
use tokio::runtime::Handle;

/// Sends the two requests of a cycle directly over a driver.
pub(crate) trait Baseline: Clone + Send + Sync + 'static {
    fn acquire(&self, lease: &Lease) -> impl Future<Output = ()> + Send;
    fn release(&self, lease: &Lease) -> impl Future<Output = ()> + Send;

    fn is_noop(&self) -> bool {
        false
    }
}

/// For a store without a driver.
#[derive(Clone)]
pub(crate) struct NoopBaseline;

impl Baseline for NoopBaseline {
    async fn acquire(&self, _: &Lease) {}
    async fn release(&self, _: &Lease) {}

    fn is_noop(&self) -> bool {
        true
    }
}

/// Hands each request to another thread. Some drivers poll a connection on the caller's thread.
#[derive(Clone)]
pub(crate) struct OffThread<H> {
    inner: H,
    thread: Handle,
}

impl<H> OffThread<H> {
    pub(crate) fn new(by_hand: H, thread: Handle) -> Self {
        Self { inner: by_hand, thread }
    }
}

impl<H: Baseline> Baseline for OffThread<H> {
    async fn acquire(&self, lease: &Lease) {
        let (by_hand, lease) = (self.inner.clone(), lease.clone());
        self.thread.spawn(async move { by_hand.acquire(&lease).await }).await.expect("no panic");
    }

    async fn release(&self, lease: &Lease) {
        let (by_hand, lease) = (self.inner.clone(), lease.clone());
        self.thread.spawn(async move { by_hand.release(&lease).await }).await.expect("no panic");
    }
}
