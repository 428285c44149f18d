//! The function that `assert_locked!` calls.
//!
//! Invariant: its message shows templates, never keys.

use std::fmt::Write as _;

use crate::lock;

/// Checks that the running body holds `key`, which was rendered from `template`.
///
/// # Panics
///
/// If the body does not hold it.
#[track_caller]
pub fn assert_locked(template: &'static str, key: &str) {
    assert!(lock::holds(key), "`{template}` is not locked here: {}", describe_held_locks(template, key));
}

/// Describes the locks that the running body does hold, for the panic message of a failed assertion.
fn describe_held_locks(template: &str, key: &str) -> String {
    let mut text = String::new();
    for held in lock::held_by_body() {
        if held.keys().any(|held| held == key) {
            return "the lock was acquired, but has been lost".to_owned();
        }
        for name in held.names() {
            let and = if text.is_empty() { "the current scope holds " } else { ", " };
            // Writing to a `String` cannot fail.
            let _ = write!(text, "{and}{name}");
            if name.template() == template {
                text.push_str(" with other values");
            }
        }
    }
    if text.is_empty() {
        text.push_str(
            "the current scope holds no lock; spawned tasks do not inherit the scope, and a guard does not create one",
        );
    }
    text
}
