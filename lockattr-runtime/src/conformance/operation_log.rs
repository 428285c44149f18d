//! A log of a case's requests and responses, for its failure message.

use std::any::Any;
use std::collections::{HashMap, VecDeque};
use std::fmt::{Debug, Write as _};
use std::sync::{Arc, MutexGuard};

use crate::lease::{Lease, Mode, Owner};
use crate::rt::sync::Mutex;
use crate::store::StoreError;

/// A failure message shows this many of the most recent operations.
const MAX_ENTRIES: usize = 20;

/// The operations of one case, on all of its handles.
#[derive(Clone, Debug)]
pub(super) struct OperationLog(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    store: &'static str,
    /// The common prefix of the case's keys.
    prefix: String,
    entries: VecDeque<LogEntry>,
    /// Owners are never printed, so each gets a number instead.
    owners: HashMap<Owner, usize>,
}

#[derive(Debug)]
struct LogEntry {
    request: String,
    response: String,
    /// How often the request was sent in a row. Only the last response is kept.
    repeats: usize,
}

impl OperationLog {
    pub(super) fn new(prefix: &str) -> Self {
        Self(Arc::new(Mutex::new(State {
            store: "",
            prefix: prefix.to_owned(),
            entries: VecDeque::new(),
            owners: HashMap::new(),
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub(super) fn set_store_name(&self, store: &'static str) {
        self.state().store = store;
    }

    /// Records one operation, with its leases, other arguments and response.
    pub(super) fn record<T: Debug>(
        &self,
        operation: &str,
        leases: &[Lease],
        arguments: &dyn Debug,
        response: &Result<T, StoreError>,
    ) {
        let mut state = self.state();
        let mut request = operation.to_owned();
        for lease in leases {
            let next = state.owners.len() + 1;
            let owner = *state.owners.entry(lease.owner).or_insert(next);
            let key = lease.key.trim_prefix(&state.prefix);
            // Writing to a string cannot fail.
            let _ =
                write!(request, " {key:?} by owner {owner} for {:?}{}", lease.ttl, describe_options(lease));
        }
        let arguments = format!("{arguments:?}").replace(&state.prefix, "");
        if arguments != "()" {
            let _ = write!(request, " {arguments}");
        }
        let response = match response {
            Ok(response) => format!("{response:?}").replace(&state.prefix, ""),
            Err(error) => format!("{error}: {}", error.cause_message()),
        };
        if let Some(last) = state.entries.back_mut().filter(|last| last.request == request) {
            (last.response, last.repeats) = (response, last.repeats + 1);
            return;
        }
        if state.entries.len() == MAX_ENTRIES {
            state.entries.pop_front();
        }
        state.entries.push_back(LogEntry { request, response, repeats: 1 });
    }

    /// Whether no request has been made yet, for example because the server is missing.
    pub(super) fn is_empty(&self) -> bool {
        self.state().entries.is_empty()
    }

    /// The failure message for the case `test`, which ended with `panic`.
    pub(super) fn failure_message(&self, test: &str, panic: &(dyn Any + Send)) -> String {
        let state = self.state();
        let rule = test.rsplit("::").next().unwrap_or(test).replace('_', " ");
        let found = panic.downcast_ref::<String>().map(String::as_str);
        let found =
            found.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic without a message");
        let mut failure =
            format!("store `{}` violates a rule: {rule}\n{found}\nPreceding operations:", state.store);
        for LogEntry { request, response, repeats: times } in &state.entries {
            let times = if *times > 1 { format!(" ({times} times)") } else { String::new() };
            let _ = write!(failure, "\n- {request}{times} → {response}");
        }
        failure
    }
}

/// Describes the options of a request that differ from the defaults.
fn describe_options(lease: &Lease) -> String {
    let mut text = String::new();
    let mut add = |is_set: bool, what: String| {
        if is_set {
            text.push_str(", ");
            text.push_str(&what);
        }
    };
    add(lease.mode != Mode::Exclusive, format!("{:?}", lease.mode));
    add(!lease.lock_delay.is_zero(), format!("lock delay {:?}", lease.lock_delay));
    add(lease.tokens > 1, format!("{} tokens", lease.tokens));
    add(lease.token_floor.is_some(), format!("token floor {}", lease.token_floor.unwrap_or_default()));
    add(lease.once_per.is_some(), format!("once per {:?}", lease.once_per.unwrap_or_default()));
    add(lease.is_unused, "unused".to_owned());
    add(lease.is_success, "success".to_owned());
    add(!lease.window_offset.is_zero(), format!("window offset {:?}", lease.window_offset));
    text
}
