//! Since when this process has held its locks, by store and template.
//!
//! Invariant: all lockers of a process share one list, so none hides the locks of another.

use std::collections::{BTreeMap, HashMap};

use crate::rt::fork::OfProcess;
use crate::rt::sync::Mutex;
use crate::time::Moment;

/// By store and template.
static SERIES: OfProcess<Mutex<HashMap<(&'static str, String), Since>>> = OfProcess::new();

/// How many locks of one series were taken at each moment.
pub(super) type Since = BTreeMap<Moment, usize>;

/// Changes the list of a series, and then passes on since when its oldest lock is held. `tell` runs before anybody else
/// can change the list: a gauge would otherwise keep the older of two values.
pub(super) fn change(
    template: &str,
    store: &'static str,
    change: impl FnOnce(&mut Since),
    tell: impl FnOnce(Option<Moment>),
) {
    let mut series = SERIES.get().lock();
    let since = series.entry((store, template.to_owned())).or_default();
    change(since);
    tell(since.first_key_value().map(|(oldest, _)| *oldest));
}
