//! The code of the guide to other drivers.

use std::time::Duration;

use lockattr::sqlx::postgres::{PgConnectOptions, PgSslMode};
use lockattr::{LockError, Locker, store::PostgresOptions};

pub async fn connect(host: &str, port: u16, password: &str, ca: &[u8]) -> Result<Locker, LockError> {
    let options = PgConnectOptions::new()
        .host(host)
        .port(port)
        .database("app")
        .username("app")
        .password(password)
        .ssl_mode(PgSslMode::VerifyFull)
        .ssl_root_cert_from_pem(ca.to_vec());
    let store = PostgresOptions::new().open(options);
    let open = || async { store.migrate().await.map(|()| store.clone()) };
    Locker::connect_with(open, Duration::from_secs(30)).await
}
