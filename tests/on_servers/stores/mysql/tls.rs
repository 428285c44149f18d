//! TLS settings from the URL, in other clients' spellings.

use std::time::Duration;

use lockattr::Locker;
use lockattr::store::custom::Store;
use lockattr::store::{MySqlOptions, MySqlStore};

use super::server::Server;
use crate::servers::proxy::with_latency;
use crate::stores::certificate::{Authority, Identity};
use crate::stores::common::{call_every_method, permanent_error};
use crate::stores::renewed_certificates;

/// A server for `127.0.0.1` that requires TLS of `ann`, and a client certificate of `bob`.
async fn start(authority: &Authority) -> Server {
    start_as(authority, &authority.issue(&["127.0.0.1"])).await
}

async fn start_as(authority: &Authority, identity: &Identity) -> Server {
    let (ca, both) = (authority.ca.display(), identity.both.display());
    let server =
        Server::start(&[&format!("ssl-ca={ca}"), &format!("ssl-cert={both}"), &format!("ssl-key={both}")]);
    server.store().await;
    for (user, tls) in [("ann", "ssl"), ("bob", "x509")] {
        server.execute(&format!("create user {user} identified by 'hunter2' require {tls}")).await;
        server.execute(&format!("grant all on app.* to {user}")).await;
    }
    server
}

#[tokio::test]
async fn renewed_files_are_adopted() {
    let authority = Authority::new();
    let identity = authority.issue(&["127.0.0.1"]);
    let mut server = start_as(&authority, &identity).await;
    let address = server.0.endpoint.address();

    let connect =
        async |address, tls| MySqlStore::connect(&format!("mysql://bob:hunter2@{address}/app?{tls}")).await;
    let restart = |new: &Authority| {
        new.replace_files(&authority, &identity);
        server.0.kill().unwrap();
        server.0.restart().unwrap();
    };
    renewed_certificates::renewed_files_are_adopted(address, &authority, connect, restart).await;
}

#[tokio::test]
async fn certificates_are_verified_unless_the_url_opts_out() {
    let authority = Authority::new();
    let (server, bob) = (start(&authority).await, authority.issue(&["bob"]));
    let (ca, cert, key) = (authority.ca.display(), bob.cert.display(), bob.key.display());
    let other_authority = Authority::new();
    let unrelated = other_authority.ca.display();
    let url = format!("jdbc:mysql://{}/app?user=ann&password=hunter2", server.0.endpoint.address());

    for (query, is_unverified) in [
        (format!("tls=true&ssl-ca={ca}"), false),
        ("tls=skip-verify".to_owned(), true),
        ("useSSL=true&verifyServerCertificate=false".to_owned(), true),
        (format!("sslaccept=strict&sslcert={ca}"), false),
        (format!("user=bob&sslmode=verify-ca&sslca={ca}&sslcert={cert}&sslkey={key}"), false),
        (format!("user=bob&ca={ca}&cert={}", bob.both.display()), false),
        (format!("sslca={ca}"), false),
        (format!("ssl-ca={unrelated}&ssl-mode=required"), true),
        ("ssl=true&insecure=true".to_owned(), true),
    ] {
        let store = MySqlStore::connect(&format!("{url}&{query}")).await.expect(&query);
        call_every_method(&store).await.unwrap();
        let findings = store.audit().await.unwrap().findings;
        let warns = findings.iter().any(|finding| finding.is_urgent && finding.text.contains("TLS"));
        assert_eq!(warns, is_unverified, "{query}");
    }

    // Options are treated like a URL, but a pool keeps its own mode.
    let unnamed = format!(
        "mysql://ann:hunter2@localhost:{}/app?ssl-mode=verify_ca&ssl-ca={ca}",
        server.0.endpoint.port
    );
    let error = MySqlOptions::default().open(unnamed.parse().unwrap()).inspect("k").await.unwrap_err();
    assert!(format!("{error:?}").contains("`tls-sni-servername=`"), "{error:?}");
    let store = MySqlStore::from_pool(&sqlx::MySqlPool::connect(&unnamed).await.unwrap());
    let findings = store.audit().await.unwrap().findings;
    assert!(findings.iter().any(|finding| finding.is_urgent && finding.text.contains("`verify-ca`")));

    for (url, words) in [
        (format!("{url}&ssl-ca={unrelated}"), "`ssl-ca=` turned on"),
        (format!("{url}&sslaccept=strict"), "not trusted"),
        (format!("{url}&ssl-mode=required&channel_binding=require"), "`channel_binding=prefer`"),
        (format!("{url}&ssl=true"), "not trusted"),
        (format!("{url}&comment=worker#1&sslmode=verify-full"), "not trusted"),
        (format!("{url}&ca={ca}").replace("127.0.0.1", "localhost"), "hostname"),
        (format!("{url}&ca={ca}.missing"), "PEM files"),
        (format!("{url}&ca={ca}&cert={cert}"), "PEM files"),
        (format!("{url}&ca={ca}&user=bob"), "`cert=`"),
    ] {
        let text = permanent_error(MySqlStore::connect(&url).await);
        assert!(text.contains(words) && !text.contains("disable"), "{url}: {text}");
    }
}

#[tokio::test]
async fn a_huge_file_is_rejected_before_connecting() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(17 << 20).unwrap();
    for name in ["ca", "ssl-ca", "ssl-cert", "ssl-key"] {
        let url = format!("mysql://ann@127.0.0.1:1/app?{name}={}", file.path().display());
        let text = MySqlStore::connect(&url).await.unwrap_err().to_string();
        assert!(text.contains("16 MiB"), "{name}: {text}");
    }
}

mod release_check {
    use super::*;

    #[tokio::test]
    async fn a_distant_sql_server_works() {
        let authority = Authority::new();
        let server = start(&authority).await;
        let address = with_latency(server.0.endpoint.address(), Duration::from_millis(400)).await.unwrap();
        let url = format!("mysql://ann:hunter2@{address}/app?ca={}", authority.ca.display());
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
