//! A store with a takeover directory, and the calls that tests make on it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lockattr::lease::RecordState;
use lockattr::store::SqliteOptions;
use lockattr::{Guard, LockBuilder, Locker, Wait};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::servers::Server;

pub(super) const KEY: &str = "k";
pub(super) const OTHER_KEY: &str = "other";
const EXPIRES: Duration = Duration::from_secs(60);
/// Far longer than a takeover takes, and far shorter than a lease.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(20);
/// Long enough for several attempts.
const SHORT_WAIT: Duration = Duration::from_millis(400);
const HOUR: Duration = Duration::from_secs(3600);
const YEAR: Duration = Duration::from_secs(366 * 24 * 3600);

/// A kind of call. All but `OtherKey` lock [`KEY`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Call {
    Exclusive,
    OtherKey,
    BothKeys,
    Reader,
    /// One of two permits.
    Permit,
    MinHold,
    /// `min_hold` with `rerun_failed`.
    Webhook,
    OncePer,
    OncePerWithRerun,
    WithoutRenewal,
    ShortLease,
}

impl Call {
    pub(super) fn request(self, locker: &Locker) -> LockBuilder {
        let request = locker.lock(KEY).expires(EXPIRES);
        match self {
            Self::Exclusive => request,
            Self::OtherKey => locker.lock(OTHER_KEY).expires(EXPIRES),
            Self::BothKeys => locker.lock_many([KEY, OTHER_KEY]).expires(EXPIRES),
            Self::Reader => request.read(true),
            Self::Permit => request.permits(2),
            Self::MinHold => request.min_hold(HOUR),
            Self::Webhook => request.min_hold(HOUR).rerun_failed(true),
            Self::OncePer => request.once_per(YEAR).window_offset(HOUR),
            Self::OncePerWithRerun => request.once_per(YEAR).window_offset(HOUR).rerun_failed(true),
            Self::WithoutRenewal => request.renew(false),
            Self::ShortLease => request.expires(Duration::from_secs(2)),
        }
    }
}

/// How a locker is created.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Settings {
    pub(super) url: String,
    pub(super) prefix: String,
    /// The argument of `Locker::takeover_dir`.
    pub(super) directory: Option<PathBuf>,
    /// The value of `LOCKATTR_TAKEOVER_DIR`. Only a child process gets it.
    pub(super) variable: Option<PathBuf>,
    pub(super) has_sqlite_option: bool,
    /// Whether to call `Locker::without_takeover`.
    pub(super) is_disabled: bool,
    pub(super) lock_delay: Duration,
}

impl Settings {
    pub(super) async fn connect(&self) -> Locker {
        self.apply(if self.has_sqlite_option {
            let path = self.url.strip_prefix("sqlite:").unwrap();
            Locker::new(SqliteOptions::new().takeover(true).open(path).await.unwrap())
        } else {
            Locker::connect(&self.url).await.unwrap()
        })
    }

    pub(super) fn apply(&self, locker: Locker) -> Locker {
        let mut locker = locker.prefix(&self.prefix).unwrap().lock_delay(self.lock_delay);
        if let Some(directory) = &self.directory {
            locker = locker.takeover_dir(directory);
        }
        if self.is_disabled { locker.without_takeover() } else { locker }
    }

    /// Makes one attempt, through a new locker.
    pub(super) async fn acquire_if_free(&self, call: Call) -> Option<Guard> {
        call.request(&self.connect().await).acquire_if_free().await.unwrap()
    }

    /// Waits for the lock, through a new locker.
    pub(super) async fn acquire(&self, call: Call) -> Guard {
        let request = call.request(&self.connect().await).wait(Wait::Forever);
        before_expiry(request.acquire()).await.unwrap()
    }

    /// Asserts that `call` is refused, and also once any release that it has started is complete.
    pub(super) async fn assert_busy(&self, call: Call) {
        let locker = self.connect().await;
        let error = call.request(&locker).wait(SHORT_WAIT).acquire().await.unwrap_err();
        assert!(error.is_busy(), "{error}");
        locker.shutdown(Duration::ZERO).await;
        assert!(self.without_directory().acquire_if_free(call).await.is_none(), "the key was freed");
    }

    pub(super) async fn wait_until_not_held(&self, key: &str) {
        let locker = self.connect().await;
        wait_until(async || {
            !matches!(locker.inspect(key).await.unwrap().unwrap().state, RecordState::Held { .. })
        })
        .await;
    }

    pub(super) fn without_directory(&self) -> Self {
        Self { directory: None, ..self.clone() }
    }

    pub(super) fn with_directory(&self, directory: &Path) -> Self {
        Self { directory: Some(directory.to_owned()), ..self.clone() }
    }
}

pub(super) struct Fixture {
    /// Settings that enable takeover.
    pub(super) settings: Settings,
    root: TempDir,
    _server: Option<Server>,
}

impl Fixture {
    fn new(url: impl FnOnce(&Path) -> String, server: Option<Server>) -> Self {
        let root = tempfile::Builder::new().prefix("t").tempdir().unwrap();
        let settings = Settings {
            url: url(root.path()),
            // Tests may share a server.
            prefix: format!("{}:", root.path().file_name().unwrap().to_str().unwrap()),
            directory: Some(root.path().join("journals")),
            ..Settings::default()
        };
        Self { settings, root, _server: server }
    }

    pub(super) fn sqlite() -> Self {
        Self::new(|root| format!("sqlite:{}", root.join("locks.db").display()), None)
    }

    pub(super) fn etcd() -> Self {
        use crate::servers::{Program, etcd::Etcd};

        let program = || -> Box<dyn Program> { Box::new(Etcd::standalone().unwrap()) };
        let address = Server::shared("etcd-takeover", program).unwrap().address();
        Self::new(|_| format!("etcd://{address}"), None)
    }

    pub(super) fn postgres() -> Self {
        let url = crate::stores::postgres::server::shared_url();
        Self::new(|_| format!("{url}&lockattr_migrate=true&lockattr_table=takeover"), None)
    }

    pub(super) fn redis() -> Self {
        let server = Server::start(crate::servers::redis::Redis::default()).unwrap();
        let url = server.url();
        Self::new(|_| url, Some(server))
    }

    /// A path in the test's own directory.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    pub(super) fn takeover_dir(&self) -> &Path {
        self.settings.directory.as_deref().unwrap()
    }
}

/// The directory with the journals of one process.
pub(super) fn process_dir(takeover_dir: &Path, pid: u32) -> PathBuf {
    takeover_dir.join(format!("{}-{pid}", rustix::process::geteuid().as_raw()))
}

pub(super) fn journals_of(takeover_dir: &Path, pid: u32) -> Vec<PathBuf> {
    let entries = fs::read_dir(process_dir(takeover_dir, pid)).into_iter().flatten();
    entries.map(|entry| entry.unwrap().path()).collect()
}

pub(super) async fn before_expiry<F: Future>(future: F) -> F::Output {
    timeout(TAKEOVER_TIMEOUT, future).await.expect("a takeover does not wait for the lease to expire")
}

pub(super) async fn wait_until(mut condition: impl AsyncFnMut() -> bool) {
    before_expiry(async {
        while !condition().await {
            sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}
