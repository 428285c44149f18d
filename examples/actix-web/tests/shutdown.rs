//! Runs the service, and ends it while a payment has no request left.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};

#[test]
fn sigterm_lets_an_abandoned_payment_finish() -> anyhow::Result<()> {
    let mut service =
        Command::new(env!("CARGO_BIN_EXE_lockattr-actix-web")).stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(service.stdout.take().expect("it is piped")).lines();
    let mut client = TcpStream::connect(lines.next().expect("an address")?)?;
    client
        .write_all(b"POST /pay/7 HTTP/1.1\r\nhost: shop\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")?;
    let mut response = String::new();
    client.read_to_string(&mut response)?;
    drop(client);

    assert!(Command::new("kill").arg(service.id().to_string()).status()?.success());
    assert!(service.wait()?.success());
    assert!(response.starts_with("HTTP/1.1 504"), "{response}");
    assert_eq!(lines.collect::<Result<Vec<_>, _>>()?, ["charging order 7", "recorded order 7"]);
    Ok(())
}
