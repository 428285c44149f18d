//! Limits a warning about how a lock is used to one per call site.

use std::collections::BTreeSet;
use std::panic::Location;

use crate::rt::fork::ProcessLocal;
use crate::rt::sync::Mutex;

static WARNED: ProcessLocal<Mutex<BTreeSet<(&'static Location<'static>, &'static str)>>> =
    ProcessLocal::new();

/// Calls `warn`, unless this call site has been warned about. The type of the closure tells warnings apart.
pub(super) fn warn_once(call_site: &'static Location<'static>, warn: impl FnOnce()) {
    let is_first = WARNED.get().lock().insert((call_site, std::any::type_name_of_val(&warn)));
    if is_first {
        warn();
    }
}
