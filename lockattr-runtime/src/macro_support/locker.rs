//! Which locker an attribute uses.

use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use crate::lock::Locker;

/// For an attribute without `locker`: the installed one is used.
#[must_use]
pub const fn installed() -> Option<Locker> {
    None
}

/// The locker of `locker = expr`, borrowed.
#[must_use]
pub fn locker<L: AsLocker + ?Sized>(locker: &L) -> Option<Locker> {
    Some(locker.as_locker().clone())
}

/// The types that `locker = expr` may give.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a `Locker`",
    label = "expected a `Locker` or a reference to one",
    note = "wrap a store with `Locker::new(store)` once and reuse it, for example from a field"
)]
pub trait AsLocker {
    /// The locker.
    fn as_locker(&self) -> &Locker;
}

impl AsLocker for Locker {
    fn as_locker(&self) -> &Locker {
        self
    }
}

macro_rules! pointers {
    ($($pointer:ty),*) => {$(
        impl<L: AsLocker + ?Sized> AsLocker for $pointer {
            fn as_locker(&self) -> &Locker {
                (**self).as_locker()
            }
        }
    )*};
}
pointers!(&L, &mut L, Box<L>, Rc<L>, Arc<L>);

impl<L: AsLocker, F: FnOnce() -> L> AsLocker for LazyLock<L, F> {
    fn as_locker(&self) -> &Locker {
        (**self).as_locker()
    }
}
