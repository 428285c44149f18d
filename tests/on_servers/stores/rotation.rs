//! A secrets manager replaces the store's user while a lock is held.

use std::fs;
use std::os::unix::fs::symlink;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use lockattr::store::custom::Store;
use lockattr::store::{Credentials, PostgresOptions, PostgresStore};
use lockattr::{Guard, Locker};
use lockattr_runtime::store::StoreExt as _;
use mongodb::bson::doc;
use tempfile::TempDir;
use tokio::time::sleep;

use super::common::{error_cause, eventually, lease, retryable_error};
use crate::servers::{self, mongodb::MongoDb};

const ROTATIONS: u32 = 10;
const EXPIRES: Duration = Duration::from_secs(15);

/// A volume as Kubernetes mounts it: the file is behind a link that is swapped.
struct Secret(TempDir);

impl Secret {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn parameter(&self) -> String {
        format!("lockattr_password_file={}/login", self.0.path().display())
    }

    fn set(&self, user: u32) {
        let path = |name: &str| self.0.path().join(name);
        let text = match user % 3 {
            0 => format!("u{user}\nhunter{user}"),
            1 => format!("u{user}\nhunter{user}\n"),
            _ => format!("\u{feff}u{user}\r\nhunter{user}\r\n"),
        };
        fs::write(path(&user.to_string()), text).unwrap();
        symlink(user.to_string(), path("next")).unwrap();
        fs::rename(path("next"), path("login")).unwrap();
    }

    fn empty(&self) {
        fs::write(self.0.path().join("login"), "").unwrap();
    }
}

/// What happens to the previous user.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Removal {
    /// It loses its permissions, but keeps its sessions.
    Revoke,
    Disconnect,
}

async fn wait_for_renewal(guard: &Guard) {
    loop {
        let before = guard.remaining();
        sleep(Duration::from_millis(20)).await;
        guard.check().unwrap();
        if guard.remaining() > before {
            return;
        }
    }
}

/// `url` ends with `?` or `&`. User `n` is called `un`, and has the password `huntern`.
async fn assert_lock_survives(url: &str, create: impl AsyncFn(u32), remove: impl AsyncFn(u32, Removal)) {
    let secret = Secret::new();
    let url = format!("{url}{}", secret.parameter());
    assert!(retryable_error(Locker::connect(&url).await).contains("lockattr_password_file"));

    create(0).await;
    fs::write(secret.0.path().join("login"), "u0\nhunter0 \n").unwrap();
    let error = Locker::connect(&url).await.unwrap_err().to_string();
    let hints = ["`lockattr_password_file`", "two lines", "ends in a space"];
    assert!(hints.iter().all(|hint| error.contains(hint)) && !error.contains("hunter"), "{error}");

    secret.set(0);
    let locker = Locker::connect(&url).await.unwrap();
    let guard = locker.lock("held").expires(EXPIRES).acquire().await.unwrap();

    for user in 1..=ROTATIONS {
        // Users that each last only for one login could all be gone before a renewal gets to use them.
        if guard.remaining() < EXPIRES * 3 / 5 {
            wait_for_renewal(&guard).await;
        }

        create(user).await;
        let removal = if user % 2 == 0 { Removal::Disconnect } else { Removal::Revoke };
        // The file lags behind the server in some rounds.
        if user % 5 == 0 {
            secret.empty();
            remove(user - 1, removal).await;
            let error = locker.inspect("held").await.unwrap_err();
            assert!(!format!("{error} {error:?}").contains("hunter"), "{error:?}");
            secret.set(user);
        } else {
            secret.set(user);
            remove(user - 1, removal).await;
        }

        let rotated = Instant::now();
        while let Err(error) = locker.lock(format!("new {user}")).run(async |_| ()).await {
            assert!(rotated.elapsed() < EXPIRES, "rotation {user}: {error}");
            sleep(Duration::from_millis(100)).await;
        }
    }

    wait_for_renewal(&guard).await;
    guard.release().await.unwrap();
    locker.lock("held").run(async |_| ()).await.unwrap();
}

async fn create_role(server: &super::postgres::server::Server, user: u32) {
    let grant = format!("grant all on lockattr_lock to u{user}");
    server.execute(&format!("create role u{user} login password 'hunter{user}'; {grant}")).await;
}

#[tokio::test]
async fn postgres() {
    let server = super::postgres::server::Server::start(&["fsync=off"]);
    server.store().await;
    let file = server.0.endpoint.directory.join("data/pg_hba.conf");
    // Unoptimized SCRAM is so slow on a busy machine that overlapping logins all time out.
    fs::write(file, "host all postgres 127.0.0.1/32 trust\nhost all all 127.0.0.1/32 password").unwrap();
    server.execute("select pg_reload_conf()").await;
    let remove = async |user, removal| {
        let kill =
            format!("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'u{user}';");
        let kill = if removal == Removal::Disconnect { kill } else { String::new() };
        server.execute(&format!("revoke all on lockattr_lock from u{user}; {kill} drop role u{user}")).await;
    };
    let url = format!("postgres://{}/postgres?", server.0.endpoint.address());
    assert_lock_survives(&url, async |user| create_role(&server, user).await, remove).await;
}

#[tokio::test]
async fn mysql() {
    let server = super::mysql::server::Server::start(&["innodb-flush-log-at-trx-commit=0"]);
    server.store().await;
    let create = async |user| {
        let grant = format!("grant all on app.lockattr_lock to u{user}");
        server.execute(&format!("create user u{user} identified by 'hunter{user}'; {grant}")).await;
    };
    let remove = async |user, removal| {
        server.execute(&format!("revoke all privileges, grant option from u{user}; drop user u{user}")).await;
        if removal == Removal::Disconnect {
            server.disconnect(&format!("u{user}")).await;
        }
    };
    assert_lock_survives(&format!("{}&", server.url_as("old", "old")), create, remove).await;
}

#[tokio::test]
async fn mongodb() {
    let server = servers::Server::start(MongoDb::with_users()).unwrap();
    let app = super::mongodb::server::database(&server.url()).await;
    let create = async |user| {
        let command =
            doc! {"createUser": format!("u{user}"), "pwd": format!("hunter{user}"), "roles": ["readWrite"]};
        app.run_command(command).await.unwrap();
    };
    let remove = async |user, removal| {
        let command = match removal {
            Removal::Revoke => doc! {"revokeRolesFromUser": format!("u{user}"), "roles": ["readWrite"]},
            Removal::Disconnect => doc! {"dropUser": format!("u{user}")},
        };
        app.run_command(command).await.unwrap();
    };
    let url = format!(
        "mongodb://{}/lockattr?directConnection=true&authSource=lockattr&",
        server.endpoint.address()
    );
    assert_lock_survives(&url, create, remove).await;
}

#[tokio::test]
async fn redis() {
    let server = super::redis::server::Server::start(&[]);
    let create = async |user| {
        server.execute(&[
            "ACL",
            "SETUSER",
            &format!("u{user}"),
            "on",
            &format!(">hunter{user}"),
            "~*",
            "&*",
            "+@all",
        ]);
    };
    let remove = async |user, removal| {
        match removal {
            Removal::Revoke => server.execute(&["ACL", "SETUSER", &format!("u{user}"), "off", "-@all"]),
            Removal::Disconnect => server.execute(&["ACL", "DELUSER", &format!("u{user}")]),
        };
    };
    assert_lock_survives(&format!("{}&", server.url()), create, remove).await;
}

#[tokio::test]
async fn a_store_follows_its_pool_to_another_role() {
    let server = super::postgres::server::Server::start(&["fsync=off"]);
    server.store().await;
    create_role(&server, 0).await;
    let pool = sqlx::PgPool::connect(&server.url_as("u0", "hunter0")).await.unwrap();
    let locker = Locker::new(PostgresStore::from_pool(&pool));
    let guard = locker.lock("held").acquire().await.unwrap();
    create_role(&server, 1).await;
    pool.set_connect_options(server.url_as("u1", "hunter1").parse().unwrap());
    server.execute("revoke all on lockattr_lock from u0; drop role u0").await;
    locker.lock("new").run(async |_| ()).await.unwrap();
    guard.release().await.unwrap();
}

#[tokio::test]
async fn a_role_that_lacks_a_grant_causes_no_logins() {
    let server = super::postgres::server::Server::start(&["fsync=off"]);
    server.store().await;
    create_role(&server, 0).await;
    let calls = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&calls);
    let options = PostgresOptions::new().credentials(move || {
        counted.fetch_add(1, Relaxed);
        async { Ok::<_, String>(Credentials::new("u0", "hunter0")) }
    });
    let store = options.connect(&server.url()).await.unwrap();
    eventually(async || store.acquire_one(&lease("before")).await).await;
    server.execute("revoke all on lockattr_lock from u0").await;
    calls.store(0, Relaxed);
    let started = Instant::now();
    for _ in 0..50 {
        let text = error_cause(&store.acquire_one(&lease("denied")).await.unwrap_err());
        assert!(text.contains("grant"), "{text}");
    }
    assert!(u64::from(calls.load(Relaxed)) <= started.elapsed().as_secs() + 1, "{calls:?}");
}

#[tokio::test]
async fn a_denial_keeps_no_connection_from_a_renewal_while_the_callback_hangs() {
    let server = super::postgres::server::Server::start(&["fsync=off"]);
    server.store().await;
    create_role(&server, 0).await;
    server
        .execute("revoke delete on lockattr_lock from u0; revoke select on pg_stat_replication from public")
        .await;
    let calls = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&calls);
    let options = PostgresOptions::new().credentials(move || {
        let is_first = counted.fetch_add(1, Relaxed) == 0;
        async move {
            if !is_first {
                std::future::pending::<()>().await;
            }
            Ok::<_, String>(Credentials::new("u0", "hunter0"))
        }
    });
    let store = options.connect(&server.url()).await.unwrap();
    let (held, unused) = (lease("held"), lease("unused"));
    store.acquire_one(&held).await.unwrap();
    store.acquire_one(&unused).await.unwrap();
    store.release_one(&unused, None).await.unwrap();
    store.audit().await.unwrap();
    assert_eq!(calls.load(Relaxed), 1, "a denied probe has called the callback");

    let renew = async {
        while calls.load(Relaxed) == 1 {
            sleep(Duration::from_millis(10)).await;
        }
        // By now, the pool would have taken a request that awaits its response for a sign of dead connections.
        sleep(Duration::from_millis(1200)).await;
        store.renew(&held).await.unwrap();
    };
    tokio::select! {
        () = renew => assert_eq!(calls.load(Relaxed), 2, "the renewal had to log in"),
        () = async { store.collect(Duration::ZERO, 10).await.unwrap_err(); std::future::pending().await } => {}
    }
}

#[tokio::test]
async fn other_stores_reject_the_parameter_by_name() {
    for url in [
        "etcd://127.0.0.1:1", "zookeeper://127.0.0.1:1", "kubernetes://a", "s3://bucket", "sqlite:/none/a.db",
    ] {
        let text =
            Locker::connect(&format!("{url}?lockattr_password_file=/a")).await.unwrap_err().to_string();
        assert!(text.contains("lockattr_password_file"), "{url}: {text}");
    }
}
