//! What hosted deployments need: TLS, other drivers' URLs, missing commands and latency.

use lockattr::store::MongoDbStore;
use lockattr::store::custom::Store as _;
use lockattr_runtime::store::StoreExt as _;
use mongodb::Client;
use mongodb::bson::doc;

use super::server::shared_url;
use crate::servers::{Server, mongodb::MongoDb, proxy};
use crate::stores::certificate::{Authority, Identity};
use crate::stores::common::{lease, must_acquire, permanent_error, retryable_error};
use crate::stores::latency::{ROUND_TRIP, assert_locks_work};

/// A server that requires a client certificate.
fn start_tls_server() -> (Server, Authority, Identity) {
    let authority = Authority::new();
    let identity = authority.issue(&["127.0.0.1"]);
    let (ca, both) = (authority.ca.to_str().unwrap(), identity.both.to_str().unwrap());
    let tls = ["--tlsMode", "requireTLS", "--tlsCertificateKeyFile", both, "--tlsCAFile", ca];
    (Server::start(MongoDb::standalone(&tls)).unwrap(), authority, identity)
}

#[tokio::test]
async fn tls_is_configured_by_the_url() {
    let (server, authority, identity) = start_tls_server();
    let (ca, both) = (authority.ca.display(), identity.both.display());
    let connect = async |query: &str| MongoDbStore::connect(&format!("{}&{query}", server.url())).await;

    for (query, is_unverified) in [
        (format!("tls=true&tlsCAFile={ca}&tlsCertificateKeyFile={both}"), false),
        (format!("ssl=True&ssl_ca_certs={ca}&ssl_certfile={both}"), false),
        (format!("ca={ca}&cert={both}&tlsAllowInvalidHostnames=true"), false),
        (format!("tlsAllowInvalidCertificates=true&cert={both}"), true),
        (format!("insecure=true&cert={both}"), true),
        (format!("sslValidate=false&sslPEMKeyFile={both}"), true),
    ] {
        let store = connect(&query).await.unwrap();
        must_acquire(&store, &lease(&query)).await;
        let audit = format!("{:?}", store.audit().await.unwrap());
        assert_eq!(audit.contains("verification is disabled"), is_unverified, "{query}");
    }

    let (anonymous, to_plain) = (format!("ca={ca}"), format!("{}&tls=true", shared_url()));
    let (untrusted, plain, anonymous, to_plain) =
        tokio::join!(connect("tls=true"), connect(""), connect(&anonymous), MongoDbStore::connect(&to_plain));
    for (text, remedy) in [
        (permanent_error(untrusted), "`ca="),
        (retryable_error(plain), "`tls=true`"),
        (anonymous.unwrap_err().to_string(), "`tlsCertificateKeyFile=`"),
        (retryable_error(to_plain), "TLS port"),
    ] {
        assert!(text.contains(remedy), "{text}");
    }
}

#[tokio::test]
async fn an_expired_client_certificate_asks_for_a_renewal_and_a_restart() {
    let (server, authority, _identity) = start_tls_server();
    let expired = authority.issue_expired("app");

    let url = format!("{}&ca={}&cert={}", server.url(), authority.ca.display(), expired.both.display());
    let text = MongoDbStore::connect(&url).await.unwrap_err().to_string();
    assert!(text.contains("renew it, and restart"), "{text}");
}

#[tokio::test]
async fn url_parameters_of_other_drivers_work_or_are_named_in_the_error() {
    let url = shared_url();
    let options = "socketTimeoutMS=30000&authMechanism=DEFAULT&uuidRepresentation=standard&compressors=zlib\
                   &zlibCompressionLevel=6&appName=MongoDB%20Compass&3t.uriVersion=3&retryWrites=False";
    let location = MongoDbStore::connect(&format!("{url}&{options}")).await.unwrap().info().location.unwrap();
    assert!(
        location.ends_with("/lockattr (collection lockattr_lock)") && !location.contains('@'),
        "{location}"
    );
    for name in [
        "replicaSte", "maxPoolSize", "authMechanism", "tlsCRLFile", "key", "tlsCAFile",
        "tlsCertificateKeyFile",
    ] {
        let error = MongoDbStore::connect(&format!("{url}&{name}=hunter2")).await.unwrap_err();
        let text = error.to_string();
        assert!(
            text.contains(&format!("`{name}=`")) && !text.contains("hunter2") && !error.is_retryable(),
            "{text}"
        );
    }
}

#[tokio::test]
async fn missing_diagnostics_are_findings_and_missing_pipelines_are_fatal() {
    let server = Server::start(MongoDb::with_faults()).unwrap();
    let client = Client::with_uri_str(server.url()).await.unwrap();
    let fail = async |commands: &[&str], code: i32| {
        let data = doc! {"failCommands": commands, "errorCode": code};
        let command = doc! {"configureFailPoint": "failCommand", "mode": "alwaysOn", "data": data};
        client.database("admin").run_command(command).await.unwrap();
    };
    let diagnostics = ["buildInfo", "listCollections", "listIndexes"];
    for code in [13, 59, 115, 238, 8000] {
        fail(&diagnostics, code).await;
        let store = MongoDbStore::connect(&server.url()).await.unwrap();
        let audit = format!("{:?}", store.audit().await.unwrap());
        assert!(diagnostics.iter().all(|command| audit.contains(command)), "{code}: {audit}");
    }
    // Behind this proxy the server does not know `$$NOW`, like Amazon DocumentDB.
    let address = proxy::start(server.endpoint.address(), |client, server| async move {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

        let ((mut requests, mut client), (mut responses, mut server)) =
            (client.into_split(), server.into_split());
        tokio::spawn(async move { tokio::io::copy(&mut responses, &mut client).await });
        while let Ok(length) = requests.read_u32_le().await {
            let mut request = vec![0; length as usize - 4];
            requests.read_exact(&mut request).await?;
            if let Some(at) = request.windows(5).position(|word| word == b"$$NOW") {
                request[at + 4] = b'T';
            }
            server.write_u32_le(length).await?;
            server.write_all(&request).await?;
        }
        std::io::Result::Ok(())
    });
    let text = permanent_error(MongoDbStore::connect(&server.url_at(address.await.unwrap())).await);
    assert!(text.contains("pipeline updates"), "{text}");
}

/// A proxy replaces the message of an injected error with one of Atlas's.
#[tokio::test]
async fn atlas_errors_name_their_cause() {
    const INJECTED: &str = "Failing command via 'failCommand' failpoint";
    let server = Server::start(MongoDb::with_faults()).unwrap();
    let admin = Client::with_uri_str(server.url()).await.unwrap().database("admin");
    for (message, words, is_retryable) in [
        ("you are over your space quota, hunter2", "storage quota is full", true),
        ("cannot create a new collection -- hunter2", "limit of collections", true),
        ("user is not allowed to do action [hunter2]", "denied permission", false),
        ("hunter2", "limits of its tier", true),
    ] {
        let address = proxy::start(server.endpoint.address(), move |client, server| async move {
            use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

            let (mut requests, mut client) = client.into_split();
            let (mut responses, mut server) = server.into_split();
            tokio::spawn(async move { tokio::io::copy(&mut requests, &mut server).await });
            while let Ok(length) = responses.read_u32_le().await {
                let mut response = vec![0; length as usize - 4];
                responses.read_exact(&mut response).await?;
                if let Some(at) =
                    response.windows(INJECTED.len()).position(|text| text == INJECTED.as_bytes())
                {
                    response[at..at + INJECTED.len()].copy_from_slice(format!("{message:43}").as_bytes());
                }
                client.write_u32_le(length).await?;
                client.write_all(&response).await?;
            }
            std::io::Result::Ok(())
        });
        let store = MongoDbStore::connect(&server.url_at(address.await.unwrap())).await.unwrap();
        let data = doc! {"failCommands": ["findAndModify"], "errorCode": 8000};
        admin
            .run_command(doc! {"configureFailPoint": "failCommand", "mode": "alwaysOn", "data": data})
            .await
            .unwrap();
        let error = lockattr::Locker::new(store).lock("job").acquire().await.unwrap_err();
        admin.run_command(doc! {"configureFailPoint": "failCommand", "mode": "off"}).await.unwrap();
        let text = error.to_string();
        assert!(
            text.contains(words) && !text.contains("hunter2") && error.is_retryable() == is_retryable,
            "{text}"
        );
    }
}

#[tokio::test]
async fn load_shedding_is_throttling_for_connections_reads_and_writes() {
    let server = Server::start(MongoDb::with_faults()).unwrap();
    let client = Client::with_uri_str(server.url()).await.unwrap();
    let store = MongoDbStore::connect(&server.url()).await.unwrap();
    for code in [433, 449, 462] {
        let data = doc! {
            "failCommands": ["find", "aggregate", "findAndModify", "update"],
            "errorCode": code,
            "errorLabels": ["SystemOverloadedError"],
        };
        let command = doc! {"configureFailPoint": "failCommand", "mode": "alwaysOn", "data": data};
        client.database("admin").run_command(command).await.unwrap();
        let Err(lockattr::LockError::Store { source, .. }) = MongoDbStore::connect(&server.url()).await
        else {
            panic!("{code}: connecting did not fail with a store error")
        };
        let read = store.inspect("k").await.unwrap_err();
        let write = store.acquire_one(&lease("k")).await.unwrap_err();
        for error in [&*source, &read, &write] {
            assert!(error.is_retryable() && error.retry_after().is_some(), "{code}: {error:?}");
        }
    }
}

mod release_check {
    use super::*;

    #[tokio::test]
    async fn works_across_a_slow_link() {
        let (server, authority, identity) = start_tls_server();
        let tls = format!("ca={}&cert={}", authority.ca.display(), identity.both.display());
        let direct = tls.replace("ca=", "tlsCAFile=").replace("cert=", "tlsCertificateKeyFile=");
        let admin =
            Client::with_uri_str(format!("{}&{direct}", server.url())).await.unwrap().database("admin");
        admin.run_command(doc! {"createUser": "ann", "pwd": "hunter2", "roles": ["root"]}).await.unwrap();
        let address = proxy::with_latency(server.endpoint.address(), ROUND_TRIP).await.unwrap();
        assert_locks_work(&format!("mongodb://ann:hunter2@{address}/?{tls}")).await;
    }
}
