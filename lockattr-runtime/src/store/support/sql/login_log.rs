//! Keeps the driver from writing to the log while it logs in on the keeper. A server can warn at every login, as
//! PostgreSQL does of a collation's version, and the application's writer may block.
//!
//! Invariant: the dispatcher is set only while a login is polled. `rt/logging.rs` says what it costs other threads.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::OnceLock;

use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::{Interest, NoSubscriber};
use tracing::{Dispatch, Event, Level, Metadata, Subscriber, dispatcher};

use crate::rt::keeper::is_keeper_thread;
use crate::rt::logging;

/// Polls `login`. On the keeper, the driver's warnings are logged as this crate's, and its other lines are dropped.
pub(crate) fn relay_warnings<F: Future>(mut login: Pin<&mut F>) -> impl Future<Output = F::Output> {
    poll_fn(move |cx| {
        let _default = relay().map(dispatcher::set_default);
        login.as_mut().poll(cx)
    })
}

fn relay() -> Option<&'static Dispatch> {
    static RELAY: OnceLock<Dispatch> = OnceLock::new();
    let global = is_keeper_thread().then(|| dispatcher::get_default(Dispatch::clone))?;
    // A program without a subscriber may receive events through the `log` crate, which any dispatcher ends for good.
    (!global.is::<NoSubscriber>()).then(|| RELAY.get_or_init(|| Dispatch::new(Relay { global })))
}

/// `Dispatch::none` would not do: a call site that is first reached under it stays disabled in the whole process, also
/// for the application's own connections.
struct Relay {
    global: Dispatch,
}

impl Subscriber for Relay {
    // `tracing` combines these two results of all subscribers. Neither changes the outcome.
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        self.global.register_callsite(metadata)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        // `tracing` skips `enabled` for a call site that is always of interest.
        if self.enabled(event.metadata()) {
            event.record(&mut Warning);
        }
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// Logs an event's message.
struct Warning;

impl Visit for Warning {
    // By default, a string would be quoted and escaped.
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            let warning = format!("{value:?}");
            logging::hand_over(Box::new(move || warn!("a login to the database warned: {warning}")));
        }
    }
}
