//! Runs two instances of `examples/tenant_syncs.rs`, whose button and jobs the manual prints.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;

use crate::children::ChildProcess;
use crate::stores::postgres::server::Server;

/// Returns an instance and its address.
fn start(url: &str) -> (ChildProcess, String) {
    let mut command = crate::programs::example("tenant_syncs");
    command.envs([("DATABASE_URL", url), ("LOCKS_URL", url), ("ADDRESS", "127.0.0.1:0")]);
    let mut process = ChildProcess(command.stdout(Stdio::piped()).spawn().unwrap());
    let mut log = BufReader::new(process.0.stdout.take().unwrap()).lines();
    let address = log.find_map(|line| Some(line.unwrap().split_once("listening on ")?.1.to_owned())).unwrap();
    std::thread::spawn(|| log.map_while(Result::ok).for_each(|line| eprintln!("{line}")));
    (process, address)
}

fn request(address: &str, line: &str) -> String {
    let mut client = TcpStream::connect(address).unwrap();
    write!(client, "{line} HTTP/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    client.read_to_string(&mut response).unwrap();
    response
}

async fn wait_for_row(server: &Server, query: &'static str) {
    while server.execute(query).await.is_empty() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn the_button_starts_one_run_and_the_jobs_follow_their_rows() {
    let server = Server::start(&[]);
    server.store().await;
    let [(mut first, one), (_second, other)] = [(); 2].map(|()| start(&server.url()));
    server.execute("insert into tenant values (1, '@every 366d', 1000000), (2, '@every 2s', 1)").await;

    for (address, tenant, status) in [(&one, 1, 202), (&one, 1, 409), (&other, 1, 409), (&other, 3, 404)] {
        let response = request(address, &format!("POST /sync/{tenant}"));
        assert!(response.starts_with(&format!("HTTP/1.0 {status}")), "{response}");
    }
    assert!(request(&other, "GET /locks").contains(r#""outcome":"running""#));

    wait_for_row(&server, "select from run where tenant = 1").await;
    server.execute("update tenant set millis = 1").await;
    request(&other, "POST /sync/1/cancel");
    wait_for_row(&server, "select from run where error = 'cancelled'").await;

    first.signal(Signal::TERM);
    assert!(first.0.wait().unwrap().success());
    server.execute("update tenant set cron = '@every 2s +1s' where id = 2").await;
    wait_for_row(&server, "select from run where tenant = 2 and due % 2 = 1").await;
    assert!(
        server.execute("select from run where tenant = 2 group by due having count(*) > 1").await.is_empty()
    );
}
