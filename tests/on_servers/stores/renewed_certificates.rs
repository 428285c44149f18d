//! A CA and a client certificate are renewed on disk while a store is in use.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use lockattr::LockError;
use lockattr::store::custom::Store;

use super::certificate::Authority;
use super::common::{error_cause, eventually};
use crate::servers::proxy;

/// Forwards to `server`, and counts the connections.
async fn counting_proxy(server: SocketAddr) -> (SocketAddr, Arc<AtomicUsize>) {
    let count = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&count);
    let forward = |mut client, mut server| async move {
        counter.fetch_add(1, Ordering::SeqCst);
        tokio::io::copy_bidirectional(&mut client, &mut server).await
    };
    (proxy::start(server, forward).await.unwrap(), count)
}

/// The server trusts `first`, and requires a certificate of the user `bob`. `connect` gets an address and the URL's TLS
/// parameters. `restart` restarts the server with a certificate of that CA, and makes it trust only that one.
pub(super) async fn renewed_files_are_adopted<S: Store>(
    server: SocketAddr,
    first: &Authority,
    connect: impl AsyncFn(SocketAddr, String) -> Result<S, LockError>,
    mut restart: impl FnMut(&Authority),
) {
    let directory = tempfile::tempdir().unwrap();
    let [ca, cert] = ["ca.pem", "bob.pem"].map(|name| directory.path().join(name));
    let parameters = format!("ca={}&cert={}", ca.display(), cert.display());
    let (address, connections) = counting_proxy(server).await;
    let with_bom = |path| format!("\u{feff}{}", fs::read_to_string(path).unwrap());

    fs::write(&ca, with_bom(&first.ca)).unwrap();
    fs::copy(first.issue_expired("bob").both, &cert).unwrap();
    let text = connect(address, parameters.clone()).await.err().unwrap().to_string();
    assert!(!text.contains("restart"), "{text}");
    fs::copy(first.issue(&["bob"]).both, &cert).unwrap();
    let store = connect(address, parameters).await.unwrap();

    let second = Authority::new();
    let renewed = fs::read(second.issue(&["bob"]).both).unwrap();
    restart(&second);
    let fails_with = async |words: &str| {
        eventually(async || {
            let error = store.inspect("job").await.unwrap_err();
            if error_cause(&error).contains(words) { Ok(()) } else { Err(error) }
        })
        .await;
    };
    fails_with("not trusted").await;

    // Verification does not fall back to less while the CA is missing or cut short.
    fs::write(&cert, &renewed).unwrap();
    fs::remove_file(&ca).unwrap();
    fails_with("not trusted").await;
    fs::write(&ca, &fs::read(&second.ca).unwrap()[..100]).unwrap();
    fails_with("PEM").await;

    fs::write(&ca, with_bom(&second.ca)).unwrap();
    eventually(async || store.inspect("job").await).await;

    drop(directory);
    restart(&second);
    let before = connections.load(Ordering::SeqCst);
    eventually(async || store.inspect("job").await).await;
    assert_eq!(connections.load(Ordering::SeqCst) - before, 1, "a later login does not fail first");
}
