//! Passwords that change while the program runs.

use std::sync::{Arc, Mutex};

use lockattr::lease::Acquired;
use lockattr::store::{Credentials, RedisOptions, Store};

use super::server::Server;
use crate::stores::common::{eventually, lease, refusal, use_all};

#[tokio::test]
async fn a_password_that_changes_is_followed() {
    let server = Server::start(&[]);
    let change = |password: &str| {
        let password = format!(">{password}");
        server.tell(&["ACL", "SETUSER", "ann", "reset", "on", &password, "~*", "&*", "+@all"]);
    };
    change("hunter2");
    let password = Arc::new(Mutex::new("hunter2"));
    let given = Arc::clone(&password);
    let options = RedisOptions::new().credentials(move || {
        let password = *given.lock().unwrap();
        async move { Ok::<_, String>(Credentials::password(password)) }
    });
    let store = options.connect(&server.url_as("ann", "old")).await.unwrap();
    use_all(&store).await.unwrap();
    for next in ["hunter3", "hunter4"] {
        change(next);
        *password.lock().unwrap() = next;
        server.tell(&["CLIENT", "KILL", "USER", "ann"]);
        // The first request may find the connection broken.
        let answer = eventually(async || store.acquire(&lease(next)).await).await;
        assert!(matches!(answer, Acquired::Granted { .. }), "{answer:?}");
    }

    let options =
        RedisOptions::new().credentials(|| async { Ok::<_, String>(Credentials::new("ann", "old")) });
    assert!(refusal(options.connect(&server.url()).await).contains("password"));
    let options = RedisOptions::new().credentials(|| async { Err::<Credentials, _>("the vault is sealed") });
    assert!(refusal(options.connect(&server.url()).await).contains("the vault is sealed"));
}
