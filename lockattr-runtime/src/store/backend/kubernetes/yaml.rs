//! How kubeconfigs and the output of credential plugins are parsed.

use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::{DuplicateKeyPolicy, Error, Options};

/// Real files have about ten levels. The parser recurses, and its own limit of 2,000 overflows the stack.
pub(super) const MAX_DEPTH: usize = 32;

/// Limits the depth, and allows duplicate keys, as kubectl does.
pub(super) fn options() -> Options {
    serde_saphyr::options! {
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        budget: serde_saphyr::budget! { max_depth: MAX_DEPTH },
    }
}

pub(super) fn is_too_deep(error: &Error) -> bool {
    matches!(error.without_snippet(), Error::Budget { breach: BudgetBreach::Depth { .. }, .. })
}
