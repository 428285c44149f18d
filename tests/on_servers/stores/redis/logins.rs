//! Passwords that change while the program runs.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockattr::Locker;
use lockattr::store::custom::Acquired;
use lockattr::store::{Credentials, QuorumOptions, RedisOptions};
use lockattr_runtime::store::StoreExt as _;

use super::server::Server;
use crate::stores::common::{call_every_method, eventually, lease, permanent_error, retryable_error};

#[tokio::test]
async fn a_rotated_password_is_picked_up() {
    let server = Server::start(&[]);
    let change = |password: &str| {
        let password = format!(">{password}");
        server.execute(&["ACL", "SETUSER", "ann", "reset", "on", &password, "~*", "&*", "+@all"]);
    };
    change("hunter2");
    let password = Arc::new(Mutex::new("hunter2"));
    let current = Arc::clone(&password);
    let options = RedisOptions::new().credentials(move || {
        let password = *current.lock().unwrap();
        async move { Ok::<_, String>(Credentials::password(password)) }
    });
    let store = options.connect(&server.url_as("ann", "old")).await.unwrap();
    call_every_method(&store).await.unwrap();
    for next in ["hunter3", "hunter4"] {
        change(next);
        *password.lock().unwrap() = next;
        server.execute(&["CLIENT", "KILL", "USER", "ann"]);
        // The first request may find the connection broken.
        let response = eventually(async || store.acquire_one(&lease(next)).await).await;
        assert!(matches!(response, Acquired::Granted { .. }), "{response:?}");
    }

    let options =
        RedisOptions::new().credentials(|| async { Ok::<_, String>(Credentials::new("ann", "old")) });
    assert!(permanent_error(options.connect(&server.url()).await).contains("password"));
    let options = RedisOptions::new().credentials(|| async { Err::<Credentials, _>("the vault is sealed") });
    assert!(retryable_error(options.connect(&server.url()).await).contains("the vault is sealed"));
}

#[tokio::test]
async fn renewals_and_waiters_outlast_a_rejected_password() {
    let server = Server::start(&[]);
    let allow =
        |password| server.execute(&["ACL", "SETUSER", "ann", "reset", "on", password, "~*", "&*", "+@all"]);
    let rejections = async || {
        server.execute(&["ACL", "LOG", "RESET"]);
        while server.query::<Vec<redis::Value>>(&["ACL", "LOG"]).is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    allow(">hunter2");
    let locker = Locker::connect(&server.url_as("ann", "hunter2")).await.unwrap();
    let guard = locker.lock("held").expires(Duration::from_secs(6)).acquire().await.unwrap();
    let expiry = || server.query::<String>(&["HGET", "lockattr:held", "expires"]);
    allow(">hunter3");
    server.execute(&["CLIENT", "KILL", "USER", "ann"]);
    let before = expiry();
    // Only the renewal has a reason to reconnect.
    rejections().await;
    assert!(permanent_error(locker.inspect("held").await).contains("password"));

    let (waiter, ()) = tokio::join!(locker.lock("free").wait(Duration::from_secs(30)).acquire(), async {
        rejections().await;
        allow(">hunter2");
    });
    drop(waiter.unwrap());
    while expiry() == before {
        assert!(guard.is_held());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    guard.release().await.unwrap();
}

#[tokio::test]
async fn a_quorum_error_is_retryable_while_a_majority_can_recover() {
    let mut servers = [(); 3].map(|()| Server::start(&[]));
    let urls = [servers[0].url(), servers[1].url_as("ann", "hunter2"), servers[2].url_as("ann", "hunter2")];
    let acquire = async || {
        let quorum = QuorumOptions::new().node_timeout(Duration::from_secs(2)).connect(&urls).await.unwrap();
        Locker::new(quorum).lock("job").wait(Duration::from_millis(300)).acquire().await
    };
    assert!(permanent_error(acquire().await).contains("password"));
    servers[2].kill();
    retryable_error(acquire().await);
}

#[tokio::test]
async fn a_password_without_a_colon_is_explained() {
    let server = Server::start_with_port(&[]);
    let url = format!("redis://hunter2@127.0.0.1:{}", server.port());
    server.execute(&["CONFIG", "SET", "requirepass", "hunter2"]);

    let text = permanent_error(RedisOptions::new().connect(&url).await);
    assert!(text.contains("`redis://:PASSWORD@HOST`") && !text.contains("hunter2"), "{text}");
    Locker::connect(&url.replace("hunter2@", ":hunter2@")).await.unwrap();
}
