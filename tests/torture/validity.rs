//! Records the intervals in which a client considers a lock valid: from the grant for as long as `is_held` would be
//! true.
//!
//! Invariant: a recorded interval is never longer than the real one, so two that overlap in the history really
//! overlapped. Each end time is therefore read before the event that it records.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use lockattr::Held;

use crate::Failure;
use crate::history::{Event, History, now};
use crate::register::RegisterClient;

/// How often the recorder polls the `Held` handles.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const NANOS_PER_MILLI: u64 = 1_000_000;
/// A tick that comes this much late counts as a stall.
const STALL_THRESHOLD_NANOS: u64 = 50 * NANOS_PER_MILLI;

/// Writes a client's history.
#[derive(Debug)]
pub(crate) struct Recorder {
    history: History,
    next: AtomicU64,
    active_holds: Mutex<BTreeMap<u64, (Held, u64)>>,
}

impl Recorder {
    pub(crate) fn start(path: &Path) -> Result<Arc<Self>, Failure> {
        let recorder = Arc::new(Self {
            history: History::create(path)?,
            next: AtomicU64::new(0),
            active_holds: Mutex::default(),
        });
        recorder.write(&Event::Started { pid: std::process::id(), at: now() });
        let ticking = Arc::clone(&recorder);
        thread::spawn(move || ticking.poll_holds());
        Ok(recorder)
    }

    pub(crate) fn write(&self, event: &Event) {
        self.history.write(event);
    }

    pub(crate) fn report_violation(&self, text: impl Into<String>) {
        self.write(&Event::Wrong { text: text.into() });
    }

    pub(crate) fn next_op(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    fn active_holds(&self) -> MutexGuard<'_, BTreeMap<u64, (Held, u64)>> {
        self.active_holds.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records stalls, and renewals that extended a lock's validity.
    fn poll_holds(&self) {
        let mut last = now();
        loop {
            thread::sleep(POLL_INTERVAL);
            let before = now();
            if before > last + STALL_THRESHOLD_NANOS {
                self.write(&Event::Stall { from: last, to: before });
            }
            last = before;
            for (op, (held, recorded)) in self.active_holds().iter_mut() {
                // Do not poll a handle shortly before it expires, because the poll itself could then detect the loss.
                if before + 20 * NANOS_PER_MILLI < *recorded
                    && let Some(until) =
                        valid_until(held).filter(|until| *until > *recorded + NANOS_PER_MILLI)
                {
                    *recorded = until;
                    self.write(&Event::Until { op: *op, until });
                }
            }
        }
    }
}

/// When the lock's validity ends, or `None` if it is lost. The current time cannot serve as the end of a lost lock: the
/// process may have been paused since long before.
fn valid_until(held: &Held) -> Option<u64> {
    let polled_at = now();
    let remaining = held.remaining();
    (!remaining.is_zero()).then(|| polled_at + u64::try_from(remaining.as_nanos()).unwrap_or_default())
}

/// Records the start of a body under a lock and, on drop, its end.
pub(crate) struct HoldRecording {
    recorder: Arc<Recorder>,
    register: RegisterClient,
    op: u64,
    blocking: bool,
    finished: bool,
}

impl HoldRecording {
    pub(crate) fn enter(
        (recorder, register): (&Arc<Recorder>, &RegisterClient),
        op: u64,
        held: &Held,
        blocking: bool,
    ) -> Self {
        let from = now();
        let is_held = held.is_held();
        let to = now();
        let until = valid_until(held).unwrap_or(to);
        let tokens =
            held.keys().filter_map(|key| Some((key.to_owned(), held.token_of(key)?.get()))).collect();
        recorder.write(&Event::Got { op, from, to, held: is_held, until, tokens });
        recorder.active_holds().insert(op, (held.clone(), until));
        Self { recorder: Arc::clone(recorder), register: register.clone(), op, blocking, finished: false }
    }

    pub(crate) fn finish(mut self) {
        self.finished = true;
    }
}

impl Drop for HoldRecording {
    fn drop(&mut self) {
        let at = now();
        self.recorder.active_holds().remove(&self.op);
        self.recorder.write(&Event::Left {
            op: self.op,
            at,
            finished: self.finished,
            blocking: self.blocking,
        });
        self.register.leave(self.op);
    }
}
