//! The attribute on every shape of function, argument, key and option that people write.

// These tests need unusual shapes, so lints about them are allowed. No lint is allowed that an expansion could cause.
#![allow(
    clippy::cast_possible_truncation, clippy::drop_non_drop, clippy::elidable_lifetime_names,
    clippy::items_after_statements, clippy::large_types_passed_by_value, clippy::many_single_char_names,
    clippy::needless_lifetimes, clippy::non_minimal_cfg, clippy::redundant_allocation,
    clippy::redundant_pattern, clippy::too_many_arguments, clippy::unused_async
)]

mod arguments;
mod blocking;
mod blocking_runtimes;
mod busy;
mod early_release;
mod errors;
mod flow;
mod hygiene;
mod impl_future;
mod isolation;
mod jobs;
mod key_expressions;
mod keys;
mod macro_rules;
mod mistyped_keys;
mod mixed_calls;
mod on_cancel;
mod options;
mod other_attributes;
mod overlap;
mod receivers;
mod scope;
mod send;
mod sharing;
mod signatures;
