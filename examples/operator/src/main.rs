//! An operator that stamps the `ConfigMap`s in its namespace that have the label `stamp`. Only the leading replica does.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Patch, PatchParams};
use kube::runtime::controller::{Action, Controller};
use kube::runtime::watcher;
use kube::{Api, Client, ResourceExt as _};
use lockattr::{Leader, Locker};
use tokio::signal::unix::{SignalKind, signal};

const STAMP: &str = "example.org/stamped-by";

async fn reconcile(map: Arc<ConfigMap>, maps: Arc<Api<ConfigMap>>) -> kube::Result<Action> {
    if !map.annotations().contains_key(STAMP) {
        // With the version, a stalled leader that resumes cannot overwrite its successor's work.
        let patch = serde_json::json!({ "metadata": {
            "resourceVersion": map.resource_version(),
            "annotations": { STAMP: std::process::id().to_string() },
        } });
        maps.patch(&map.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await?;
    }
    Ok(Action::await_change())
}

/// Runs for one term of leadership. A lost lock drops the controller, which aborts its reconcilers.
async fn control(maps: Api<ConfigMap>, leader: Leader) {
    println!("leading with token {}", leader.token());
    Controller::new(maps.clone(), watcher::Config::default().labels("stamp"))
        .graceful_shutdown_on(async move { leader.shutdown_signal().await })
        .run(reconcile, |_, _, _| Action::requeue(Duration::from_secs(5)), Arc::new(maps))
        .for_each(async |result| {
            if let Err(error) = result {
                eprintln!("reconciling failed: {error}");
            }
        })
        .await;
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    // `~` is the pod's own namespace.
    let url = std::env::var("LOCKATTR_URL").unwrap_or("kubernetes://~".to_owned());
    let locker = Locker::connect(&url).await?;
    let maps = Api::default_namespaced(Client::try_default().await?);

    let election = locker.lock("stamp-operator").expires(Duration::from_secs(15));
    let campaign = tokio::spawn(election.lead(move |leader| control(maps.clone(), leader)));
    tokio::select! {
        outcome = campaign => { outcome??; }
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    locker.shutdown(Duration::from_secs(20)).await;
    Ok(())
}
