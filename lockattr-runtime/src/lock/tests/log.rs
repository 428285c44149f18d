//! A tracing subscriber that captures the log for assertions.

use std::fmt::Write as _;
use std::sync::{Arc, LazyLock, Mutex};

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record as Values};
use tracing::{Dispatch, Event, Metadata, Subscriber};

/// Records every span and event as text, with the name of the enclosing span.
#[derive(Clone)]
pub(super) struct Log(Arc<Mutex<LogState>>);

/// If only one subscriber exists, tracing disables a callsite globally when a thread without a subscriber hits it
/// first. This second one prevents that.
static SECOND_SUBSCRIBER: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(Log(Arc::default())));

impl Default for Log {
    fn default() -> Self {
        Self::keep_callsites_enabled();
        Self(Arc::default())
    }
}

#[derive(Default)]
struct LogState {
    text: String,
    names: Vec<&'static str>,
    entered: Vec<u64>,
}

impl Visit for LogState {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        let _ = write!(self.text, " {}={value:?}", field.name());
    }
}

impl Log {
    /// Call this in a test that installs a different subscriber.
    pub(super) fn keep_callsites_enabled() {
        LazyLock::force(&SECOND_SUBSCRIBER);
    }

    fn with<T>(&self, f: impl FnOnce(&mut LogState) -> T) -> T {
        f(&mut self.0.lock().expect("no panic"))
    }

    pub(super) fn text(&self) -> String {
        self.with(|state| state.text.clone())
    }
}

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("lockattr")
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        self.with(|state| {
            let name = span.metadata().name();
            let _ = write!(state.text, "\nspan {name}");
            span.record(state);
            state.names.push(name);
            Id::from_u64(u64::try_from(state.names.len()).expect("few spans"))
        })
    }

    fn record(&self, _: &Id, values: &Values<'_>) {
        self.with(|state| values.record(state));
    }

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        self.with(|state| {
            let around = state
                .entered
                .last()
                .map_or("", |id| state.names[usize::try_from(*id).expect("few spans") - 1]);
            let _ = write!(state.text, "\nevent {} in [{around}]", event.metadata().level());
            event.record(state);
        });
    }

    fn enter(&self, span: &Id) {
        self.with(|state| state.entered.push(span.into_u64()));
    }

    fn exit(&self, _: &Id) {
        self.with(|state| state.entered.pop());
    }
}
