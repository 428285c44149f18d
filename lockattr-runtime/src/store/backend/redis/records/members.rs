//! The steps of readers and permit holders. Those that are combined run on the keeper, so that a caller who is dropped
//! or not polled delays no other.

use std::sync::Arc;
use std::time::Duration;

use super::Records;
use crate::error::StoreError;
use crate::lease::{Acquired, Lease, Released, Renewed};
use crate::store::adapter::{cas, combine};
use crate::store::backend::redis::connection::StoreConnection;
use crate::store::dispatch::{self, Priority};

pub(super) async fn join(connection: &Arc<StoreConnection>, lease: &Lease) -> Result<Acquired, StoreError> {
    let records = Records::for_lease(connection, lease);
    if !combine::applies(lease) {
        return cas::acquire(&records, lease).await;
    }
    run_on_keeper(connection, Priority::Acquisition(lease.owner), lease, |connection, lease| async move {
        combine::join(&Records::for_lease(&connection, &lease), &lease).await
    })
    .await
}

pub(super) async fn renew(connection: &Arc<StoreConnection>, lease: &Lease) -> Result<Renewed, StoreError> {
    let records = Records::of(connection);
    if !combine::applies(lease) {
        return cas::renew(&records, lease).await;
    }
    run_on_keeper(connection, Priority::Renewal, lease, |connection, lease| async move {
        combine::renew(&Records::of(&connection), &lease).await
    })
    .await
}

/// Also releases an exclusive lease that needs the full rules.
pub(super) async fn leave(
    connection: &Arc<StoreConnection>,
    lease: &Lease,
    keep: Option<Duration>,
) -> Result<Released, StoreError> {
    let records = Records::for_lease(connection, lease);
    if !combine::applies(lease) {
        return cas::release(&records, lease, keep).await;
    }
    run_on_keeper(connection, Priority::Release(lease.owner), lease, |connection, lease| async move {
        combine::leave(&Records::for_lease(&connection, &lease), &lease, keep).await
    })
    .await
}

async fn run_on_keeper<T: Send + 'static, F>(
    connection: &Arc<StoreConnection>,
    priority: Priority,
    lease: &Lease,
    step: impl FnOnce(Arc<StoreConnection>, Lease) -> F,
) -> Result<T, StoreError>
where
    F: Future<Output = Result<T, StoreError>> + Send + 'static,
{
    let step = step(Arc::clone(connection), lease.clone());
    let operation = async {
        // Redis has no queue in which a request could time out.
        dispatch::mark_may_have_had_effect();
        step.await
    };
    connection.dispatcher.run_operation(priority, operation).await
}
