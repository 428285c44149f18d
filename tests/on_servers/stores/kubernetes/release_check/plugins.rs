//! Recovery while a credential plugin is slow or down.

use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode};
use lockattr::store::KubernetesStore;
use lockattr::store::custom::{Renewed, Store};
use serde_json::json;
use tempfile::TempDir;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::responses::listen;
use super::server;
use crate::servers::kubernetes::url;
use crate::servers::{Endpoint, proxy};
use crate::stores::common::{error_cause, lease, must_acquire};

const SECOND: Duration = Duration::from_secs(1);
const FAR_FUTURE: &str = "2999-01-01T00:00:00Z";

/// A plugin that hangs while the file `slow` exists, and fails while `down` does.
struct Plugin(TempDir);

impl Plugin {
    fn new(token: &str, expires: &str) -> Self {
        let plugin = Self(tempfile::tempdir().unwrap());
        let script =
            "cd \"${0%/*}\"; echo >>runs; while [ -e slow ]; do sleep 0.1; done; [ ! -e down ] && cat output";
        plugin.write("script", script);
        plugin.issue(token, expires);
        plugin
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).unwrap();
    }

    fn issue(&self, token: &str, expires: &str) {
        self.write(
            "output",
            &json!({ "status": { "token": token, "expirationTimestamp": expires } }).to_string(),
        );
    }

    fn kubeconfig_user(&self) -> String {
        format!(
            "exec: {{ command: sh, args: ['{}/script'], interactiveMode: Never }}",
            self.0.path().display()
        )
    }

    fn run_count(&self) -> usize {
        fs::read(self.0.path().join("runs")).unwrap().len()
    }
}

/// Connects to a mock without Leases, which rejects every token while `rejects` is set. Also returns the latest token.
async fn connect_to_mock(user: &str, rejects: Arc<AtomicBool>) -> (KubernetesStore, watch::Receiver<String>) {
    let (sender, token) = watch::channel(String::new());
    let respond = move |headers: HeaderMap| {
        sender.send_replace(headers["authorization"].to_str().unwrap().replace("Bearer ", ""));
        let status =
            if rejects.load(Ordering::Relaxed) { StatusCode::UNAUTHORIZED } else { StatusCode::NOT_FOUND };
        std::future::ready((status, r#"{"details": {"kind": "leases"}}"#))
    };
    let (url, _kubeconfig) = listen(axum::Router::new().fallback(respond), user).await;
    (KubernetesStore::connect(&url).await.unwrap(), token)
}

#[tokio::test]
async fn dead_connections_are_replaced_without_the_plugin() {
    let (plugin, failover) = (Plugin::new("app", FAR_FUTURE), Arc::new(Notify::new()));
    let failed_over = Arc::clone(&failover);
    let forward = |mut client, mut server| async move {
        tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut client, &mut server) => {}
            () = failed_over.notified() => std::future::pending().await,
        }
    };
    // The latency makes the burst overlap, and so fills the pool.
    let distant = proxy::with_latency(server().address(), SECOND / 50).await.unwrap();
    let place = Endpoint { port: proxy::start(distant, forward).await.unwrap().port(), ..server() };
    let store =
        KubernetesStore::connect(&url(&place, "locks/plugins", &plugin.kubeconfig_user())).await.unwrap();
    let job = lease("dead");
    must_acquire(&store, &job).await;
    let burst = (0..50).map(|_| {
        let store = store.clone();
        async move { store.inspect("dead").await.unwrap() }
    });
    burst.collect::<JoinSet<_>>().join_all().await;

    plugin.write("down", "");
    failover.notify_waiters();
    for _ in 0..3 {
        if let Ok(renewed) = timeout(SECOND * 5 / 2, store.renew(&job)).await {
            assert!(matches!(renewed, Ok(Renewed::Renewed { .. })), "{renewed:?}");
            return assert_eq!(plugin.run_count(), 1);
        }
    }
    panic!("every attempt used a dead connection");
}

#[tokio::test]
async fn a_slow_connection_is_kept_while_no_new_one_works() {
    let is_degraded = Arc::new(AtomicBool::new(false));
    let degraded = Arc::clone(&is_degraded);
    let (pause, paused) = watch::channel(());
    let forward = |mut client, mut server| async move {
        let mut paused = paused;
        if degraded.load(Ordering::Relaxed) {
            return;
        }
        let mut copy = std::pin::pin!(tokio::io::copy_bidirectional(&mut client, &mut server));
        tokio::select! {
            _ = &mut copy => return,
            _ = paused.changed() => sleep(SECOND * 4).await,
        }
        copy.await.ok();
    };
    let place =
        Endpoint { port: proxy::start(server().address(), forward).await.unwrap().port(), ..server() };
    let store = KubernetesStore::connect(&url(&place, "locks/plugins", "token: app")).await.unwrap();
    is_degraded.store(true, Ordering::Relaxed);
    pause.send_replace(());
    for _ in 0..2 {
        sleep(SECOND / 2).await;
        store.inspect("slow").await.unwrap();
    }
}

#[tokio::test]
async fn a_token_is_refreshed_in_the_background() {
    let soon = Command::new("date").args(["-u", "-d", "55 seconds", "+%FT%TZ"]).output().unwrap().stdout;
    let plugin = Plugin::new("old", String::from_utf8(soon).unwrap().trim());
    let (store, token) = connect_to_mock(&plugin.kubeconfig_user(), Arc::default()).await;
    plugin.write("slow", "");
    let runs = plugin.run_count();
    let request = async || {
        timeout(SECOND * 5, store.inspect("job")).await.expect("it waited for the plugin").unwrap();
        sleep(SECOND / 10).await;
    };
    while plugin.run_count() == runs {
        request().await;
    }
    request().await;
    assert_eq!((plugin.run_count(), token.borrow().as_str()), (runs + 1, "old"));

    plugin.issue("new", FAR_FUTURE);
    fs::remove_file(plugin.0.path().join("slow")).unwrap();
    let refreshed = async {
        while *token.borrow() != "new" {
            request().await;
        }
    };
    timeout(SECOND * 20, refreshed).await.unwrap();
}

#[tokio::test]
async fn an_expired_token_is_replaced_before_the_request() {
    let plugin = Plugin::new("old", "2001-01-01T00:00:00Z");
    let (store, token) = connect_to_mock(&plugin.kubeconfig_user(), Arc::default()).await;
    plugin.issue("new", FAR_FUTURE);
    store.inspect("job").await.unwrap();
    assert_eq!(*token.borrow(), "new");
}

#[tokio::test]
async fn a_spurious_401_neither_discards_the_token_nor_blocks_renewals() {
    for state in ["down", "slow"] {
        let (plugin, rejects) = (Plugin::new("valid", FAR_FUTURE), Arc::new(AtomicBool::new(false)));
        let (store, _token) = connect_to_mock(&plugin.kubeconfig_user(), Arc::clone(&rejects)).await;
        let renew = async || timeout(SECOND * 5, store.renew(&lease("job"))).await.expect(state);
        plugin.write(state, "");
        rejects.store(true, Ordering::Relaxed);
        let text = error_cause(&renew().await.unwrap_err());
        assert!(text.contains("401"), "{state}: {text}");
        rejects.store(false, Ordering::Relaxed);
        renew().await.unwrap();
    }
}
