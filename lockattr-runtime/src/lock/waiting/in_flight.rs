//! Keeps the store's future for an attempt outside of the caller's future, so that it can outlive a cancelled caller.

use std::sync::Arc;

use crate::error::StoreError;
use crate::lease::Acquired;
use crate::rt::caller::Abandonment;
use crate::rt::future::BoxFuture;
use crate::store::contract::AcquireRequest;
use crate::store::contract::erased::ErasedStore;

type AttemptFuture = BoxFuture<'static, Result<Acquired, StoreError>>;

/// The attempt that the store has received and not yet responded to, if any. Boxed to keep each waiting future small.
#[derive(Default)]
pub(crate) struct InFlightAttempt(Option<Box<(AttemptFuture, Abandonment)>>);

impl InFlightAttempt {
    /// Makes one attempt. If the returned future is dropped, the attempt stays in `self`.
    pub(super) async fn send(
        &mut self,
        store: &Arc<dyn ErasedStore>,
        request: AcquireRequest,
    ) -> Result<Acquired, StoreError> {
        let (store, abandonment) = (Arc::clone(store), request.abandonment.clone());
        let attempt = Box::pin(async move { store.acquire(request).await });
        let response = self.0.insert(Box::new((attempt, abandonment))).0.as_mut().await;
        self.0 = None;
        response
    }

    pub(crate) fn is_some(&self) -> bool {
        self.0.is_some()
    }

    /// Tells the store that the caller is gone, and removes the attempt's future. Dropping that cancels the attempt, whose
    /// outcome then stays unknown.
    pub(crate) fn abandon(&mut self) -> Option<AttemptFuture> {
        let (attempt, abandonment) = *self.0.take()?;
        abandonment.abandon(false);
        Some(attempt)
    }
}
