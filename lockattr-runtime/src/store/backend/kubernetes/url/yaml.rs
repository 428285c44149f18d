//! How kubeconfigs and the output of credential plugins are parsed.

use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::{DuplicateKeyPolicy, Error, NonFiniteFloatPolicy, Options};

/// Real files have about ten levels. The parser recurses, and its own limit of 2,000 overflows the stack.
const MAX_DEPTH: usize = 32;

/// Limits the depth, and allows duplicate keys, as kubectl does.
pub(crate) fn options() -> Options {
    serde_saphyr::options! {
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        // Names and tokens such as `no`, `007` and `nan` must keep their text.
        strict_booleans: true,
        leading_zero_numbers_as_strings: true,
        underscored_numbers_as_strings: true,
        non_finite_float_policy: NonFiniteFloatPolicy::AsString,
        budget: serde_saphyr::budget! { max_depth: MAX_DEPTH },
    }
}

/// Says what is wrong with a kubeconfig, and where. The parser's own messages quote the file, which contains secrets.
pub(super) fn describe_error(error: &Error) -> String {
    let line = error.location().map_or_default(|at| format!(" at line {}", at.line()));
    if is_too_deep(error) {
        format!("exceeds the limit of {MAX_DEPTH} levels of nesting{line}")
    } else {
        format!("is malformed{line}; run `kubectl config view`")
    }
}

fn is_too_deep(error: &Error) -> bool {
    match error.without_snippet() {
        Error::Budget { breach: BudgetBreach::Depth { .. }, .. } => true,
        Error::AliasError { error, .. } => is_too_deep(error),
        _ => false,
    }
}
