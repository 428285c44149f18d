//! TLS settings in the URL.
#![cfg(any(feature = "redis", feature = "zookeeper"))]

use crate::certificate::Authority;
use crate::servers::{self, Server, free_port};
use crate::support::{User, exit_code, output_text};

fn run(url: &str) -> (i32, String) {
    let output = User::with_url(url).lockattr("run -k k --wait 30 -- true").output().unwrap();
    (exit_code(output.status), output_text(&output))
}

/// Returns the server and its TLS URL.
#[cfg(feature = "redis")]
fn start_redis(authority: &Authority) -> (Server, String) {
    let port = free_port().unwrap();
    let identity = authority.issue(&["127.0.0.1"]);
    let both = identity.both.display();
    let options = format!(
        "--tls-port {port} --tls-cert-file {both} --tls-key-file {both} --tls-auth-clients no --appendonly yes"
    );
    let server = Server::start(servers::redis::Redis::with(&options.split(' ').collect::<Vec<_>>())).unwrap();

    (server, format!("rediss://127.0.0.1:{port}"))
}

#[cfg(feature = "redis")]
#[test]
fn redis_is_verified_unless_the_url_opts_out() {
    let authority = Authority::new();
    let (_server, url) = start_redis(&authority);
    let ca = authority.ca.display();

    assert_eq!(run(&format!("{url}?ca={ca}&lockattr_grace=0")), (0, String::new()));
    let (status, output) = run(&url);
    assert!(status == 69 && output.contains("not trusted") && output.contains("`ca="), "{output}");
    assert_eq!(run(&format!("{url}?ssl_cert_reqs=none&lockattr_grace=0")), (0, String::new()));
}

#[cfg(feature = "redis")]
#[test]
fn a_holder_reconnects_to_redis_after_a_system_ca_is_replaced() {
    let old = Authority::new();
    let (server, url) = start_redis(&old);
    let user = User::with_url(&server.url());
    let mut command = user.run_script(&format!("-k k --expires 10m --url {url}"), "echo $$ >pid; cat");
    let mut holder =
        command.env("SSL_CERT_FILE", &old.ca).stdin(std::process::Stdio::piped()).spawn().unwrap();
    user.wait_for_number("pid");

    let new = Authority::new();
    let identity = new.issue(&["127.0.0.1"]);
    let both = identity.both.to_str().unwrap();
    let send = |command: &[&str]| servers::redis::Redis::send(server.endpoint.address(), command).unwrap();
    std::fs::copy(&new.ca, &old.ca).unwrap();
    assert!(send(&["CONFIG", "SET", "tls-cert-file", both, "tls-key-file", both]).contains("OK"));
    send(&["CLIENT", "KILL", "USER", "default"]);

    // Waiting closes the script's input, which ends it.
    assert_eq!(exit_code(holder.wait().unwrap()), 0);
    assert_eq!(user.state("k"), "free");
}

#[cfg(feature = "zookeeper")]
#[test]
#[ignore = "needs the feature zookeeper-client/tls; run by ci/full.sh --all"]
fn zookeeper_accepts_a_private_ca_and_a_client_certificate() {
    let (authority, port) = (Authority::new(), free_port().unwrap());
    let identity = authority.issue(&["127.0.0.1"]);
    let (ca, both) = (authority.ca.display(), identity.both.display());
    let _server = Server::start(servers::zookeeper::ZooKeeper::standalone().setting(&format!(
        "secureClientPort={port}\nsecureClientPortAddress=127.0.0.1\n\
         serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n\
         ssl.keyStore.location={both}\nssl.keyStore.type=PEM\n\
         ssl.trustStore.location={ca}\nssl.trustStore.type=PEM\nssl.hostnameVerification=false"
    )))
    .unwrap();
    assert_eq!(run(&format!("zookeepers://127.0.0.1:{port}?ca={ca}&cert={both}")), (0, String::new()));
}
