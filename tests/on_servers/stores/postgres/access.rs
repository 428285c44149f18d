//! The store works with every suitable PostgreSQL server and user, and explains why it rejects the others.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use lockattr::Locker;
use lockattr::store::custom::ListRequest;
use lockattr::store::custom::Store as _;
use lockattr::store::{Credentials, PostgresOptions, PostgresStore};
use lockattr_runtime::store::StoreExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::server::Server;
use crate::servers;
use crate::servers::postgres::PgBouncer;
use crate::stores::common::{self, TTL, call_every_method, error_cause, lease};
use crate::support::run;

pub(super) async fn permanent_error(url: &str) -> String {
    common::permanent_error(PostgresStore::connect(url).await)
}

async fn retryable_error(url: &str) -> String {
    common::retryable_error(PostgresStore::connect(url).await)
}

/// Creates a user with a password, and only these privileges on the table.
pub(super) async fn create_user(server: &Server, name: &str, privileges: &str) {
    let file = server.0.endpoint.directory.join("data/pg_hba.conf");
    let lines = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("host all {name} 127.0.0.1/32 scram-sha-256\n{lines}")).unwrap();
    let grant = if privileges.is_empty() {
        String::new()
    } else {
        format!("grant {privileges} on lockattr_lock to {name};")
    };
    server
        .execute(&format!("create role {name} login password 'hunter2'; {grant} select pg_reload_conf()"))
        .await;
}

#[tokio::test]
async fn minimal_privileges_suffice_and_a_missing_one_is_named() {
    let server = Server::start(&[]);
    server.store().await;
    create_user(&server, "ann", "select, insert, update, delete").await;
    let store = PostgresStore::connect(&server.url_as("ann", "hunter2")).await.unwrap();
    call_every_method(&store).await.unwrap();
    // Without the `create` privilege, the store still uses an existing table.
    PostgresOptions::new().migrate(true).connect(&server.url_as("ann", "hunter2")).await.unwrap();
    for missing in ["select", "insert", "update", "delete"] {
        server.execute(&format!("revoke {missing} on lockattr_lock from ann")).await;
        let message = common::missing_privilege_error(
            PostgresStore::connect(&server.url_as("ann", "hunter2")).await,
            missing,
        )
        .await;
        assert!(message.contains("grant select, insert, update, delete"), "{missing}: {message}");
        server.execute(&format!("grant {missing} on lockattr_lock to ann; delete from lockattr_lock")).await;
    }
}

#[tokio::test]
async fn a_wrong_password_is_reported_and_never_shown() {
    let server = Server::start(&[]);
    create_user(&server, "ann", "").await;
    let text = permanent_error(&server.url_as("ann", "hunter22")).await;
    assert!(text.contains("password"), "{text}");
    let text = permanent_error(&server.url().replace("/postgres?", "/elsewhere?")).await;
    assert!(text.contains("database of that name"), "{text}");
    let store = PostgresOptions::new().open(server.url_as("ann", "hunter2").parse().unwrap());
    let shown = format!("{store:?} {:?}", Locker::new(store.clone()));
    assert!(!shown.contains("hunter2"), "{shown}");
}

#[tokio::test]
async fn a_tls_requirement_is_not_reported_as_a_wrong_password() {
    let server = Server::start(&[]);
    let file = server.0.endpoint.directory.join("data/pg_hba.conf");
    fs::write(&file, format!("hostnossl all eve all reject\n{}", fs::read_to_string(&file).unwrap()))
        .unwrap();
    server.execute("create role eve login; select pg_reload_conf()").await;
    let text = permanent_error(&server.url_as("eve", "hunter2")).await;
    let remedy = "`sslmode=require`";
    assert!(text.contains(remedy) && !text.contains("password"), "{text}");
}

#[tokio::test]
async fn read_only_servers_are_not_used() {
    let server = Server::start(&[]);
    server.store().await;
    server.execute("alter role postgres set default_transaction_read_only = on").await;
    let store = PostgresStore::connect(&server.url()).await.unwrap();
    let error = store.acquire_one(&lease("job")).await.unwrap_err();
    assert!(!error.is_unknown() && error_cause(&error).contains("read-only"), "{}", error_cause(&error));
    assert_eq!(store.list(ListRequest::new("", None, 10)).await.unwrap(), []);
    let started = Instant::now();
    let error = Locker::new(store).lock("job").wait(TTL).acquire().await.unwrap_err();
    assert!(
        error.to_string().contains("default_transaction_read_only") && started.elapsed() < TTL / 2,
        "{error}"
    );
}

/// The driver logs malformed lines of `.pgpass` through the `log` crate.
#[test]
fn no_line_of_a_file_with_passwords_is_logged() {
    const CHILD: &str = "LOCKATTR_LOGS";
    const NAME: &str = "stores::postgres::access::no_line_of_a_file_with_passwords_is_logged";

    struct StderrLogger;
    impl log::Log for StderrLogger {
        fn enabled(&self, _: &log::Metadata<'_>) -> bool {
            true
        }

        fn log(&self, record: &log::Record<'_>) {
            eprintln!("{}", record.args());
        }

        fn flush(&self) {}
    }

    if std::env::var_os(CHILD).is_some() {
        log::set_logger(&StderrLogger).unwrap();
        log::set_max_level(log::LevelFilter::Warn);
        let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let opened = run(PostgresStore::connect(&format!("postgres://ann@{closed}/app")));
        log::warn!("{}", common::retryable_error(opened));
        return;
    }

    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "*:*:*:hunter2\n").unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();

    let mut child = Command::new(std::env::current_exe().unwrap());
    let child = child.args(["--exact", NAME, "--nocapture"]).env(CHILD, "").env("PGPASSFILE", file.path());
    let output = child.output().unwrap();
    let message = String::from_utf8(output.stderr).unwrap();
    assert!(message.contains("cannot be reached") && !message.contains("hunter2"), "{message}");
}

#[tokio::test]
async fn a_rotated_password_is_picked_up() {
    let server = Server::start(&[]);
    server.store().await;
    create_user(&server, "ann", "select, insert, update, delete").await;
    let password = Arc::new(Mutex::new("hunter2"));
    let current = Arc::clone(&password);
    let options = PostgresOptions::new().credentials(move || {
        let password = *current.lock().unwrap();
        async move { Ok::<_, String>(Credentials::password(password)) }
    });
    let with_provider = options.connect(&server.url_as("ann", "old")).await.unwrap();
    let pool = sqlx::PgPool::connect(&server.url_as("ann", "hunter2")).await.unwrap();
    let stores = [with_provider, PostgresStore::from_pool(&pool)];
    common::a_rotated_password_is_picked_up(stores, async || {
        server.execute("alter role ann password 'hunter3'").await;
        server.execute("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'ann'").await;
        *password.lock().unwrap() = "hunter3";
        pool.set_connect_options(server.url_as("ann", "hunter3").parse().unwrap());
    })
    .await;
    let options =
        PostgresOptions::new().credentials(|| async { Err::<Credentials, _>("the vault is sealed") });
    let text = common::retryable_error(options.connect(&server.url_as("ann", "hunter3")).await);
    assert!(text.contains("the vault is sealed"), "{text}");
}

#[tokio::test]
async fn a_user_whom_the_driver_cannot_log_in_gets_a_clear_error() {
    let server = Server::start(&[]);
    let file = server.0.endpoint.directory.join("data/pg_hba.conf");
    let lines = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("host all eve 127.0.0.1/32 gss\n{lines}")).unwrap();
    server.execute("create role eve login; select pg_reload_conf()").await;
    let text = permanent_error(&server.url_as("eve", "hunter2")).await;
    assert!(text.contains("GSSAPI") && text.contains("scram-sha-256"), "{text}");
}

/// Imitates a server whose `lc_messages` is French in Latin-1, since few machines have that locale.
#[tokio::test]
async fn a_login_rejected_in_another_encoding_is_not_blamed_on_gssapi() {
    const FIELDS: &[u8] = b"SFATAL\0VFATAL\0C28P01\0Mauthentification par mot de passe \xe9chou\xe9e\0\0";
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("postgres://ann:hunter2@{}/app?sslmode=disable", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut startup = vec![0; client.read_u32().await.unwrap() as usize - 4];
            client.read_exact(&mut startup).await.unwrap();

            let length = u32::try_from(FIELDS.len() + 4).unwrap().to_be_bytes();
            client.write_all(&[&b"E"[..], &length, FIELDS].concat()).await.unwrap();
        }
    });

    let text = permanent_error(&url).await;
    assert!(text.contains("password") && text.contains("lc_messages") && !text.contains("GSSAPI"), "{text}");
}

/// Shadows `version()` to imitate the other databases. The strings are from their documentation.
#[tokio::test]
async fn cockroachdb_and_yugabytedb_are_rejected_by_name() {
    let server = Server::start(&[]);
    server
        .execute("create schema other; alter role postgres set search_path = other, public, pg_catalog")
        .await;
    for (version, name) in [
        ("CockroachDB CCL v24.1.0 (x86_64-pc-linux-gnu, built 2024/05/15 21:28:29, go1.22.2)", "CockroachDB"),
        ("PostgreSQL 11.2-YB-2.20.1.0-b0 on x86_64-pc-linux-gnu", "YugabyteDB"),
    ] {
        server
            .execute(&format!(
                "create or replace function other.version() returns text language sql as $$ select '{version}'::text $$"
            ))
            .await;
        let text = permanent_error(&server.url()).await;
        assert!(text.contains(name) && text.contains("another store"), "{text}");
    }
}

#[tokio::test]
async fn a_transaction_timeout_is_reported_as_having_no_effect() {
    let server = Server::start(&[]);
    let store = server.store().await;
    // `transaction_timeout` needs PostgreSQL 17, so a trigger raises its error.
    server
        .execute(
            "create function late() returns trigger language plpgsql as \
             $$ begin raise exception 'terminating connection due to transaction timeout' using errcode = '25P04'; end $$; \
             create trigger late before insert on lockattr_lock for each row execute function late()",
        )
        .await;
    let error = store.acquire_one(&lease("job")).await.unwrap_err();
    assert!(
        !error.is_unknown() && error_cause(&error).contains("`transaction_timeout`"),
        "{}",
        error_cause(&error)
    );
}

#[tokio::test]
async fn a_missing_server_is_reported_at_once() {
    let text = retryable_error("postgres://ann:hunter2@127.0.0.1:1/app").await;
    assert!(text.contains("refused") && text.contains("127.0.0.1:1"), "{text}");
}

#[tokio::test]
async fn contention_on_one_key_works_at_every_isolation_level() {
    let server = Server::start(&["default_transaction_isolation=serializable", "fsync=off"]);
    server.store().await;
    for isolation in ["serializable", "repeatable read", "read committed"] {
        server
            .execute(&format!("alter role postgres set default_transaction_isolation = '{isolation}'"))
            .await;
        let open = async || PostgresStore::connect(&server.url()).await.unwrap();
        common::contend_for_one_key([open().await, open().await, open().await, open().await]).await;
    }
}

#[tokio::test]
async fn locks_work_behind_pgbouncer() {
    let server = Server::start(&["fsync=off"]);
    server.store().await;
    let proxy = servers::Server::start(PgBouncer::new(server.0.endpoint.address())).unwrap();

    let lockers: Vec<_> = {
        let mut lockers = Vec::new();
        for n in 0..4 {
            // Notifications may not arrive through the proxy.
            let url = format!("{}&lockattr_notify={}", proxy.url(), n % 2 == 0);
            lockers.push(Locker::new(PostgresStore::connect(&url).await.unwrap()));
        }
        lockers
    };

    let inside = Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let mut tasks = Vec::new();
    for n in 0..16 {
        let (locker, inside) = (lockers[n % 4].clone(), Arc::clone(&inside));
        tasks.push(tokio::spawn(async move {
            for _ in 0..5 {
                let guard = locker.lock("one").wait(TTL).acquire().await.unwrap();
                assert_eq!(inside.fetch_add(1, std::sync::atomic::Ordering::SeqCst), 0);
                tokio::task::yield_now().await;
                inside.fetch_sub(1, std::sync::atomic::Ordering::SeqCst);
                guard.release().await.unwrap();
            }
        }));
    }
    for task in tasks {
        task.await.unwrap();
    }

    assert_eq!(server.count_listeners().await, 0, "a listener's connection would serve other clients too");
    server.execute("delete from lockattr_lock").await;
    call_every_method(&PostgresStore::connect(&proxy.url()).await.unwrap())
        .await
        .unwrap_or_else(|error| panic!("{}", error_cause(&error)));
}
