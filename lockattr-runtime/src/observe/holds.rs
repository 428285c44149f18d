//! The start times of this process's holds, by store and template, for the hold age gauge.
//!
//! Invariant: all lockers of a process share one map, so none hides the locks of another.

use std::collections::{BTreeMap, HashMap};

use crate::rt::fork::ProcessLocal;
use crate::rt::sync::Mutex;
use crate::time::Moment;

/// By store and template.
static SERIES: ProcessLocal<Mutex<HashMap<(&'static str, String), HoldStarts>>> = ProcessLocal::new();

/// How many of a series' current holds started at each moment.
pub(super) type HoldStarts = BTreeMap<Moment, usize>;

/// Applies `change` to a series, and passes the start of its oldest hold to `report`. Both run under the mutex, or a
/// gauge could end up with the older of two values.
pub(super) fn update(
    template: &str,
    store: &'static str,
    change: impl FnOnce(&mut HoldStarts),
    report: impl FnOnce(Option<Moment>),
) {
    let mut series = SERIES.get().lock();
    let starts = series.entry((store, template.to_owned())).or_default();
    change(starts);
    report(starts.first_key_value().map(|(oldest, _)| *oldest));
}
