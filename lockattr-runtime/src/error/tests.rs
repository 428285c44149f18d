//! Tests of error messages and classification.

use std::error::Error;
use std::io;

use super::*;

/// One error of each kind.
fn all_errors() -> Vec<LockError> {
    vec![
        LockError::busy("k"),
        LockError::lost("k", LossCause::Expired),
        LockError::store("k", StoreError::refused("the disk is full")),
        LockError::would_deadlock("k"),
        LockError::invalid_key("k", "has a control character"),
        LockError::invalid_options("k", "`expires` is 1ms, and must be 100 ms to 24 h"),
        LockError::unsupported("k", "`permits`"),
        LockError::not_pinned("k", "it is kept in a redis store"),
        LockError::not_installed("k"),
        LockError::setup("the prefix has a control character"),
        LockError::queue_full("k", 7),
        LockError::shutting_down("k"),
        LockError::forked("k"),
    ]
}

fn store_error(step: Step, source: StoreError) -> LockError {
    LockError::store_error("a:1", step, "memory", source)
}

/// Like many driver errors, its message repeats its cause.
#[derive(Debug, thiserror::Error)]
#[error("error of the driver: {0}")]
struct DriverError(#[source] io::Error);

#[test]
fn messages_show_the_template_and_not_the_key() {
    let error = LockError::Busy {
        locked: Locked::new("user:{email}", "user:ann@example.org"),
        waited: Duration::from_secs(5),
        is_done: false,
        had_wait: true,
        wait_limit: WaitLimit::Wait,
        free_in_millis: 0,
        holder: Some(Arc::new(Holder::new("web-1", 7, "user:{email}"))),
        used_window: None,
    };
    let text =
        "`user:{email}` was busy for 5.0s, last held by process 7 on web-1; retry later or increase `wait`";
    assert_eq!([error.to_string(), format!("{error:?}")], [text, text]);
    assert_eq!(error.key(), Some("user:ann@example.org"));
}

#[test]
fn a_used_window_message_names_the_last_holder_and_the_next_start() {
    let window = UsedWindow {
        length: Duration::from_secs(24 * 3600),
        next_in: Duration::from_secs(3 * 3600 + 7),
        last_holder: Some(Arc::new(Holder::new("web-1", 7, "bill:{month}"))),
        has_failed: false,
        is_used_by_share: false,
    };
    let error = LockError::Busy {
        locked: Locked::new("bill:{month}", "bill:5"),
        waited: Duration::ZERO,
        is_done: true,
        had_wait: false,
        wait_limit: WaitLimit::Wait,
        free_in_millis: 0,
        holder: None,
        used_window: Some(Arc::new(window)),
    };
    let text =
        "`bill:{month}` has already run in this 1d window, in process 7 on web-1; the next one begins in 3h";
    assert_eq!(error.to_string(), text);
    assert!(error.is_busy());
}

#[test]
fn a_store_failure_is_not_busy_and_prints_each_cause_once() {
    let driver = DriverError(io::Error::other("the disk is full"));
    let error = store_error(Step::Acquire, StoreError::refused(driver));
    assert!(!error.is_busy());
    let text = "acquiring `a:1` in the memory store failed: error of the driver: the disk is full";
    assert_eq!(error.to_string(), text);
}

#[test]
fn an_unknown_outcome_is_mentioned_only_for_writes() {
    let is_unknown = |step| {
        store_error(step, StoreError::unknown("no answer")).to_string().contains("failed (outcome unknown)")
    };
    assert!(is_unknown(Step::ForceRelease) && is_unknown(Step::Release) && !is_unknown(Step::Connect));
}

#[test]
fn a_store_address_is_not_reported_as_a_key_or_repeated() {
    for step in [Step::Connect, Step::List, Step::Audit, Step::Collect] {
        let error = store_error(step, StoreError::refused("nothing listens at a:1"));
        assert_eq!(error.key(), None, "{error}");
        assert!(error.to_string().matches("a:1").count() <= 2, "{error}");
    }
    let error = store_error(Step::Connect, StoreError::refused("nothing listens at a:1"));
    assert_eq!(error.to_string(), "connecting to the memory store failed: nothing listens at a:1");
    assert_eq!(store_error(Step::Inspect, StoreError::refused("no")).key(), Some("a:1"));
    assert_eq!(LockError::invalid_key("", "is empty").key(), None);
}

#[test]
fn errors_have_no_source_because_the_message_includes_it() {
    for error in all_errors() {
        assert!(error.source().is_none(), "{error}");
    }
}

#[test]
fn every_error_has_an_http_status() {
    let statuses: Vec<_> = all_errors().iter().map(LockError::http_status).collect();
    assert_eq!(statuses, [409, 500, 503, 500, 400, 500, 500, 500, 500, 500, 503, 503, 500]);
    for error in all_errors().iter().filter(|error| error.is_retryable()) {
        assert!(matches!(error.http_status(), 409 | 503), "{error}");
    }
}

#[test]
fn the_manual_has_the_status_of_each_variant_and_whether_to_retry() {
    let page =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/errors.md")).unwrap();
    let mut errors = all_errors();
    errors.push(LockError::InvalidTicket { reason: "is malformed" });
    assert_eq!(page.lines().filter(|line| line.starts_with("| `")).count(), errors.len());

    for error in errors {
        // It has no wildcard, so that a new variant needs a row.
        let variant = match error {
            LockError::Busy { .. } => "Busy",
            LockError::Lost { .. } => "Lost",
            LockError::Store { .. } => "Store",
            LockError::WouldDeadlock { .. } => "WouldDeadlock",
            LockError::InvalidKey { .. } => "InvalidKey",
            LockError::InvalidOptions { .. } => "InvalidOptions",
            LockError::Unsupported { .. } => "Unsupported",
            LockError::NotPinned { .. } => "NotPinned",
            LockError::NotInstalled { .. } => "NotInstalled",
            LockError::Setup { .. } => "Setup",
            LockError::QueueFull { .. } => "QueueFull",
            LockError::ShuttingDown { .. } => "ShuttingDown",
            LockError::Forked { .. } => "Forked",
            LockError::InvalidTicket { .. } => "InvalidTicket",
        };
        let retry = match (error.is_retryable(), variant) {
            (true, "Store") => "Usually",
            (true, _) => "Yes",
            (false, _) => "No",
        };

        let row = format!("| `{variant}` | {} | {retry} |", error.http_status());
        assert!(page.contains(&row), "{row}");
    }
}

#[test]
fn an_error_fits_in_48_bytes() {
    assert!(size_of::<LockError>() <= 48, "{}", size_of::<LockError>());
}

#[cfg(feature = "testing")]
#[test]
fn a_missing_locker_points_tests_to_isolation() {
    assert!(LockError::not_installed("k").to_string().contains("testing::isolate"));
}

#[test]
fn a_loss_at_max_hold_blames_no_other_holder() {
    let expired = LockError::lost("k", LossCause::Expired).to_string();
    let overdue = LockError::lost("k", LossCause::MaxHold).to_string();

    assert!(expired.contains("; another holder may have run since, so check for partial work"), "{expired}");
    assert!(overdue.ends_with("; check for partial work before retrying"), "{overdue}");
    assert!(!overdue.contains("another holder"), "{overdue}");
}
