//! The function that `assert_locked!` calls.
//!
//! Invariant: its message shows templates, never keys.

use std::fmt::Write as _;

use crate::lock;

/// Checks that the running body holds `key`, which was made from `template`.
///
/// # Panics
///
/// If the body does not hold it.
#[track_caller]
pub fn assert_locked(template: &'static str, key: &str) {
    assert!(lock::holds(key), "`{template}` is not locked here: {}", instead(template, key));
}

/// Says what is held instead.
fn instead(template: &str, key: &str) -> String {
    let mut text = String::new();
    for held in lock::held_by_body() {
        if held.keys().any(|held| held == key) {
            return "the running body held it, and has lost it".to_owned();
        }
        for name in held.names() {
            let and = if text.is_empty() { "the running body holds " } else { ", " };
            // Writing to a text cannot fail.
            let _ = write!(text, "{and}{name}");
            if name.template() == template {
                text.push_str(" with other values");
            }
        }
    }
    if text.is_empty() {
        text.push_str(
            "no locked body is running; a spawned task is not in the body that spawned it, and a guard has none",
        );
    }
    text
}
