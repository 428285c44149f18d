//! A locker's journal: whether it has one and where, and its entries. `takeover` acts on the journals of others.
//!
//! Invariants: only a lease that must end with its process is listed. A missing entry only makes others wait for expiry.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Once, OnceLock};
use std::time::Duration;

use crate::journal::{DeadJournal, Journal};
use crate::lease::{Lease, Owner};
use crate::lock::state::exit_delay::ExitDelay;
use crate::lock::state::recovered::RecoveredLeases;
use crate::observe;
use crate::rt::env::Env;
use crate::rt::sync::Mutex;
use crate::store::contract::erased::ErasedStore;
use crate::time::Moment;

const CREATION_RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Journaling {
    /// Whether `setting` names a directory, so that a call need not lock it.
    is_enabled: AtomicBool,
    setting: Mutex<TakeoverSetting>,
    journal: OnceLock<OpenJournal>,
    /// When to try again if the journal could not be created. Locked during a try.
    next_creation: Mutex<Moment>,
    has_warned: AtomicBool,
    /// Held from the search for dead journals until their leases are in `recovered`. A file is found only once, so a
    /// concurrent caller would otherwise see it in neither place.
    pub(super) search: Mutex<()>,
    pub(super) recovered: Mutex<RecoveredLeases<DeadJournal>>,
}

#[derive(Clone, Default)]
pub(crate) enum TakeoverSetting {
    #[default]
    Unset,
    Off,
    /// The user has asked for takeover, so a failure is a warning.
    Requested(PathBuf),
    ByDefault(PathBuf),
}

struct OpenJournal {
    journal: Journal,
    /// Set if the journal was created before its lazy store was open, and so before the store's location was known.
    relocation: Option<Once>,
    /// Makes the exit hook run, which removes the file if it is empty.
    _exit_delay: ExitDelay,
}

impl Journaling {
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Acquire)
    }

    pub(crate) fn is_unset(&self) -> bool {
        matches!(*self.setting.lock(), TakeoverSetting::Unset)
    }

    /// A journal that has already been created stays in its directory.
    pub(crate) fn configure(&self, setting: TakeoverSetting) {
        let mut current = self.setting.lock();
        let is_enabled = matches!(setting, TakeoverSetting::Requested(_) | TakeoverSetting::ByDefault(_));
        *current = setting;
        self.is_enabled.store(is_enabled, Ordering::Release);
    }

    pub(crate) fn apply_store_options(&self, store: &dyn ErasedStore) {
        let info = store.takeover_info();
        if let Some(directory) = info.directory.filter(|_| info.is_requested && self.is_unset()) {
            self.configure(TakeoverSetting::Requested(directory));
        }
    }

    /// The journal, if it has been created.
    pub(crate) fn journal(&self) -> Option<&Journal> {
        self.journal.get().map(|open| &open.journal)
    }

    /// Creates the journal, unless it exists or that has just failed. Returns whether this call has created it.
    pub(super) fn create_once(&self, store: &dyn ErasedStore) -> bool {
        let store_id = || format!("{} {}", store.name(), store.stable_location().unwrap_or_default());
        let is_open = store.open_if_lazy().is_none();
        if let Some(created) = self.journal.get() {
            if is_open && let OpenJournal { journal, relocation: Some(once), .. } = created {
                let mut outcome = Ok(());
                once.call_once(|| outcome = journal.set_store(&store_id()));
                outcome.unwrap_or_else(|error| self.report_failure(store.name(), &error));
            }
            return false;
        }
        let setting = self.setting.lock().clone();
        let (TakeoverSetting::Requested(directory) | TakeoverSetting::ByDefault(directory)) = setting else {
            return false;
        };
        let mut next_creation = self.next_creation.lock();
        if self.journal.get().is_some() || Moment::now() < *next_creation {
            return false;
        }
        *next_creation = Moment::now() + CREATION_RETRY_INTERVAL;
        let created = Journal::create(&directory, &store_id()).map(|journal| {
            let relocation = (!is_open).then(Once::new);
            self.journal.get_or_init(|| OpenJournal {
                journal,
                relocation,
                _exit_delay: ExitDelay::register(),
            });
        });
        drop(next_creation);
        created.inspect_err(|error| self.report_failure(store.name(), error)).is_ok()
    }

    pub(super) fn add_entry(&self, leases: &[Lease], store: &'static str) {
        if let Some(Err(error)) = self.journal().map(|journal| journal.add(leases)) {
            self.report_failure(store, &error);
        }
    }

    /// Erases the entry of `owner`, whose lease has ended. If that was the last lease of a dead journal, removes that
    /// file.
    pub(super) fn remove_entry(&self, owner: Owner, env: &Env) {
        let Some(journal) = self.journal() else { return };
        journal.remove(owner);
        let finished = self.recovered.lock().remove(owner, env.now());
        if let Some(file) = finished {
            file.remove_file();
        }
    }

    /// Erases the entry of `owner`, whose lease is to outlive the process. Fails if it could still be taken over.
    pub(crate) fn exempt_from_takeover(&self, owner: Owner) -> io::Result<()> {
        self.journal().map_or(Ok(()), |journal| journal.remove_or_invalidate(owner))
    }

    fn report_failure(&self, store: &'static str, error: &io::Error) {
        if self.has_warned.swap(true, Ordering::Relaxed) {
            return;
        }
        let setting = self.setting.lock().clone();
        if let TakeoverSetting::Requested(directory) = setting {
            observe::takeover::warn_of_unusable_directory(store, &directory, error);
        } else {
            tracing::debug!(store, %error, "the default takeover directory is unusable");
        }
    }
}
