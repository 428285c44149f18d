use std::future::Future;

use lockattr::{LockError, Locker, distributed_lock};

#[distributed_lock(key = "report", locker = locker)]
pub async fn with_new_lock<T>(locker: &Locker, work: impl Future<Output = T>) -> Result<T, LockError> {
    Ok(work.await)
}
