//! Keeps the store's future for an attempt outside of the caller's future, so that it can outlive a cancelled caller.

use std::sync::Arc;

use super::AttemptResponse;
use crate::error::StoreError;
use crate::lease::{Acquired, Lease, Waiting};
use crate::rt::future::BoxFuture;
use crate::store::contract::erased::ErasedStore;

type AttemptFuture = BoxFuture<'static, Result<AttemptResponse, StoreError>>;

/// The attempt that the store has received and not yet responded to, if any.
#[derive(Default)]
pub(crate) struct InFlightAttempt(Option<AttemptFuture>);

impl InFlightAttempt {
    /// Makes one attempt to acquire `leases`. If the returned future is dropped, the attempt stays in `self`.
    pub(super) async fn send(
        &mut self,
        store: &Arc<dyn ErasedStore>,
        leases: &Arc<[Lease]>,
        waiting: Option<Waiting>,
    ) -> Result<AttemptResponse, StoreError> {
        let store = Arc::clone(store);
        let leases = Arc::clone(leases);
        let attempt = Box::pin(async move {
            let acquired = match (&*leases, waiting) {
                ([lease], Some(waiting)) => store.join(lease, waiting).await?,
                ([lease], None) => store.acquire(lease).await?,
                _ => {
                    let acquired = store.acquire_many(&leases).await?;
                    return Ok(AttemptResponse { acquired, is_queued: false, next_poll: None });
                }
            };
            let is_queued = matches!(acquired, Acquired::Taken { queued: true, .. });
            Ok(AttemptResponse { acquired: acquired.into(), is_queued, next_poll: None })
        });
        let response = self.0.insert(attempt).await;
        self.0 = None;
        response
    }

    pub(crate) fn is_some(&self) -> bool {
        self.0.is_some()
    }

    /// Removes the attempt's future. Dropping that cancels the attempt, whose outcome then stays unknown.
    pub(crate) fn take(&mut self) -> Option<AttemptFuture> {
        self.0.take()
    }
}
