//! Lets a custom store keep its connections on the keeper.

use crate::error::StoreError;
use crate::rt::keeper::Keeper;

/// Runs `work` on the background tokio runtime that renews locks.
///
/// Use it in a custom store to create the client and to send each request. The client's connections and tasks
/// then keep working while the application's runtime is blocked, and after it has shut down.
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// use lockattr::store::custom::run_in_background;
/// use lockattr::store::StoreError;
/// # struct Client;
/// # impl Client { async fn connect(_: &str) -> std::io::Result<Self> { Ok(Self) } }
///
/// async fn connect(url: String) -> Result<Client, StoreError> {
///     run_in_background(async move { Client::connect(&url).await.map_err(StoreError::refused) }).await
/// }
/// ```
///
/// `work` must not block. It keeps running if the returned future is dropped, so give it a timeout.
///
/// # Errors
///
/// Returns the error of `work`, or an error if it panics or the background thread cannot start.
pub async fn run_in_background<T: Send + 'static>(
    work: impl Future<Output = Result<T, StoreError>> + Send + 'static,
) -> Result<T, StoreError> {
    Keeper::get_or_start().map_err(StoreError::refused)?.spawn(work).await.map_err(StoreError::unknown)?
}
