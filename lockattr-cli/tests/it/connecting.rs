//! Stores that are starting, restarting or slow, and how the output reports them.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::process::{Child, Stdio};
use std::time::Duration;

use lockattr::lease::Holder;
use lockattr::store::RedisStore;
use lockattr::store::custom::{AcquireRequest, Lease, Owner, ReleaseRequest, Store};
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::servers::redis::Redis;
use crate::servers::{self, Server};
use crate::support::{User, exit_code, output_text, signal_child};

fn wait_for_stderr_line(child: &mut Child, words: &str) -> String {
    let mut lines = BufReader::new(child.stderr.as_mut().unwrap()).lines().map(Result::unwrap);
    lines.find(|line| line.contains(words)).unwrap()
}

fn assert_waits_for_restart(mut server: Server) {
    server.kill().unwrap();
    let listener = TcpListener::bind(server.endpoint.address()).unwrap();
    let user = User::with_url(&server.url());
    let run = user.lockattr("run -k k --wait 60 -- true").stderr(Stdio::piped()).spawn().unwrap();
    // The first connection is dropped, and later ones are refused until the server is up.
    drop((listener.accept().unwrap(), listener));
    server.restart().unwrap();
    let output = run.wait_with_output().unwrap();
    assert_eq!(exit_code(output.status), 0, "{}", output_text(&output));
}

macro_rules! waits_for {
    ($($name:ident, $feature:literal: $program:expr;)*) => {$(
        #[cfg(feature = $feature)]
        #[test]
        fn $name() {
            assert_waits_for_restart(Server::start($program).unwrap());
        }
    )*};
}

waits_for! {
    waits_for_redis, "redis": Redis::default();
    waits_for_postgres, "postgres": servers::postgres::Postgres::default().migrating();
}

#[test]
fn a_wrong_url_or_password_is_not_retried() {
    let server = Server::start(Redis::default()).unwrap();
    for (url, expected, words) in [
        (format!("redis://ann:wrong@{}", server.endpoint.address()), 69, "password"),
        (format!("'{}'", server.url()), 64, "quotation mark"),
        ("quorum:sqlite:a.db memory: sqlite:b.db".to_owned(), 64, "cannot exclude"),
    ] {
        let output = User::with_url(&url).lockattr("run -k k --wait forever -- true").output().unwrap();
        assert!(
            exit_code(output.status) == expected && output_text(&output).contains(words),
            "{}",
            output_text(&output)
        );
    }
}

#[test]
fn a_rejected_url_parameter_is_named() {
    for (is_enabled, url) in [
        (true, "sqlite:locks.db"),
        (cfg!(feature = "dynamodb"), "dynamodb://locks"),
        (cfg!(feature = "etcd"), "etcd://127.0.0.1:1"),
        (cfg!(feature = "kubernetes"), "kubernetes://locks"),
        (cfg!(feature = "mongodb"), "mongodb://127.0.0.1:1/app"),
        (cfg!(feature = "mysql"), "mysql://127.0.0.1:1/app"),
        (cfg!(feature = "postgres"), "postgres://127.0.0.1:1/app"),
        (cfg!(feature = "redis"), "redis://127.0.0.1:1"),
        (cfg!(feature = "zookeeper"), "zookeeper://127.0.0.1:1"),
    ] {
        let user = User::with_url(&format!("{url}?lockattr_tabel=hunter2"));
        let output = user.lockattr("run -k k -- true").output().unwrap();
        let (printed, expected) =
            (output_text(&output), if is_enabled { "`lockattr_tabel=`" } else { "feature" });
        assert!(
            exit_code(output.status) == 64 && printed.contains(expected) && !printed.contains("hunter2"),
            "{printed}"
        );
    }
}

fn run_with_failing_release() -> (Server, User, Child) {
    let mut server = Server::start(Redis::durable()).unwrap();
    let user = User::with_url(&server.url());
    let mut run = user.start_holder("-v -k k", "started; while [ ! -e go ]; do sleep 0.05; done");
    server.kill().unwrap();
    fs::write(user.file("go"), "").unwrap();
    wait_for_stderr_line(&mut run, "retrying for up to");
    (server, user, run)
}

#[test]
fn a_release_is_retried_through_an_outage() {
    let (mut server, user, mut run) = run_with_failing_release();
    // Longer than `Locker::shutdown` waits.
    std::thread::sleep(Duration::from_millis(5500));
    server.restart().unwrap();
    assert_eq!((exit_code(run.wait().unwrap()), &*user.state("k")), (0, "free"));
}

#[test]
fn a_signal_abandons_the_release_and_keeps_the_exit_code() {
    let (_server, _user, mut run) = run_with_failing_release();
    signal_child(&run, Signal::TERM);
    wait_for_stderr_line(&mut run, "the lock expires within");
    assert_eq!(exit_code(run.wait().unwrap()), 0);
}

/// Asserts that stderr has a warning with these `words`, and then the JSON report.
fn assert_warns_before_its_report(run: Child, words: &str) {
    let text = output_text(&run.wait_with_output().unwrap());
    let (warnings, report) = text.trim_end().rsplit_once('\n').expect(&text);
    assert!(warnings.starts_with("lockattr: warning: ") && warnings.contains(words), "{text}");
    serde_json::from_str::<serde_json::Value>(report).expect(report);
}

#[test]
fn json_does_not_hide_a_failed_release() {
    let mut server = Server::start(Redis::durable()).unwrap();
    let user = User::with_url(&server.url());
    let run = user.start_holder("--json -k k", "started; exec sleep 1000");
    server.kill().unwrap();

    // A run that a signal has stopped retries only briefly.
    signal_child(&run, Signal::TERM);
    assert_warns_before_its_report(run, "If the release did not reach the store");
}

#[tokio::test]
async fn json_does_not_hide_a_window_that_may_be_used() {
    let server = Server::start(Redis::default()).unwrap();
    let (requested, mut requests) = tokio::sync::mpsc::unbounded_channel();

    // A connection gets no response once it has named the key.
    let proxy = servers::proxy::start(server.endpoint.address(), move |mut client, mut server| async move {
        let (mut from_client, mut to_client) = client.split();
        let (mut from_server, mut to_server) = server.split();
        let forward = async {
            let mut request = Vec::with_capacity(1 << 16);
            while from_client.read_buf(&mut request).await? > 0 {
                if String::from_utf8_lossy(&request).contains("invoices") {
                    requested.send(()).ok();
                    std::future::pending::<()>().await;
                }
                to_server.write_all(&request).await?;
                request.clear();
            }
            Ok(())
        };
        tokio::try_join!(forward, tokio::io::copy(&mut from_server, &mut to_client))
    });

    let user = User::with_url(&server.url_at(proxy.await.unwrap()));
    let mut run = user.lockattr("run --json -k invoices --once-per 366d -w 10m -- true");
    let run = run.stderr(Stdio::piped()).spawn().unwrap();
    requests.recv().await.unwrap();

    signal_child(&run, Signal::TERM);
    assert_warns_before_its_report(run, "the window may be used");
}

#[test]
fn output_names_the_effective_file_and_prefix() {
    let user = User::with_url("jdbc:sqlite:locks.db");
    for words in ["--prefix app: run -v -k k -- true", "--prefix app: list"] {
        let printed = output_text(&user.lockattr(words).output().unwrap());
        assert!(
            printed.contains(" in sqlite:/") && printed.contains("/locks.db with prefix `app:`"),
            "{printed}"
        );
    }
}

#[cfg(feature = "postgres")]
#[tokio::test]
async fn a_slow_store_is_not_blamed_on_another_holder() {
    use lockattr::sqlx::{Connection as _, Executor as _, PgConnection};

    let server = Server::start(servers::postgres::Postgres::default()).unwrap();
    let user = User::with_url(&server.url());
    assert!(user.lockattr("migrate").output().unwrap().status.success());
    let mut blocker = PgConnection::connect(&server.url()).await.unwrap();
    let stall = "create function stall() returns trigger language plpgsql as
            'begin while not pg_try_advisory_xact_lock(1) loop perform pg_sleep(0.05); end loop; return new; end';
        create trigger stall after insert on lockattr_lock for each row execute function stall();
        select pg_advisory_lock(1)";
    blocker.execute(stall).await.unwrap();
    let mut run =
        user.lockattr("run -k k -w 60 --once-per 1d -- true").stderr(Stdio::piped()).spawn().unwrap();
    let line = wait_for_stderr_line(&mut run, "waiting");
    blocker.close().await.unwrap();
    assert_eq!(exit_code(run.wait().unwrap()), 0);
    assert!(line.ends_with("the store is slow to respond"), "{line}");
}

#[tokio::test]
async fn a_predecessor_with_the_same_host_and_process_id_is_named() {
    let server = Server::start(Redis::default()).unwrap();
    let line = wait_for_predecessor(&server, RedisStore::connect(&server.url()).await.unwrap()).await;
    assert!(!line.contains("this run"), "{line}");
}

#[cfg(feature = "etcd")]
#[tokio::test]
async fn a_predecessor_is_named_by_a_store_without_a_clock() {
    let server = Server::start(servers::etcd::Etcd::standalone().unwrap()).unwrap();
    let store = lockattr::store::EtcdStore::connect(&server.url()).await.unwrap();
    let line = wait_for_predecessor(&server, store).await;
    assert!(line.contains("this run or an earlier one"), "{line}");
}

/// Returns the progress line of a run whose key is held under its own host name and process ID.
async fn wait_for_predecessor(server: &Server, store: impl Store) -> String {
    let user = User::with_url(&server.url());
    // A free key must not hide the held one.
    assert!(user.lockattr("run --prefix app: -k other -- true").output().unwrap().status.success());
    // The shell waits for its input to end, and passes its process ID on.
    let script = "read line; exec lockattr run --prefix app: -k k -k other -w 60 --no-takeover -- true";
    let mut run =
        user.command("sh").args(["-c", script]).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lease = Lease::new("app:k", Owner::random(), Duration::from_secs(60));
    lease.holder = Holder::new(rustix::system::uname().nodename().to_string_lossy(), run.id(), "").into();
    store.acquire(&AcquireRequest::new([lease.clone()])).await.unwrap();
    // Redis counts in milliseconds.
    tokio::time::sleep(Duration::from_millis(50)).await;
    drop(run.stdin.take());
    let line = wait_for_stderr_line(&mut run, "waiting");
    store.release(&ReleaseRequest::new([lease.clone()], None)).await.unwrap();
    assert_eq!(exit_code(run.wait().unwrap()), 0);
    assert!(line.contains(&format!("process {}", lease.holder.pid)), "{line}");
    line
}

mod release_check {
    use super::*;

    waits_for! {
        waits_for_mysql, "mysql": servers::mariadb::MariaDb::default().migrating();
        waits_for_mongodb, "mongodb": servers::mongodb::MongoDb::default();
        waits_for_etcd, "etcd": servers::etcd::Etcd::standalone().unwrap();
        waits_for_kubernetes, "kubernetes": servers::kubernetes::Kubernetes::default();
        waits_for_zookeeper, "zookeeper": servers::zookeeper::ZooKeeper::standalone();
    }
}
