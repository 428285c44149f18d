//! The start times of this process's holds, by store and template, for the hold age gauge.
//!
//! Invariant: all lockers of a process share one map, so none hides the locks of another.

use std::collections::{BTreeMap, HashMap};

use crate::rt::fork::ProcessLocal;
use crate::rt::sync::Mutex;
use crate::time::Moment;

/// The start times of the current holds, for each pair of store name and key template.
static HOLD_STARTS_BY_STORE_AND_TEMPLATE: ProcessLocal<
    Mutex<HashMap<(&'static str, String), HoldCountByStartTime>>,
> = ProcessLocal::new();

/// How many of the current holds of one store and template started at each moment.
pub(super) type HoldCountByStartTime = BTreeMap<Moment, usize>;

/// Applies `change` to the hold start times of `store` and `template`, and passes the oldest one to `report`. Both run
/// under the mutex, so that concurrent calls cannot leave an outdated value in the gauge.
pub(super) fn update_and_report_oldest(
    template: &str,
    store: &'static str,
    change: impl FnOnce(&mut HoldCountByStartTime),
    report: impl FnOnce(Option<Moment>),
) {
    let mut series = HOLD_STARTS_BY_STORE_AND_TEMPLATE.get().lock();
    let starts = series.entry((store, template.to_owned())).or_default();
    change(starts);
    report(starts.first_key_value().map(|(oldest, _)| *oldest));
}
