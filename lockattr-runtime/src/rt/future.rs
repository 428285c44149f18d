//! The boxed future that trait objects return.

use std::pin::Pin;

/// Async functions behind `dyn` return their futures boxed.
pub(crate) type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
