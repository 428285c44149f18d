//! Each kind of misconfiguration gets an error that names it, and that contains no secret.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use lockattr::Locker;
use lockattr::store::{Credentials, DynamoDbOptions, DynamoDbStore};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};

use super::gateway::{Gateway, Response};
use super::{new_key, server};
use crate::servers::dynamodb::url;
use crate::servers::s3::{KEY_ID, SECRET};
use crate::stores::certificate::Authority;
use crate::stores::common::{permanent_error, retryable_error};

#[tokio::test]
async fn a_missing_table_comes_with_the_command_that_creates_it() {
    let text = permanent_error(DynamoDbStore::connect(&url(server(), "absent")).await);
    let command = format!(
        "`aws dynamodb create-table --table-name=absent --region=us-east-1 --endpoint-url='http://{}' ",
        server()
    );
    assert!(text.contains(&command) && text.contains("AttributeName=pk,KeyType=HASH`"), "{text}");
    assert!(text.contains("AWS account"), "{text}");
}

/// Connects to a table whose description has these `fields`.
async fn connect_to_table(fields: Value) -> Result<DynamoDbStore, lockattr::LockError> {
    let gateway = Gateway::start();
    gateway.edit(move |response| {
        response.body["Table"].as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    });
    DynamoDbStore::connect(&gateway.url("locks")).await
}

#[tokio::test]
async fn only_a_strongly_consistent_global_table_is_accepted() {
    let replicas = json!([{"RegionName": "eu-west-1"}]);
    for fields in [
        json!({"Replicas": replicas}),
        json!({"Replicas": replicas, "MultiRegionConsistency": "EVENTUAL"}),
        json!({"GlobalTableVersion": "2017.11.29"}),
    ] {
        let text = permanent_error(connect_to_table(fields).await);
        assert!(text.contains("global table is eventually consistent"), "{text}");
    }

    connect_to_table(json!({"Replicas": replicas, "MultiRegionConsistency": "STRONG"})).await.unwrap();
    connect_to_table(json!({"Replicas": [], "GlobalTableVersion": "2019.11.21"})).await.unwrap();
}

#[tokio::test]
async fn a_table_is_usable_while_it_is_updated_but_not_before_it_is_created() {
    connect_to_table(json!({"TableStatus": "UPDATING"})).await.unwrap();
    let text = retryable_error(connect_to_table(json!({"TableStatus": "CREATING"})).await);
    assert!(text.contains("being created"), "{text}");
}

#[tokio::test]
async fn connecting_outlasts_throttling() {
    let gateway = Gateway::start();
    gateway.inject("DescribeTable", (0..4).map(|_| Response::error(400, "ThrottlingException", "")));
    gateway.connect().await;
    assert_eq!(gateway.take_actions(), ["DescribeTable"; 5]);
}

#[tokio::test]
async fn a_sporadic_rejection_of_valid_credentials_is_repeated_once() {
    let rejections = |count| (0..count).map(|_| Response::error(400, "UnrecognizedClientException", ""));
    let gateway = Gateway::start();

    gateway.inject("DescribeTable", rejections(2));
    assert!(
        permanent_error(Locker::connect(&gateway.url("locks")).await).contains("rejects the credentials")
    );
    assert_eq!(gateway.take_actions(), ["DescribeTable"; 2]);

    gateway.inject("DescribeTable", rejections(1));
    let locker = gateway.connect().await;
    gateway.inject("Scan", rejections(1));
    locker.list(&new_key(), None, 1).await.unwrap();
    gateway.inject("GetItem", rejections(1));
    locker.inspect(&new_key()).await.unwrap();

    for action in ["GetItem", "PutItem"] {
        gateway.inject(action, rejections(1));
        assert_eq!(locker.lock(new_key()).lead(async |_| 7).await.unwrap(), Some(7));
    }

    let guard = locker.lock(new_key()).await.unwrap();
    gateway.inject("PutItem", rejections(1));
    guard.release().await.unwrap();
}

#[tokio::test]
async fn a_request_is_repeated_only_once_while_others_succeed() {
    let gateway = Gateway::start();
    let locker = gateway.connect().await;
    let reads = Arc::new(AtomicUsize::new(0));
    let reads_so_far = Arc::clone(&reads);
    let scans = AtomicUsize::new(0);
    gateway.play(move |request| {
        // A third scan succeeds, so that endless repetition fails the test instead of hanging it.
        if request.action != "Scan" || scans.fetch_add(1, SeqCst) >= 2 {
            return Some(request.forward());
        }
        // Another request succeeds before each rejection.
        let before = reads_so_far.load(SeqCst);
        while reads_so_far.load(SeqCst) < before + 2 {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        Some(Response::error(400, "UnrecognizedClientException", ""))
    });

    let other_caller = async {
        loop {
            locker.inspect("job").await.unwrap();
            reads.fetch_add(1, SeqCst);
        }
    };
    let listing = tokio::select! {
        listing = locker.list("job", None, 1) => listing,
        () = other_caller => unreachable!(),
    };

    assert!(permanent_error(listing).contains("rejects the credentials"));
    assert_eq!(gateway.take_actions().iter().filter(|action| *action == "Scan").count(), 2);
}

#[tokio::test]
async fn a_lasting_rejection_does_not_double_the_requests() {
    for (name, repeats) in [("AccessDeniedException", 0), ("UnrecognizedClientException", 1)] {
        let gateway = Gateway::start();
        let locker = gateway.connect().await;
        gateway.take_actions();

        gateway.play(move |_| Some(Response::error(400, name, "")));
        for _ in 0..5 {
            permanent_error(locker.inspect("job").await);
        }
        assert_eq!(gateway.take_actions().len(), 5 + repeats, "{name}");
    }
}

#[tokio::test]
async fn an_endpoint_without_a_scheme_is_told_both_schemes() {
    let url = url(server(), "locks").replace("http://", "");
    let text = Locker::connect(&url).await.unwrap_err().to_string();
    assert!(text.contains("`https://HOST:PORT`") && text.contains("`http://HOST:PORT`"), "{text}");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn only_a_connection_that_gets_no_answer_is_blamed_on_the_route() {
    let error_of = async |backlog: u32, fillers: usize| {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = socket.listen(backlog).unwrap();
        let address = listener.local_addr().unwrap();

        // Once the backlog is full, the kernel drops further attempts in silence.
        let _fillers: Vec<_> = (0..fillers).map(|_| std::net::TcpStream::connect(address).unwrap()).collect();
        retryable_error(Locker::connect(&url(address, "locks")).await)
    };

    let (unreachable, slow) = tokio::join!(error_of(0, 1), error_of(16, 0));
    assert!(unreachable.contains("VPC endpoint"), "{unreachable}");
    assert!(!slow.contains("VPC endpoint"), "{slow}");
}

#[tokio::test]
async fn a_rejection_is_explained_without_the_token_that_it_repeats() {
    let options = DynamoDbOptions::new().credentials(|| async {
        Ok::<_, String>(Credentials::new(KEY_ID, SECRET).session_token("hunter2token"))
    });
    for (status, name, words) in [
        (400, "AccessDeniedException", "`dynamodb:DescribeTable`"),
        (400, "ExpiredTokenException", "expired"),
        (400, "InvalidSignatureException", "rejects the credentials"),
        (400, "UnrecognizedClientException", "rejects the credentials"),
        (400, "ValidationException", "rejects the request"),
        (404, "", "endpoint"),
    ] {
        let gateway = Gateway::start();
        gateway.play(move |request| {
            request.head.contains("hunter2token").then(|| Response::error(status, name, &request.head))
        });
        let text = permanent_error(options.clone().connect(&gateway.url("locks")).await);
        assert!(text.contains(words), "{text}");
    }
}

/// A process may be frozen between signing a request and sending it.
#[tokio::test]
async fn a_request_is_signed_again_if_its_signature_has_expired() {
    let gateway = Gateway::start();
    let locker = gateway.connect().await;
    let expired = || Response::error(400, "InvalidSignatureException", "Signature expired: 20260101T000000Z");
    for action in ["GetItem", "PutItem"] {
        gateway.inject(action, [expired()]);
        locker.lock(new_key()).run(async |_| ()).await.unwrap();
    }

    gateway.play(move |_| Some(expired()));
    assert!(retryable_error(Locker::connect(&gateway.url("locks")).await).contains("clock"));
}

#[tokio::test]
async fn only_rejected_credentials_are_replaced_at_once() {
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&calls);
    let options = DynamoDbOptions::new().credentials(move || {
        let token = format!("token-{}", counted.fetch_add(1, SeqCst));
        async { Ok::<_, String>(Credentials::new(KEY_ID, SECRET).session_token(token)) }
    });
    let gateway = Gateway::start();
    let locker = Locker::new(options.connect(&gateway.url("locks")).await.unwrap());

    gateway.inject("PutItem", [Response::error(400, "ConditionalCheckFailedException", "")]);
    let guard = locker.lock(new_key()).await.unwrap();
    guard.release().await.unwrap();
    assert_eq!(calls.load(SeqCst), 1);

    gateway.play(|request| {
        let is_expired = request.head.contains("token-0");
        Some(if is_expired { Response::error(400, "ExpiredTokenException", "") } else { request.forward() })
    });
    locker.lock(new_key()).run(async |_| ()).await.unwrap();
    assert_eq!(calls.load(SeqCst), 2);
}

#[tokio::test]
async fn a_private_endpoint_needs_its_ca() {
    let authority = Authority::new();
    let identity = authority.issue(&["127.0.0.1"]);
    let chain = vec![CertificateDer::from_pem_file(&identity.cert).unwrap()];
    #[allow(deprecated, reason = "the store's feature enables only this provider")]
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    let config = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_file(&identity.key).unwrap());
    let gateway = Gateway::start_with_tls(Some(Arc::new(config.unwrap())));
    let url = gateway.url("locks").replace("http:", "https:");

    assert!(permanent_error(Locker::connect(&url).await).contains("certificate"));
    let locker = Locker::connect(&format!("{url}&ca={}", authority.ca.display())).await.unwrap();
    locker.lock(new_key()).run(async |_| ()).await.unwrap();
}
