//! `lockattr doctor` runs the self-test on every store, and ticks no guarantee unless it passes.

use serde_json::Value;

use crate::servers::{self, Server};
use crate::support::{User, exit_code, output_text};

fn assert_passes(user: &User, has_server: bool) {
    let output = user.lockattr("doctor --json").output().unwrap();
    let report: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", output_text(&output)));
    let checks = report["checks"].as_array().unwrap();
    assert_eq!(checks.len(), 7, "{report}");
    for check in checks {
        // Only this check may be inconclusive, when its calls overload the server of a slow machine.
        let has_timed_out = has_server
            && check["name"] == "contention"
            && check["outcome"] == "not_run"
            && check["reason"].as_str().unwrap().contains("no response within");
        assert!(check["outcome"] == "passed" || has_timed_out, "{report}");
    }
    assert_eq!(exit_code(output.status), 0, "{report}");
    assert_eq!(output_text(&user.lockattr("list --json").output().unwrap()), "[]\n");
    crate::tickets::assert_ticket_works_across_processes(user);
}

#[test]
fn passes_on_sqlite() {
    assert_passes(&User::new(), false);
}

#[test]
fn its_keys_are_listed_as_recent_only_on_request() {
    let user = User::new();
    assert!(user.lockattr("doctor").output().unwrap().status.success());
    let list = |prefix: &str| {
        output_text(&user.lockattr(&format!("list {prefix} --recent 1h --json")).output().unwrap())
    };
    assert_eq!(list(""), "[]\n");
    let text = list("lockattr");
    assert!(text.contains("lockattr doctor") && text.contains("lockattr-self-test:"), "{text}");
}

macro_rules! passes_on {
    ($($name:ident, $feature:literal: $program:expr;)*) => {$(
        #[cfg(feature = $feature)]
        #[test]
        fn $name() {
            let server = Server::start($program).unwrap();
            assert_passes(&User::with_url(&server.url()), true);
        }
    )*};
}

passes_on! {
    redis, "redis": servers::redis::Redis::durable();
    postgres, "postgres": servers::postgres::Postgres::default().migrating();
    mysql, "mysql": servers::mariadb::MariaDb::default().migrating();
    mongodb, "mongodb": servers::mongodb::MongoDb::default();
    etcd, "etcd": servers::etcd::Etcd::standalone().unwrap();
    kubernetes, "kubernetes": servers::kubernetes::Kubernetes::default();
    zookeeper, "zookeeper": servers::zookeeper::ZooKeeper::standalone();
    dynamodb, "dynamodb": servers::dynamodb::Dynoxide;
}

#[cfg(feature = "mongodb")]
#[test]
fn the_location_names_the_default_database_and_a_list_of_hosts() {
    let server = Server::start(servers::mongodb::MongoDb::default()).unwrap();
    let host = server.endpoint.address();
    for (url, database) in
        [(format!("mongodb://{host}"), "lockattr"), (format!("mongodb://{host},{host}/app"), "app")]
    {
        let output = User::with_url(&url).lockattr("doctor --json").output().unwrap();
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(report["location"].as_str().unwrap().contains(&format!("{host}/{database}")), "{report}");
    }
}

#[cfg(feature = "postgres")]
fn doctor_after_sql(statements: &str, role: &str) -> (i32, String) {
    let server = Server::start(servers::postgres::Postgres::default()).unwrap();
    assert!(User::with_url(&server.url()).lockattr("migrate").output().unwrap().status.success());
    servers::postgres::execute(&server.url(), statements).unwrap();
    let user = User::with_url(&server.url().replace("postgres@", &format!("{role}@")));
    let output = user.lockattr("doctor").output().unwrap();
    let page = output_text(&output).split_whitespace().collect::<Vec<_>>().join(" ");
    (exit_code(output.status), page)
}

#[cfg(feature = "postgres")]
#[test]
fn without_write_access_the_self_test_is_reported_as_not_run() {
    let (code, page) =
        doctor_after_sql("create user reader; grant select on lockattr_lock to reader", "reader");
    assert_eq!(code, 69, "{page}");
    assert!(page.contains("self-test did not run") && !page.contains('✓'), "{page}");
}

#[cfg(feature = "postgres")]
#[test]
fn a_failed_check_is_named_and_no_guarantee_is_ticked() {
    let forgets_leases = "create function forget() returns trigger language plpgsql as
            'begin new.expires_at = null; new.owner = null; return new; end';
        create trigger forget before insert or update on lockattr_lock for each row execute function forget()";
    let (code, page) = doctor_after_sql(forgets_leases, "postgres");
    assert_eq!(code, 1, "{page}");
    for line in ["✗ exclusion failed", "✗ P1", "✗ P2"] {
        assert!(page.contains(line), "{page}");
    }
}
