//! Prints the library's warnings about a skipped or repeated job, differing permit counts or an unusable takeover
//! directory, and with `--verbose` its takeovers and early calls. Its other tracing events are dropped, because they
//! would repeat the CLI's own messages.

use std::fmt;

use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::exit::print_stderr;

const OPERATOR_WARNING_TARGET: &str = "lockattr_runtime::store::operator";
/// The start of the targets that warn about a schedule, or about a call that disagrees with its schedule.
const SCHEDULE_TARGET_PREFIXES: [&str; 2] = ["lockattr_runtime::schedule", "lockattr_runtime::observe::jobs"];
const EARLY_CALL_TARGET: &str = "lockattr_runtime::observe::jobs::early";
const PERMITS_TARGET: &str = "lockattr_runtime::observe::permits";
const TAKEOVER_TARGET: &str = "lockattr_runtime::observe::takeover";
const TAKEOVER_DIRECTORY_TARGET: &str = "lockattr_runtime::observe::takeover::directory";

pub(crate) fn install_warning_subscriber(is_verbose: bool) {
    // This fails only if there is a subscriber already.
    let _ = tracing::subscriber::set_global_default(WarningSubscriber { is_verbose });
}

struct WarningSubscriber {
    is_verbose: bool,
}

impl Subscriber for WarningSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let target = metadata.target();
        if matches!(target, TAKEOVER_TARGET | EARLY_CALL_TARGET) {
            return self.is_verbose;
        }
        let is_schedule_warning = *metadata.level() == Level::WARN
            && SCHEDULE_TARGET_PREFIXES.iter().any(|prefix| target.starts_with(prefix));
        is_schedule_warning
            || matches!(target, OPERATOR_WARNING_TARGET | PERMITS_TARGET | TAKEOVER_DIRECTORY_TARGET)
    }

    fn event(&self, event: &Event<'_>) {
        let prefix = if event.metadata().target() == TAKEOVER_TARGET { "" } else { "warning: " };
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if field.name() == "message" {
                print_stderr(&format!("{prefix}{value:?}"));
            }
        });
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
