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
    pub(super) mod entry {
        pub(crate) const LARGEST_TOKEN: u64 = (1 << 53) - 1;
    }
}

use lockattr::lease::Lease;
use tokio::runtime::Handle;

/// Sends the two requests of a cycle directly over a driver.
pub(crate) trait ByHand: Clone + Send + Sync + 'static {
    fn acquire(&self, lease: &Lease) -> impl Future<Output = ()> + Send;
    fn release(&self, lease: &Lease) -> impl Future<Output = ()> + Send;

    fn is_nothing(&self) -> bool {
        false
    }
}

/// For a store without a driver.
#[derive(Clone)]
pub(crate) struct Nothing;

impl ByHand for Nothing {
    async fn acquire(&self, _: &Lease) {}
    async fn release(&self, _: &Lease) {}

    fn is_nothing(&self) -> bool {
        true
    }
}

/// Hands each request to another thread. Some drivers poll a connection on the caller's thread.
#[derive(Clone)]
pub(crate) struct Apart<H> {
    by_hand: H,
    thread: Handle,
}

impl<H> Apart<H> {
    pub(crate) fn new(by_hand: H, thread: Handle) -> Self {
        Self { by_hand, thread }
    }
}

impl<H: ByHand> ByHand for Apart<H> {
    async fn acquire(&self, lease: &Lease) {
        let (by_hand, lease) = (self.by_hand.clone(), lease.clone());
        self.thread.spawn(async move { by_hand.acquire(&lease).await }).await.expect("no panic");
    }

    async fn release(&self, lease: &Lease) {
        let (by_hand, lease) = (self.by_hand.clone(), lease.clone());
        self.thread.spawn(async move { by_hand.release(&lease).await }).await.expect("no panic");
    }
}
