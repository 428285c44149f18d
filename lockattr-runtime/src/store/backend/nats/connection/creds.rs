//! The file in `creds=`: a user's JWT and NKey seed, or only the seed. Each connection reads it again.
//!
//! Invariant: new contents replace those in use only once a login with them has succeeded.

use std::path::{self, Path};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use async_nats::{Auth, AuthError, ConnectOptions};
use nkeys::KeyPair;

use crate::rt::sync::Mutex;
use crate::store::support::file_size::reject_huge_file;
use crate::store::support::renewed_files::read_off_keeper;

pub(crate) struct Creds {
    jwt: Option<String>,
    key: KeyPair,
}

struct Logins {
    accepted: Creds,
    /// What the last login has read from the file, if it used that.
    on_trial: Option<Creds>,
    has_connected: Arc<AtomicBool>,
}

/// Recognizes both values by their prefixes, so the lines around them do not matter. The seed comes last and has a
/// checksum, so a half-written file has none.
pub(crate) fn parse(text: &str) -> Option<Creds> {
    let lines = || text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let key = lines().filter(|line| line.starts_with("SU")).find_map(|seed| KeyPair::from_seed(seed).ok())?;
    Some(Creds { jwt: lines().find(|line| line.starts_with("eyJ")).map(str::to_owned), key })
}

/// The connection sets `has_connected` after each successful login.
pub(super) fn driver_options(path: &str, has_connected: Arc<AtomicBool>) -> Result<ConnectOptions, String> {
    let unreadable = |error: io::Error| format!("cannot read the file in `creds=`: {error}");
    // The process may change its directory later.
    let path: Arc<Path> = path::absolute(path).map_err(unreadable)?.into();
    let accepted = parse(&read(&path).map_err(unreadable)?)
        .ok_or("the file in `creds=` lacks a user's JWT and NKey seed")?;

    let logins = Arc::new(Mutex::new(Logins { accepted, on_trial: None, has_connected }));
    Ok(ConnectOptions::with_auth_callback(move |nonce| {
        // The driver needs a future that is `Sync`, which a task's handle is.
        let auth = tokio::spawn(sign(Arc::clone(&path), Arc::clone(&logins), nonce));
        async { auth.await.map_err(AuthError::new) }
    }))
}

fn read(path: &Path) -> io::Result<String> {
    reject_huge_file(path).map_err(io::Error::other)?;
    fs::read_to_string(path)
}

async fn sign(path: Arc<Path>, logins: Arc<Mutex<Logins>>, nonce: Vec<u8>) -> Auth {
    // Opening a pipe again would block.
    let current = read_off_keeper(move || parse(&path.is_file().then(|| read(&path))?.ok()?)).await;

    let Logins { accepted, on_trial, has_connected } = &mut *logins.lock();
    match (on_trial.take(), has_connected.swap(false, Ordering::Relaxed)) {
        (Some(tried), true) => {
            *accepted = tried;
            *on_trial = current;
        }
        // The file may be wrong, so failing logins alternate between it and what has worked.
        (Some(_), false) => {}
        (None, _) => *on_trial = current,
    }

    let Creds { jwt, key } = on_trial.as_ref().unwrap_or(accepted);
    let mut auth = Auth::new();
    auth.jwt.clone_from(jwt);
    auth.nkey = jwt.is_none().then(|| key.public_key());
    auth.signature = key.sign(&nonce).ok();
    auth
}
