//! Huge files are refused, and a process that runs out of threads or descriptors for a moment recovers. Each case of
//! the latter runs in a process of its own.
#![allow(unsafe_code, reason = "changing the user or the environment is unsafe")]

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use lockattr::{Locker, Schedule};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::children::ChildProcess;
use crate::servers::Server;
use crate::servers::redis::Redis;

const CHILD_ENV: &str = "LOCKATTR_TEST_LIMITS";

fn run_child(test: &str, argument: &str) {
    assert!(ChildProcess::start(&format!("limits::{test}"), CHILD_ENV, argument).0.wait().unwrap().success());
}

async fn without<T>(resource: Resource, work: impl Future<Output = T>) -> T {
    let before = getrlimit(resource);
    setrlimit(resource, Rlimit { current: Some(1), ..before }).unwrap();
    let output = work.await;
    setrlimit(resource, before).unwrap();
    output
}

#[tokio::test]
async fn lookups_and_password_files_survive_the_thread_limit() {
    let Ok(url) = std::env::var(CHILD_ENV) else {
        let server = Server::start(Redis::with(&["--requirepass", "secret"])).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "secret").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
        let url =
            format!("localhost:{}?lockattr_password_file={}", server.endpoint.port, file.path().display());
        return run_child("lookups_and_password_files_survive_the_thread_limit", &url);
    };
    // The limit does not bind root. For anyone else, this call fails.
    // SAFETY: it has no preconditions.
    unsafe { libc::setuid(65534) };
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::exit(1)
    }));
    // Starts the keeper.
    Locker::connect("memory:").await.unwrap().lock("k").run(async |_| ()).await.unwrap();
    let (address, _) = url.split_once('?').unwrap();
    for url in [format!("redis://:secret@{address}"), format!("redis://{url}")] {
        let error = without(Resource::Nproc, Locker::connect(&url)).await.unwrap_err();
        assert!(error.is_retryable() && error.to_string().contains("cannot start a thread"), "{error}");
        Locker::connect(&url).await.unwrap().lock("k").run(async |_| ()).await.unwrap();
    }
}

#[tokio::test]
async fn time_zones_and_the_journal_survive_the_descriptor_limit() {
    let Ok(directory) = std::env::var(CHILD_ENV) else {
        let directory = tempfile::tempdir().unwrap();
        // No bundled database has this name.
        fs::copy("/usr/share/zoneinfo/Europe/Berlin", directory.path().join("Office")).unwrap();
        return run_child(
            "time_zones_and_the_journal_survive_the_descriptor_limit",
            directory.path().to_str().unwrap(),
        );
    };

    // SAFETY: no other thread of this process reads the environment yet.
    unsafe { std::env::set_var("TZDIR", &directory) };

    let journals = format!("{directory}/journals");
    let locker = Locker::connect("memory:").await.unwrap();
    locker.lock("k").run(async |_| ()).await.unwrap();
    let locker = locker.takeover_dir(&journals);

    let berlin = || Schedule::with_time_zone("30 2 * * *", "Office");
    let has_journal = || {
        fs::read_dir(&journals)
            .into_iter()
            .flatten()
            .flatten()
            .any(|entry| fs::read_dir(entry.path()).is_ok_and(|mut files| files.next().is_some()))
    };

    without(Resource::Nofile, async {
        assert!(File::open("/dev/null").is_err() && berlin().is_err());
        locker.lock("k").run(async |_| ()).await.unwrap();
    })
    .await;
    assert!(!has_journal());

    tokio::time::sleep(Duration::from_secs(1)).await;
    berlin().unwrap();
    assert!(locker.lock("k").run(async |_| has_journal()).await.unwrap());
}

#[tokio::test]
async fn a_huge_file_in_a_url_is_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(17 << 20).unwrap();
    let address = format!("127.0.0.1:{}", crate::servers::free_port().unwrap());

    for url in [
        "rediss://ADDRESS?ca=",
        "rediss://ADDRESS?cert=",
        "etcds://ADDRESS?ca=",
        "nats+tls://ADDRESS/locks?ca=",
        "nats://ADDRESS/locks?creds=",
        "mongodb://ADDRESS/app?tlsCAFile=",
        "mongodb://ADDRESS/app?tlsCertificateKeyFile=",
        "s3://id:secret@locks?endpoint=https://ADDRESS&ca=",
        "dynamodb://id:secret@locks?region=local&endpoint=https://ADDRESS&ca=",
    ] {
        let url = format!("{}{}", url.replace("ADDRESS", &address), file.path().display());
        let error = Locker::connect(&url).await.unwrap_err();
        assert!(error.to_string().contains("16 MiB") && !error.is_retryable(), "{url}: {error}");
    }
}
