//! The file in `creds=`: a user's JWT and NKey seed, or only the seed. Each connection reads it again.

use std::path::{self, Path};
use std::sync::Arc;
use std::{fs, io};

use async_nats::{Auth, AuthError, ConnectOptions};
use nkeys::KeyPair;

use crate::rt::sync::Mutex;
use crate::store::support::renewed_files::read_off_keeper;

pub(crate) struct Creds {
    jwt: Option<String>,
    key: KeyPair,
}

/// Recognizes both values by their prefixes, so the lines around them do not matter. The seed comes last and has a
/// checksum, so a half-written file has none.
pub(crate) fn parse(text: &str) -> Option<Creds> {
    let lines = || text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let key = lines().filter(|line| line.starts_with("SU")).find_map(|seed| KeyPair::from_seed(seed).ok())?;
    Some(Creds { jwt: lines().find(|line| line.starts_with("eyJ")).map(str::to_owned), key })
}

pub(super) fn driver_options(path: &str) -> Result<ConnectOptions, String> {
    let unreadable = |error: io::Error| format!("cannot read the file in `creds=`: {error}");
    // The process may change its directory later.
    let path: Arc<Path> = path::absolute(path).map_err(unreadable)?.into();
    let first = parse(&fs::read_to_string(&path).map_err(unreadable)?)
        .ok_or("the file in `creds=` lacks a user's JWT and NKey seed")?;

    let last = Arc::new(Mutex::new(first));
    Ok(ConnectOptions::with_auth_callback(move |nonce| {
        // The driver needs a future that is `Sync`, which a task's handle is.
        let auth = tokio::spawn(sign(Arc::clone(&path), Arc::clone(&last), nonce));
        async { auth.await.map_err(AuthError::new) }
    }))
}

async fn sign(path: Arc<Path>, last: Arc<Mutex<Creds>>, nonce: Vec<u8>) -> Auth {
    // Opening a pipe again would block.
    let current =
        read_off_keeper(move || parse(&path.is_file().then(|| fs::read_to_string(&path))?.ok()?)).await;
    let mut last = last.lock();
    if let Some(current) = current {
        *last = current;
    }

    let mut auth = Auth::new();
    auth.jwt.clone_from(&last.jwt);
    auth.nkey = last.jwt.is_none().then(|| last.key.public_key());
    auth.signature = last.key.sign(&nonce).ok();
    auth
}
