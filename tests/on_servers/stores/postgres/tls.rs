//! TLS settings from the URL, in other clients' spellings.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::time::Duration;

use lockattr::Locker;
use lockattr::store::PostgresStore;
use lockattr::store::custom::Store;

use super::server::Server;
use crate::servers::proxy::with_latency;
use crate::stores::certificate::Authority;
use crate::stores::common::{call_every_method, permanent_error};
use crate::stores::renewed_certificates;

/// A server for `127.0.0.1` that requires TLS of `ann`, and a client certificate of `bob`.
async fn start(authority: &Authority) -> Server {
    let mut server = Server::start(&["fsync=off", "ssl_ca_file=root.crt"]);
    server.store().await;
    server
        .execute(
            "create user ann password 'hunter2'; create user bob; grant all on lockattr_lock to ann, bob",
        )
        .await;
    server.execute("alter system set ssl = on").await;
    let data = server.0.endpoint.directory.join("data");
    fs::write(data.join("pg_hba.conf"), "hostssl all ann all scram-sha-256\nhostssl all bob all cert\n")
        .unwrap();
    restart(&mut server, authority);
    server
}

fn restart(server: &mut Server, authority: &Authority) {
    let identity = authority.issue(&["127.0.0.1"]);
    let data = server.0.endpoint.directory.join("data");
    fs::copy(&authority.ca, data.join("root.crt")).unwrap();
    for file in ["server.crt", "server.key"].map(|name| data.join(name)) {
        fs::copy(&identity.both, &file).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        chown(&file, Some(data.metadata().unwrap().uid()), None).unwrap();
    }
    server.0.kill().unwrap();
    server.0.restart().unwrap();
}

#[tokio::test]
async fn renewed_files_are_adopted() {
    let authority = Authority::new();
    let mut server = start(&authority).await;
    let connect = async |address, tls| {
        PostgresStore::connect(&format!("postgres://bob@{address}/postgres?{tls}")).await
    };

    let address = server.0.endpoint.address();
    renewed_certificates::renewed_files_are_adopted(address, &authority, connect, |new| {
        restart(&mut server, new);
    })
    .await;
}

#[tokio::test]
async fn certificates_are_verified_unless_the_url_opts_out() {
    let authority = Authority::new();
    let (server, bob) = (start(&authority).await, authority.issue(&["bob"]));
    let (ca, cert, key) = (authority.ca.display(), bob.cert.display(), bob.key.display());
    let url = format!("jdbc:postgresql://{}/postgres?user=ann&password=hunter2", server.0.endpoint.address());

    for (query, is_unverified) in [
        (format!("sslmode=require&channel_binding=require&sslrootcert={ca}"), false),
        (format!("sslmode=require&sslrootcert={ca}"), false),
        ("sslmode=no-verify".to_owned(), true),
        (format!("sslaccept=strict&sslcert={ca}"), false),
        (format!("user=bob&sslmode=verify-ca&sslca={ca}&sslcert={cert}&sslkey={key}"), false),
        (format!("user=bob&ca={ca}&cert={}", bob.both.display()), false),
        (format!("sslca={ca}"), true),
        ("ssl=true&insecure=true".to_owned(), true),
    ] {
        let store = PostgresStore::connect(&format!("{url}&{query}")).await.expect(&query);
        call_every_method(&store).await.unwrap();
        let findings = store.audit().await.unwrap().findings;
        let warns = findings.iter().any(|finding| finding.is_urgent && finding.text.contains("TLS"));
        assert_eq!(warns, is_unverified, "{query}");
    }

    for (url, words) in [
        (format!("{url}&sslmode=verify-full&channel_binding=require"), "not trusted"),
        (format!("{url}&sslmode=require&channel_binding=require"), "`channel_binding=prefer`"),
        (format!("{url}&sslmode=no-verify&channel_binding=require"), "`channel_binding=prefer`"),
        (
            format!("{url}&sslmode=verify-ca&sslrootcert={ca}&channel_binding=require")
                .replace("127.0.0.1", "localhost"),
            "hostname",
        ),
        (format!("{url}&ssl=true"), "not trusted"),
        (format!("{url}&comment=worker#1&sslmode=verify-full"), "not trusted"),
        (format!("{url}&ca={ca}").replace("127.0.0.1", "localhost"), "hostname"),
        (format!("{url}&ca={ca}.missing"), "PEM files"),
        (format!("{url}&ca={ca}&cert={cert}"), "PEM files"),
        (format!("{url}&ca={ca}&user=bob"), "`cert=`"),
    ] {
        let text = permanent_error(PostgresStore::connect(&url).await);
        assert!(text.contains(words) && !text.contains("disable"), "{url}: {text}");
    }
}

mod release_check {
    use super::*;

    #[tokio::test]
    async fn a_distant_sql_server_works() {
        let authority = Authority::new();
        let server = start(&authority).await;
        let address = with_latency(server.0.endpoint.address(), Duration::from_millis(400)).await.unwrap();
        let url = format!("postgresql://ann:hunter2@{address}/postgres?ca={}", authority.ca.display());
        let locker = Locker::connect(&url).await.unwrap();
        let hold = async |key: &'static str| {
            let guard = locker.lock(key).expires(Duration::from_secs(10)).acquire().await.unwrap();
            tokio::time::sleep(Duration::from_secs(11)).await;
            assert!(guard.is_held());
            guard.release().await.unwrap();
        };
        // Concurrent requests need new connections.
        tokio::join!(hold("a"), hold("b"), hold("c"));
    }
}
