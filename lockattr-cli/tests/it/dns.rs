//! Slow DNS lookups, and names with a dead address.
#![cfg(all(
    target_os = "linux",
    feature = "mongodb",
    feature = "mysql",
    feature = "postgres",
    feature = "s3"
))]

use std::fs;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use crate::schedules::code_and_output;
use crate::servers::{Program, Server, mariadb, mongodb, postgres, redis, s3};
use crate::support::User;

/// A user who reaches the store at `url` by name.
fn user_with_resolver(url: &str) -> User {
    let user = User::with_url(&url.replace("127.0.0.1", "store.test"));
    fs::write(user.file("dns.c"), include_str!("dns.c")).unwrap();
    fs::write(user.file("addresses"), "127.0.0.1").unwrap();
    assert!(
        user.command("cc").args(["-shared", "-fPIC", "-o", "dns.so", "dns.c"]).status().unwrap().success()
    );
    user
}

fn run(user: &User, options: &str, script: &str) -> (i32, String) {
    let mut run = user.run_script(&format!("-k k {options}"), script);
    code_and_output(run.env("LD_PRELOAD", user.file("dns.so")).env("NO_PROXY", "*"))
}

/// Listens with a full backlog, so that further connection attempts get no response.
fn black_hole(address: SocketAddr) -> (TcpListener, Vec<TcpStream>) {
    let listener = TcpListener::bind(address).unwrap();
    // SAFETY: the descriptor is open, and `listen` takes no pointer.
    assert_eq!(unsafe { nix::libc::listen(std::os::fd::AsRawFd::as_raw_fd(&listener), 0) }, 0);
    (
        listener,
        (0..9).map_while(|_| TcpStream::connect_timeout(&address, Duration::from_millis(300)).ok()).collect(),
    )
}

fn assert_connects(program: impl Program + 'static) {
    let server = Server::start(program).unwrap();
    let user = user_with_resolver(&server.url());
    fs::write(user.file("slow"), "").unwrap();
    let (code, printed) = run(&user, "-w 40", "rm slow");
    assert!(code == 0 && printed.contains("slow DNS"), "{code}: {printed}");

    let _dead = black_hole(([127, 0, 0, 2], server.endpoint.port).into());
    fs::write(user.file("addresses"), "127.0.0.2 127.0.0.1").unwrap();
    let (code, printed) = run(&user, "-w 20", "rm addresses");
    assert_eq!(code, 0, "{printed}");

    let (code, printed) = run(&user, "-n", "true");
    assert!(code == 69 && printed.contains("DNS"), "{code}: {printed}");
}

#[test]
fn redis_connects() {
    assert_connects(redis::Redis::default());
}

#[test]
fn postgres_connects() {
    assert_connects(postgres::Postgres::default().migrating());
}

#[test]
fn mysql_connects() {
    assert_connects(mariadb::MariaDb::default().migrating());
}

#[test]
fn one_stuck_lookup_does_not_block_later_ones() {
    let server = Server::start(redis::Redis::default()).unwrap();
    let user = user_with_resolver(&server.url());
    fs::write(user.file("stuck"), "").unwrap();
    let (code, printed) = run(&user, "-w 10", "true");
    assert!(code == 0 && printed.contains("slow DNS"), "{code}: {printed}");
}

#[test]
fn a_long_connect_timeout_does_not_wait_for_a_dead_host_while_another_responds() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = Server::start(postgres::Postgres::default()).unwrap();
    let url = format!(
        "postgres://absent@{},{}/d?connect_timeout=60",
        silent.local_addr().unwrap(),
        server.endpoint.address()
    );
    let (_, printed) = run(&user_with_resolver(&url), "-n", "true");
    assert!(printed.contains("after 5s") && !printed.contains("after 60s"), "{printed}");
}

#[test]
fn connect_timeout_is_honoured() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    for (scheme, seconds) in [("postgres", 7), ("mysql", 6)] {
        let user = user_with_resolver(&format!(
            "{scheme}://u@{}/d?connect_timeout={seconds}",
            silent.local_addr().unwrap()
        ));
        let started = std::time::Instant::now();
        let (_, printed) = run(&user, "-n", "true");
        assert!(
            printed.contains(&format!("after {seconds}s")) && started.elapsed().as_secs() >= seconds,
            "{printed}"
        );
    }
}

mod release_check {
    use super::*;

    #[test]
    fn mongodb_connects() {
        assert_connects(mongodb::MongoDb::default());
    }

    #[cfg(feature = "zookeeper")]
    #[test]
    fn zookeeper_connects() {
        assert_connects(crate::servers::zookeeper::ZooKeeper::standalone());
    }

    #[test]
    fn s3_connects() {
        assert_connects(s3::S3::Minio);
    }

    fn assert_holder_reconnects(program: impl Program + 'static, expires: u32) {
        let mut server = Server::start(program).unwrap();
        let user = user_with_resolver(&server.url());
        std::thread::scope(|scope| {
            let job = scope.spawn(|| {
                run(
                    &user,
                    &format!("--expires {expires} --kill-after 1"),
                    &format!("touch slow; sleep {expires}"),
                )
            });
            crate::support::eventually("the job starts", || user.file("slow").exists());
            server.kill().and_then(|()| server.restart()).unwrap();
            let (code, printed) = job.join().unwrap();
            assert!(code == 0 && printed.contains("slow DNS"), "{code}: {printed}");
        });
    }

    #[test]
    fn a_holder_that_has_to_reconnect_keeps_its_lock() {
        std::thread::scope(|scope| {
            scope.spawn(|| assert_holder_reconnects(s3::S3::Minio, 30));
            scope.spawn(|| assert_holder_reconnects(redis::Redis::durable(), 30));
            scope.spawn(|| assert_holder_reconnects(postgres::Postgres::default().migrating(), 30));
            assert_holder_reconnects(mongodb::MongoDb::default(), 60);
        });
    }
}
