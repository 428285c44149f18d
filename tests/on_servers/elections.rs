//! Elections on real stores, whose leaders or logins fail.

use std::fs;
use std::path::Path;
use std::time::Duration;

use lockattr::Locker;
use tokio::time::{sleep, timeout};

use crate::children::{ChildProcess, wait_for_file, write_file};
use crate::servers::Server;
use crate::servers::postgres::{Postgres, execute};
use crate::servers::redis::Redis;

const DIRECTORY_ENV: &str = "LOCKATTR_TEST_DIRECTORY";
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Works while the file `healthy` names this process, and leaves a file for each outcome.
async fn relay(directory: &Path) -> anyhow::Result<()> {
    let pid = std::process::id().to_string();
    if fs::create_dir(directory.join("leading")).is_err() {
        write_file(directory, "overlap", "");
    }

    while fs::read_to_string(directory.join("healthy"))? == pid {
        write_file(directory, &format!("sent-{pid}"), "");
        sleep(POLL_INTERVAL).await;
    }

    fs::remove_dir(directory.join("leading"))?;
    write_file(directory, &format!("failed-{pid}"), "");
    anyhow::bail!("the broker is down")
}

/// All three candidates fail. Then each in turn is the only healthy one, and must take over.
async fn assert_relay_recovers(url: &str) {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    write_file(directory, "url", url);
    write_file(directory, "healthy", "nobody");
    Locker::connect(url).await.unwrap();

    let test = "elections::a_relay_outlives_a_fault_of_all_its_processes";
    let children = [(); 3].map(|()| ChildProcess::start(test, DIRECTORY_ENV, directory));
    let pids = children.each_ref().map(|child| child.0.id().to_string());
    for pid in &pids {
        wait_for_file(directory, &format!("failed-{pid}")).await;
    }

    for pid in &pids {
        write_file(directory, "healthy", pid);
        wait_for_file(directory, &format!("sent-{pid}")).await;
    }
    assert!(!directory.join("overlap").exists(), "{url}");
}

#[tokio::test]
async fn a_relay_outlives_a_fault_of_all_its_processes() {
    if let Some(directory) = std::env::var_os(DIRECTORY_ENV) {
        let locker = Locker::connect(&wait_for_file(directory.as_ref(), "url").await).await.unwrap();
        let election = locker.lock("outbox").lead_forever(async move |_| relay(directory.as_ref()).await);
        return tokio::spawn(election).await.unwrap().unwrap();
    }

    // Redis has a queue, PostgreSQL has a waitlist, and a quorum only polls.
    let redis = Server::start(Redis::default()).unwrap();
    let postgres = Server::start(Postgres::with(&["fsync=off"]).migrating()).unwrap();
    let files = tempfile::tempdir().unwrap();
    let quorum = format!("quorum:sqlite://{0}/a sqlite://{0}/b sqlite://{0}/c", files.path().display());

    let urls = [redis.url(), postgres.url(), quorum];
    futures_util::future::join_all(urls.iter().map(|url| assert_relay_recovers(url))).await;
}

#[tokio::test]
async fn a_lazy_campaign_reports_a_rejected_login_and_outwaits_it() {
    let server = Server::start(Postgres::with(&["fsync=off"]).migrating()).unwrap();
    let other_leader = Locker::connect(&server.url()).await.unwrap().lock("flag").await.unwrap();
    let locker = Locker::connect_lazy(&server.url().replace("//postgres@", "//ann@")).unwrap();
    let leadership = locker.lock("flag").campaign().unwrap();
    let mut observer = leadership.clone();
    let changed = tokio::spawn(async move { observer.changed().await });
    let lead = tokio::spawn(locker.lock("lead").lead(async |_| ()));
    let until_error_is = async |expected: bool| {
        while leadership.error().is_some() != expected {
            sleep(POLL_INTERVAL).await;
        }
    };

    timeout(Duration::from_secs(60), until_error_is(true)).await.unwrap();
    assert!(!leadership.error().unwrap().is_retryable());

    execute(server.url().split('?').next().unwrap(), "create role ann login superuser").unwrap();
    timeout(Duration::from_secs(60), until_error_is(false)).await.unwrap();
    assert!(!leadership.is_leader());

    other_leader.release().await.unwrap();
    assert!(changed.await.unwrap().unwrap().is_some());
    assert_eq!(lead.await.unwrap().unwrap(), Some(()));
}
