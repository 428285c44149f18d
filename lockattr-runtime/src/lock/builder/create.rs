//! The methods of `Locker` that start a request.

use super::LockBuilder;
use crate::error::Locked;
use crate::lock::locker::Locker;

impl Locker {
    /// Creates a request to lock `key`. The key is used verbatim, and must be 1 byte to 64 KiB without
    /// control characters.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let locker = lockattr::Locker::connect("memory:").await?;
    /// let id = 7;
    /// let guard = locker.lock(format!("order:{id}")).acquire().await?;
    /// // … process the order …
    /// guard.release().await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias = "mutex")]
    #[must_use = "a request does nothing until you call `acquire`, `try_acquire` or `run` and await it"]
    #[track_caller]
    pub fn lock(&self, key: impl AsRef<str>) -> LockBuilder {
        LockBuilder::new(self.clone(), vec![Locked::from_key(key.as_ref())])
    }

    /// Creates a request that acquires all of `keys` or none of them. It accepts up to 64 keys in any order,
    /// and ignores duplicates.
    ///
    /// # Reservations
    ///
    /// A waiting call holds none of its keys. Suppose that it needs `a` and `b`, and that `a` has become free while `b` is
    /// busy. If others could take `a` meanwhile, the call might never get both. So it reserves `a`, and later callers stay
    /// behind it.
    ///
    /// The first reservation lasts 250 ms, and each further one up to four times as long. **Only the call's `wait` limits
    /// this.** If two jobs hold `a` and `b` for long and overlapping periods, a free key can stay unused for 1, 4 and then
    /// 16 seconds. If `a` is shared, new holders can be delayed for as long as the call has waited for the old ones.
    #[must_use = "a request does nothing until you call `acquire`, `try_acquire` or `run` and await it"]
    #[track_caller]
    pub fn lock_many<K: AsRef<str>>(&self, keys: impl IntoIterator<Item = K>) -> LockBuilder {
        LockBuilder::new(self.clone(), keys.into_iter().map(|key| Locked::from_key(key.as_ref())).collect())
    }
}
