//! Passwords, tokens, `.creds` files, TLS and domains.

use std::io::Write;
use std::sync::{Arc, Mutex};

use data_encoding::BASE64URL_NOPAD;
use lockattr::store::NatsStore;
use lockattr::store::custom::{ListRequest, Store};
use lockattr_runtime::store::StoreExt as _;
use nkeys::KeyPair;
use serde_json::{Value, json};

use crate::children::ChildProcess;
use crate::servers::nats::Nats;
use crate::servers::{Server, free_port};
use crate::stores::certificate::{Authority, Identity};
use crate::stores::common::{call_every_method, error_cause, eventually, lease, permanent_error};

fn url(server: &Server, scheme_and_login: &str, parameters: &str) -> String {
    format!("{scheme_and_login}{}/locks?lockattr_migrate=true&{parameters}", server.endpoint.address())
}

async fn assert_works(url: &str) {
    call_every_method(&NatsStore::connect(url).await.unwrap()).await.unwrap();
}

async fn assert_fails(url: &str, words: &str) {
    let text = permanent_error(NatsStore::connect(url).await);
    assert!(text.contains(words), "{text}");
}

#[tokio::test]
async fn a_password_or_a_token_logs_in() {
    for (settings, login) in
        [("user: app, password: \"hunter2/@\"", "app:hunter2%2F%40"), ("token: hunter2", "hunter2")]
    {
        let server = Server::start(Nats::with(&format!("authorization {{ {settings} }}"))).unwrap();
        assert_works(&url(&server, &format!("nats://{login}@"), "")).await;
        assert_fails(&url(&server, &format!("nats://{login}x@"), ""), "rejected the login").await;
        assert_fails(&url(&server, "nats://", ""), "rejected the login").await;
    }
}

#[tokio::test]
async fn a_rotated_password_file_is_read_for_the_next_connection() {
    for (user, setting) in [("app@", "user: app, password"), ("", "token")] {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("secret");
        let included = directory.path().join("login.conf");
        let rotate = |secret: &str| {
            std::fs::write(&file, format!("{secret}\n")).unwrap();
            std::fs::write(&included, format!("authorization {{ {setting}: {secret} }}")).unwrap();
        };
        rotate("hunter2");
        let mut server = Server::start_in(Nats::with("include login.conf"), directory.path()).unwrap();
        let url =
            url(&server, &format!("nats://{user}"), &format!("lockattr_password_file={}", file.display()));
        let store = NatsStore::connect(&url).await.unwrap();
        server.kill().unwrap();
        rotate("hunter3");
        server.restart().unwrap();
        eventually(async || store.acquire_one(&lease("job")).await).await;
    }
}

fn jwt(issuer: &KeyPair, subject: &KeyPair, claims: &Value) -> String {
    let encode = |value: Value| BASE64URL_NOPAD.encode(value.to_string().as_bytes());
    let payload =
        json!({ "iat": 1, "iss": issuer.public_key(), "sub": subject.public_key(), "nats": claims });
    let signed = format!("{}.{}", encode(json!({ "typ": "JWT", "alg": "ed25519-nkey" })), encode(payload));
    format!("{signed}.{}", BASE64URL_NOPAD.encode(&issuer.sign(signed.as_bytes()).unwrap()))
}

/// The settings of a server that trusts a new operator, and the `.creds` text of a user of one of its accounts. The
/// account stays, since the server files its streams under it.
fn operator_and_creds(account: &KeyPair) -> (String, String) {
    let operator = KeyPair::new_operator();
    let system = KeyPair::new_account();
    let signer = KeyPair::new_account();
    let user = KeyPair::new_user();
    let limits = json!({ "subs": -1, "data": -1, "payload": -1, "conn": -1, "disk_storage": -1, "streams": -1, "consumer": -1 });
    let claims =
        json!({ "type": "account", "version": 2, "limits": limits, "signing_keys": [signer.public_key()] });
    let settings = format!(
        "operator: {}\nsystem_account: {system_key}\nresolver: MEMORY\nresolver_preload {{\n{system_key}: {}\n{}: {}\n}}",
        jwt(&operator, &operator, &json!({ "type": "operator", "version": 2 })),
        jwt(&operator, &system, &json!({ "type": "account", "version": 2 })),
        account.public_key(),
        jwt(&operator, account, &claims),
        system_key = system.public_key(),
    );

    let claims = json!({ "type": "user", "version": 2, "subs": -1, "data": -1, "payload": -1, "issuer_account": account.public_key() });
    let sections =
        [("NATS USER JWT", jwt(&signer, &user, &claims)), ("USER NKEY SEED", user.seed().unwrap())];
    let creds =
        sections.map(|(name, text)| format!("-----BEGIN {name}-----\n{text}\n------END {name}------\n\n"));
    (settings, creds.concat())
}

fn server_with_operator() -> (Server, tempfile::NamedTempFile) {
    let (settings, creds) = operator_and_creds(&KeyPair::new_account());
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, creds).unwrap();
    (Server::start(Nats::with(&settings)).unwrap(), file)
}

#[tokio::test]
async fn a_creds_file_is_read_as_editors_save_it() {
    let (server, file) = server_with_operator();
    let creds = std::fs::read_to_string(&file).unwrap();
    let url = url(&server, "nats://", &format!("creds={}", file.path().display()));

    for text in
        [creds.trim_end(), &creds.replace('\n', "\n\n"), &format!("\u{feff}{}", creds.replace('\n', " \r\n"))]
    {
        std::fs::write(&file, text).unwrap();
        NatsStore::connect(&url).await.expect(text);
    }
}

#[tokio::test]
async fn a_lone_nkey_seed_logs_in() {
    let user = KeyPair::new_user();
    let settings = format!("authorization {{ users: [{{ nkey: {} }}] }}", user.public_key());
    let server = Server::start(Nats::with(&settings)).unwrap();
    let file = server.endpoint.directory.join("user.nk");
    std::fs::write(&file, user.seed().unwrap()).unwrap();

    assert_works(&url(&server, "nats://", &format!("creds={}", file.display()))).await;
}

#[tokio::test]
async fn a_renewed_creds_file_is_adopted_and_a_wrong_one_is_not() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("app.creds");
    let account = KeyPair::new_account();
    let renew = || {
        let (settings, creds) = operator_and_creds(&account);
        std::fs::write(directory.path().join("operator.conf"), settings).unwrap();
        std::fs::write(&file, &creds).unwrap();
        creds
    };
    renew();
    let mut server = Server::start_in(Nats::with("include operator.conf"), directory.path()).unwrap();
    let store =
        NatsStore::connect(&url(&server, "nats://", &format!("creds={}", file.display()))).await.unwrap();

    server.kill().unwrap();
    let creds = renew();
    server.restart().unwrap();
    eventually(async || store.acquire_one(&lease("renewed")).await).await;

    let seed = creds.find("\nSU").unwrap();
    let (_, foreign) = operator_and_creds(&account);
    for (key, text) in
        [("half-written", &creds[..seed + 20]), ("seed", &creds[seed..]), ("foreign", &foreign)]
    {
        server.kill().unwrap();
        std::fs::write(&file, text).unwrap();
        server.restart().unwrap();
        eventually(async || store.acquire_one(&lease(key)).await).await;
    }
}

#[tokio::test]
async fn a_rejected_client_certificate_asks_for_a_renewal_and_a_restart() {
    let authority = Authority::new();
    let own = authority.issue(&["127.0.0.1"]);
    let [ca, cert, key] = [&authority.ca, &own.cert, &own.key].map(|path| path.display());
    let clients = Authority::new();
    let files = format!("cert_file: \"{cert}\", key_file: \"{key}\", ca_file: \"{}\"", clients.ca.display());
    let mut server =
        Server::start(Nats::with(&format!("tls {{ {files}, timeout: 30, verify: true }}"))).unwrap();
    let connect = async |client: Identity| {
        NatsStore::connect(&url(&server, "nats+tls://", &format!("ca={ca}&cert={}", client.both.display())))
            .await
    };

    let text = connect(clients.issue_expired("app")).await.unwrap_err().to_string();
    assert!(text.contains("renew it, and restart"), "{text}");

    let store = connect(clients.issue(&["app"])).await.unwrap();
    server.kill().unwrap();
    std::fs::copy(&authority.ca, &clients.ca).unwrap();
    server.restart().unwrap();
    eventually(async || {
        let error = store.acquire_one(&lease("job")).await.unwrap_err();
        if error_cause(&error).contains("renew it, and restart") { Ok(()) } else { Err(error) }
    })
    .await;
}

#[tokio::test]
async fn a_creds_file_logs_in() {
    let (server, creds) = server_with_operator();
    assert_works(&url(&server, "nats://", &format!("creds={}", creds.path().display()))).await;
    let (_, other) = server_with_operator();
    assert_fails(
        &url(&server, "nats://", &format!("creds={}", other.path().display())),
        "rejected the login",
    )
    .await;
    for (path, words) in [
        ("/hunter2", "cannot read the file in `creds=`"),
        (env!("CARGO_MANIFEST_PATH"), "lacks a user's JWT"),
    ] {
        let text = NatsStore::connect(&url(&server, "nats://", &format!("creds={path}")))
            .await
            .unwrap_err()
            .to_string();
        assert!(text.contains(words) && !text.contains(path), "{text}");
    }
}

#[tokio::test]
async fn tls_verifies_a_private_ca_and_sends_a_client_certificate() {
    let authority = Authority::new();
    let ca = authority.ca.display();
    let own = authority.issue(&["127.0.0.1"]);
    let client = authority.issue(&["app"]);
    let start = |more: &str| {
        let files = format!(
            "cert_file: \"{}\", key_file: \"{}\", ca_file: \"{ca}\"",
            own.cert.display(),
            own.key.display()
        );
        Server::start(Nats::with(&format!("tls {{ {files}, timeout: 30, {more} }}"))).unwrap()
    };
    let server = start("verify: true");
    let identity = format!("ca={ca}&cert={}&key={}", client.cert.display(), client.key.display());
    assert_works(&url(&server, "nats+tls://", &identity)).await;
    assert_fails(&url(&server, "nats+tls://", ""), "`ca=").await;
    assert_fails(&url(&server, "nats://", ""), "`nats+tls:`").await;
    NatsStore::connect(&url(&server, "nats+tls://", &format!("ca={ca}"))).await.unwrap_err();

    assert_works(&url(&start("handshake_first: true"), "nats+tls://", &format!("ca={ca}&tls_first=true")))
        .await;
    assert_fails(&url(&super::start(), "nats+tls://hunter2@", ""), "does not offer TLS").await;
}

#[tokio::test]
async fn a_domain_is_reached_from_inside_and_through_a_leaf_node() {
    let port = free_port().unwrap();
    let hub = Server::start(
        Nats::with(&format!("leafnodes {{ listen: 127.0.0.1:{port} }}")).jetstream("domain: hub"),
    )
    .unwrap();
    let remote = format!("leafnodes {{ remotes: [{{ url: \"nats://127.0.0.1:{port}\" }}] }}");
    let leaf = Server::start(Nats::with(&remote).jetstream("domain: leaf")).unwrap();
    let job = lease("shared job");
    let inside = NatsStore::connect(&url(&hub, "nats://", "domain=hub")).await.unwrap();
    inside.acquire_one(&job).await.unwrap();

    // The leaf needs a moment to connect.
    let through_leaf = url(&leaf, "nats://", "domain=hub");
    let outside = eventually(async || {
        NatsStore::connect(&through_leaf).await.map_err(lockattr::store::StoreError::refused)
    })
    .await;
    assert_eq!(outside.list(ListRequest::new("", None, 10)).await.unwrap().len(), 1);
    outside.release_one(&job, None).await.unwrap();
    assert_eq!(inside.list(ListRequest::new("", None, 10)).await.unwrap(), []);
    assert_works(&through_leaf.replace("/locks?", "/second?")).await;
    assert_fails(
        &format!("nats://{}/other?domain=hub", leaf.endpoint.address()),
        "nats --js-domain hub kv add other",
    )
    .await;
}

/// It needs the global subscriber, which also sees the keeper's events, and so a process of its own.
#[tokio::test]
async fn no_login_appears_in_a_log() {
    #[derive(Clone, Default)]
    struct Log(Arc<Mutex<Vec<u8>>>);

    impl Write for Log {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    const IS_CHILD: &str = "LOCKATTR_TEST_NATS_LOG";
    if std::env::var_os(IS_CHILD).is_none() {
        let mut child = ChildProcess::start(
            "stores::nats::release_check::logins::no_login_appears_in_a_log",
            IS_CHILD,
            "yes",
        );
        return assert!(child.0.wait().unwrap().success());
    }
    let log = Log::default();
    let writer = log.clone();
    tracing_subscriber::fmt()
        .with_max_level(tracing::Level::TRACE)
        .with_writer(move || writer.clone())
        .init();
    for (settings, login) in [
        ("user: app, password: hunter2", "app:hunter2"),
        ("token: hunter2", "hunter2"),
        ("token: other", "hunter2"),
    ] {
        let server = Server::start(Nats::with(&format!("authorization {{ {settings} }}"))).unwrap();
        let connected = lockattr::Locker::connect(&url(&server, &format!("nats://{login}@"), "")).await;
        tracing::info!(?connected);
    }
    let (server, creds) = server_with_operator();
    assert_works(&url(&server, "nats://", &format!("creds={}", creds.path().display()))).await;
    let log = String::from_utf8_lossy(&log.0.lock().unwrap()).into_owned();
    let creds = std::fs::read_to_string(creds.path()).unwrap();
    assert!(log.contains("CONNECT"), "the driver's events are missing");
    for secret in creds.lines().filter(|line| !line.is_empty()).chain(["hunter2"]) {
        assert!(!log.contains(secret), "{log}");
    }
}

#[tokio::test]
async fn the_scheme_of_nats_clients_for_tls_leads_to_ours() {
    let error = lockattr::Locker::connect("tls://127.0.0.1/locks").await.unwrap_err().to_string();
    assert!(error.contains("`nats+tls:`") && error.contains("`rediss:`"), "{error}");
}
