//! Certificates and keys that are renewed on disk while the process runs.
//!
//! Invariant: new contents replace those in use only once a login with them has succeeded.

use std::path::{self, Path};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::tls::{PemContents, TlsUrlSettings};
use crate::rt::blocking;
use crate::rt::sync::Mutex;

/// A login must not wait long for files that it may not need.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs `read` on its own thread, because a mounted volume can hang, and the keeper also renews the leases.
pub(crate) async fn read_off_keeper<T: Send + 'static>(
    read: impl FnOnce() -> Option<T> + Send + 'static,
) -> Option<T> {
    timeout(READ_TIMEOUT, blocking::spawn(read)).await.ok()?.ok()?
}

/// A store's TLS files. Clones share what has been adopted.
#[derive(Clone, Default)]
pub(crate) struct TlsFiles {
    paths: Arc<TlsUrlSettings>,
    /// `None` if the files could not be read at the start.
    pub(crate) initial: Option<Arc<PemContents>>,
    renewed: Arc<Mutex<Option<Arc<PemContents>>>>,
}

impl TlsFiles {
    pub(crate) fn new(mut paths: TlsUrlSettings) -> Self {
        // The process may change its directory later.
        for path in [&mut paths.ca, &mut paths.cert, &mut paths.key].into_iter().flatten() {
            if let Some(absolute) = path::absolute(&*path).ok().as_deref().and_then(Path::to_str) {
                absolute.clone_into(path);
            }
        }
        Self { initial: read(&paths), paths: Arc::new(paths), renewed: Arc::default() }
    }

    /// Calls `log_in` with the renewed contents, if any were adopted. After a failed handshake, calls it once more if the
    /// files have changed.
    pub(crate) async fn log_in<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        log_in: impl Fn(Option<Arc<PemContents>>) -> F,
        is_handshake_error: impl Fn(&E) -> bool,
    ) -> Result<T, E> {
        // Compared with what this attempt has used, since a concurrent one may adopt the files meanwhile.
        let used = self.renewed.lock().clone();
        let error = match log_in(used.clone()).await {
            Err(error) if has_files(&self.paths) && is_handshake_error(&error) => error,
            result => return result,
        };

        let paths = Arc::clone(&self.paths);
        let current = read_off_keeper(move || read(&paths)).await;
        if current.is_none() || current == used.or_else(|| self.initial.clone()) {
            return Err(error);
        }

        log_in(current.clone()).await.inspect(|_| *self.renewed.lock() = current)
    }
}

fn has_files(paths: &TlsUrlSettings) -> bool {
    paths.ca.is_some() || paths.cert.is_some()
}

fn read(paths: &TlsUrlSettings) -> Option<Arc<PemContents>> {
    // A pipe can be read only once, and that is left to the driver.
    let are_regular =
        [&paths.ca, &paths.cert, &paths.key].into_iter().flatten().all(|path| Path::new(path).is_file());
    (are_regular && has_files(paths)).then(|| paths.read_files().ok())?.map(Arc::new)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::fs;

    use super::*;

    fn pem(name: &str) -> String {
        format!("-----BEGIN CERTIFICATE-----\n{name}")
    }

    /// Logs in to a server that accepts only the CA `valid`. Returns each CA that was tried, and whether one worked.
    async fn log_in(files: &TlsFiles, valid: &str) -> (String, bool) {
        let tried = RefCell::new(Vec::new());
        let attempt = async |renewed: Option<Arc<PemContents>>| {
            let ca = renewed.or(files.initial.clone()).unwrap().ca.clone().unwrap();
            let name = String::from_utf8(ca).unwrap().replace(&pem(""), "");
            tried.borrow_mut().push(name.clone());
            if name == valid { Ok(()) } else { Err(()) }
        };

        let result = files.log_in(attempt, |()| true).await;
        (tried.take().join(" "), result.is_ok())
    }

    #[tokio::test]
    async fn changed_files_are_tried_after_a_failure_and_adopted_after_a_success() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ca.pem");
        fs::write(&path, pem("old")).unwrap();
        let files =
            TlsFiles::new(TlsUrlSettings { ca: path.to_str().map(str::to_owned), ..Default::default() });

        for (content, valid, tried, is_ok) in [
            (Some(pem("old")), "new", "old", false),
            (None, "new", "old", false),
            (Some("-----BEGIN".to_owned()), "new", "old", false),
            (Some(pem("ne")), "new", "old ne", false),
            (Some(pem("new")), "old", "old", true),
            (Some(format!("\u{feff}{}", pem("new"))), "new", "old new", true),
            (None, "new", "new", true),
            (Some(pem("new")), "newer", "new", false),
            (Some(pem("old")), "old", "new old", true),
        ] {
            content
                .as_ref()
                .map_or_else(|| fs::remove_file(&path), |content| fs::write(&path, content))
                .unwrap();
            assert_eq!(log_in(&files, valid).await, (tried.to_owned(), is_ok), "{content:?}");
        }
    }

    #[test]
    fn a_relative_path_is_made_absolute() {
        let files = TlsFiles::new(TlsUrlSettings { ca: Some("ca.pem".to_owned()), ..Default::default() });
        assert_eq!(
            Path::new(files.paths.ca.as_ref().unwrap()),
            std::env::current_dir().unwrap().join("ca.pem")
        );
    }
}
