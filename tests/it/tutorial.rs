//! Runs two instances of the tutorial's service.

use std::io::{BufRead as _, BufReader, Lines, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{ChildStdout, Stdio};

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
        let mut command = crate::examples::example("shop");
        command.envs([("DATABASE_URL", url), ("ADDRESS", "127.0.0.1:0"), ("REPORT_AT", schedule)]);
        let mut process = ChildProcess(command.stdout(Stdio::piped()).spawn().unwrap());
        let log = BufReader::new(process.0.stdout.take().unwrap()).lines();
        let mut instance = Self { process, log, address: String::new() };
        instance.address = instance.read_log_until("listening on ");
        instance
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

    fn stop(mut self) {
        self.process.signal(Signal::TERM);
        assert!(self.process.0.wait().unwrap().success());
    }
}

#[tokio::test]
async fn an_order_is_paid_once_although_its_client_leaves_and_its_instance_stops() {
    let server = Server::start(&[]);
    let mut first = Instance::start(&server.url(), "30 2 * * *");
    let mut second = Instance::start(&server.url(), "* * * * * *");
    second.read_log_until("report written");

    let client = first.request_payment();
    first.read_log_until("charging");
    drop(client);
    let mut retry = second.request_payment();
    first.stop();

    let mut response = String::new();
    retry.read_to_string(&mut response).unwrap();
    assert!(response.ends_with("\r\n\r\nalready paid\n"), "{response}");
    assert_eq!(server.execute("select from payment").await.len(), 1);
    second.stop();
}
