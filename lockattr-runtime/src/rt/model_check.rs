//! Model-checking helpers, shared by the models of the lock and of the quorum.
//!
//! `LOCKATTR_MODEL_DEPTH` widens a model's bounds. `LOCKATTR_MODEL_STATES` stops a search after that many states, counted
//! with repetition.

use std::fmt::Debug;
use std::hash::Hash;
use std::str::FromStr;
use std::time::Instant;

use stateright::{Checker as _, HasDiscoveries, Model, Path};

fn env_var<T: FromStr<Err: Debug>>(name: &str) -> Option<T> {
    std::env::var(name).ok().map(|value| value.parse().unwrap())
}

pub(crate) fn extra_depth_from_env() -> u8 {
    env_var("LOCKATTR_MODEL_DEPTH").unwrap_or_default()
}

/// Asserts all properties of `model`.
pub(crate) fn assert_all_properties_hold<M>(name: impl Debug, model: M)
where
    M: Model<State: Debug + Hash + Clone + PartialEq + Send + Sync, Action: Debug + Clone + PartialEq>,
    M: Send + Sync + 'static,
{
    let (limit, started) = (env_var::<usize>("LOCKATTR_MODEL_STATES"), Instant::now());
    let search = model.checker().target_state_count(limit.unwrap_or(0));
    let checker = search.finish_when(HasDiscoveries::AnyFailures).spawn_dfs().join();
    eprintln!(
        "{name:?}: {} states{}, at most {} steps deep, {:.1?}",
        checker.unique_state_count(),
        if limit.is_some_and(|limit| checker.state_count() >= limit) { " and then stopped" } else { "" },
        checker.max_depth() - 1,
        started.elapsed(),
    );
    checker.assert_properties();
}

/// Asserts that `model` violates `property`, and prints a shortest counterexample.
pub(crate) fn assert_violates<M>(name: impl Debug, model: M, property: &'static str)
where
    M: Model<State: Debug + Hash + Clone + PartialEq + Send + Sync, Action: Debug + Clone + PartialEq>,
    M: Send + Sync + 'static,
{
    let checker = model.checker().finish_when(HasDiscoveries::AnyOf([property].into())).spawn_bfs().join();
    let actions = checker.discovery(property).map_or_default(Path::into_actions);
    assert!(!actions.is_empty(), "{name:?} has no counterexample to {property:?}");
    eprintln!("{name:?} violates {property:?} after {} states: {actions:#?}", checker.unique_state_count());
}
