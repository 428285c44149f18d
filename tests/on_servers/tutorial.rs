//! Runs two instances of the tutorial's service.

use std::io::{BufRead as _, BufReader, Lines, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{ChildStdout, Stdio};

use lockattr::Locker;
use rustix::process::Signal;

use crate::children::ChildProcess;
use crate::stores::postgres::server::Server;

struct Instance {
    process: ChildProcess,
    log: Lines<BufReader<ChildStdout>>,
    address: String,
}

impl Instance {
    fn start(url: &str, schedule: &str) -> Self {
        let mut command = crate::programs::example("shop");
        command.envs([("DATABASE_URL", url), ("ADDRESS", "127.0.0.1:0"), ("REPORT_AT", schedule)]);
        let mut process = ChildProcess(command.stdout(Stdio::piped()).spawn().unwrap());
        let log = BufReader::new(process.0.stdout.take().unwrap()).lines();
        Self { process, log, address: String::new() }
    }

    fn listening(mut self) -> Self {
        self.address = self.read_log_until("listening on ");
        self
    }

    /// Returns the rest of the next line that contains `text`.
    fn read_log_until(&mut self, text: &str) -> String {
        let rest = self.log.find_map(|line| Some(line.unwrap().split_once(text)?.1.to_owned()));
        rest.unwrap_or_else(|| panic!("the service ended without logging {text:?}"))
    }

    fn request_payment(&self) -> TcpStream {
        let mut client = TcpStream::connect(&self.address).unwrap();
        client.write_all(b"POST /orders/7/pay HTTP/1.0\r\n\r\n").unwrap();
        client
    }

    fn pay(&self) -> String {
        let mut response = String::new();
        self.request_payment().read_to_string(&mut response).unwrap();
        response
    }

    fn stop(mut self, signal: Signal) {
        self.process.signal(signal);
        assert!(self.process.0.wait().unwrap().success());
    }
}

/// Makes the `create table` statements of instances that start together overlap.
const SLOW_DDL: &str = "create function pause() returns event_trigger language plpgsql as 'begin perform pg_sleep(0.5); end'; \
    create event trigger slow on ddl_command_end execute function pause()";

#[tokio::test]
async fn an_order_is_paid_once_although_its_client_leaves_and_its_instance_stops() {
    for signal in [Signal::TERM, Signal::INT] {
        let server = Server::start(&[]);
        server.store().await;
        server.execute(SLOW_DDL).await;
        let started = ["30 2 * * *", "* * * * * *"].map(|schedule| Instance::start(&server.url(), schedule));
        let [mut first, mut second] = started.map(Instance::listening);
        second.read_log_until("report written");

        let client = first.request_payment();
        first.read_log_until("charging");
        drop(client);
        let mut retry = second.request_payment();
        first.stop(signal);

        let mut response = String::new();
        retry.read_to_string(&mut response).unwrap();
        assert!(response.ends_with("\r\n\r\nalready paid\n"), "{response}");
        assert_eq!(server.execute("select from payment").await.len(), 1);
        second.stop(signal);
    }
}

#[tokio::test]
async fn a_killed_payment_blocks_its_order_for_about_a_minute() {
    let server = Server::start(&[]);
    let operator = Locker::new(server.store().await);
    let started = [(); 2].map(|()| Instance::start(&server.url(), "30 2 * * *"));
    let [mut first, mut second] = started.map(Instance::listening);

    let _client = first.request_payment();
    first.read_log_until("charging");
    first.process.signal(Signal::KILL);

    let response = second.pay();
    assert_eq!(response.split(' ').nth(1), Some("409"), "{response}");
    let lease = "select from lockattr_lock where lock_key = 'order:7' and ttl_us = 60000000";
    assert_eq!(server.execute(lease).await.len(), 1);

    // Stands for the rest of that minute.
    let record = operator.inspect("order:7").await.unwrap().expect("a record");
    operator.force_release("order:7", record.token).await.unwrap();
    let response = second.pay();
    assert!(response.ends_with("\r\n\r\npaid\n"), "{response}");
    second.read_log_until("charging");
}

#[tokio::test]
async fn a_payment_logs_its_error_although_its_client_has_left() {
    let server = Server::start(&[]);
    server.execute("create table payment (order_id bigint constraint closed_for_today check (false))").await;
    let mut instance = Instance::start(&server.url(), "30 2 * * *").listening();

    let client = instance.request_payment();
    instance.read_log_until("charging");
    drop(client);
    // Ends the log, so that a missing line fails the test.
    instance.process.signal(Signal::TERM);

    instance.read_log_until("closed_for_today");
}

#[test]
fn a_database_that_is_down_at_the_start_is_logged() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("postgres:///shop?user=shop&host={}", directory.path().display());
    let warning = Instance::start(&url, "30 2 * * *").read_log_until("WARN");
    assert!(warning.contains("retrying"), "{warning}");
}
