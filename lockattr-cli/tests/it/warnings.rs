//! What the CLI prints about a store's setup, and when it stays quiet.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;

use crate::support::User;
#[cfg(feature = "postgres")]
use crate::support::output_text;

#[cfg(feature = "postgres")]
fn stderr(command: &mut std::process::Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", output_text(&output));
    String::from_utf8(output.stderr).unwrap()
}

#[cfg(feature = "postgres")]
#[test]
fn a_second_table_for_another_postgres_role_is_created_only_by_name() {
    use crate::servers::Server;
    use crate::servers::postgres::{Postgres, execute};

    let server = Server::start(Postgres::default()).unwrap();
    let roles = "create user app; create user cron; create schema authorization app; create schema authorization cron";
    execute(&server.url(), roles).unwrap();
    let call = |role: &str, parameter: &str, line: &str, expected: i32| {
        let url = format!("{}&{parameter}", server.url().replace("postgres@", &format!("{role}@")));
        User::with_url(&url).call(line, expected)
    };
    let run = "run -k k -- true";
    assert_eq!(call("app", "lockattr_migrate=true", run, 0), "");
    for line in [run, "migrate"] {
        let text = call("cron", "lockattr_migrate=true", line, 69);
        assert!(text.contains("`lockattr_table=app.lockattr_lock`"), "{text}");
    }
    let denied = call("cron", "lockattr_table=app.lockattr_lock", "list", 69);
    assert!(denied.contains("grant usage on schema"), "{denied}");

    assert_eq!(call("cron", "lockattr_migrate=true&lockattr_table=cron.lockattr_lock", run, 0), "");
    assert_eq!(
        call("cron", "lockattr_migrate=true", run, 0),
        "",
        "a tenant is told of a table that it cannot use"
    );
    execute(&server.url(), "grant pg_read_all_data to app, cron").unwrap();
    for (role, other) in [("cron", "app"), ("app", "cron")] {
        let warning = call(role, "lockattr_migrate=true", run, 0);
        assert!(warning.contains(&format!("uses the table `{role}.lockattr_lock`")), "{warning}");
        assert!(warning.contains(&format!("schema `{other}`")), "{warning}");
    }
    assert_eq!(call("cron", "lockattr_table=cron.lockattr_lock", run, 0), "");

    // `lockattr_table=` cannot name this schema, and `public` is the likeliest to be meant.
    execute(&server.url(), r#"create user "my-app"; create schema authorization "my-app""#).unwrap();
    assert_eq!(call("postgres", "lockattr_migrate=true&lockattr_table=public.lockattr_lock", run, 0), "");
    let separate = "options=-csearch_path%3D%22my-app%22";
    let text = call("my-app", "lockattr_migrate=true", run, 69);
    assert!(text.contains("`lockattr_table=public.lockattr_lock`") && text.contains(separate), "{text}");
    call("my-app", &format!("lockattr_migrate=true&{separate}"), run, 0);
}

#[test]
fn a_line_on_stderr_is_written_with_one_call() {
    for options in ["-k k -v", "-k k --json"] {
        // Each write is a datagram of its own. A full queue must not block the run.
        let (reader, writer) = UnixDatagram::pair().unwrap();
        writer.set_nonblocking(true).unwrap();
        reader.set_nonblocking(true).unwrap();
        let user = User::new();
        assert!(user.run_script(options, "true").stderr(OwnedFd::from(writer)).status().unwrap().success());
        let mut buffer = [0; 4096];
        let length = reader.recv(&mut buffer).unwrap();
        let first_write = String::from_utf8_lossy(&buffer[..length]);
        assert!(first_write.ends_with('\n'), "{options}: {first_write}");
    }
}

#[cfg(feature = "postgres")]
#[test]
fn a_finding_that_leaves_no_guarantee_is_printed_once_by_every_call() {
    use crate::servers::Server;
    use crate::servers::postgres::{Postgres, execute};

    let server = Server::start(Postgres::with(&["fsync=off"])).unwrap();
    let setup =
        "alter default privileges grant all on tables to public; create publication every for all tables";
    execute(&server.url(), setup).unwrap();
    let user = User::with_url(&server.url());
    for (command, expected) in [
        ("migrate", [true; 3]),
        ("run -v -k k -- true", [true, false, false]),
        ("run -v --json -k k -- true", [true, false, false]),
        ("run -k k -- true", [true, false, false]),
        ("list", [true, false, false]),
    ] {
        let text = stderr(&mut user.lockattr(command));
        assert_eq!(
            ["`fsync`", "revoke", "publication"]
                .map(|word| text.lines().filter(|line| line.contains(word)).count()),
            expected.map(usize::from),
            "{command}: {text}"
        );
    }

    execute(&server.url(), "drop publication every; alter table lockattr_lock set unlogged").unwrap();
    let text = stderr(&mut user.lockattr("run -k k -- true"));
    assert!(text.to_lowercase().contains("unlogged"), "{text}");
}

#[cfg(all(feature = "mysql", feature = "postgres", feature = "redis"))]
#[test]
fn a_run_on_a_stock_server_prints_nothing() {
    use crate::servers::Server;
    use crate::servers::mariadb::MariaDb;
    use crate::servers::postgres::Postgres;
    use crate::servers::redis::{Redis, with_grace};

    // With a wait, a progress line would name the grace period of the new Redis.
    let assert_quiet = |user: User| assert_eq!(user.call("run -n -k k -- true", 0), "");
    assert_quiet(User::new());
    for server in [
        Server::start(Redis::default()),
        Server::start(Postgres::default().migrating()),
        Server::start(MariaDb::default().migrating()),
    ] {
        let server = server.unwrap();
        assert_quiet(User::with_url(&with_grace(&server.url())));
    }
}

#[cfg(all(feature = "mysql", feature = "postgres"))]
#[test]
fn unknown_url_parameters_are_named_only_where_somebody_is_looking() {
    use crate::servers::Server;
    use crate::servers::mariadb::MariaDb;
    use crate::servers::postgres::Postgres;

    for server in [Server::start(Postgres::default()), Server::start(MariaDb::default())] {
        let server = server.unwrap();
        let refusal = User::with_url(&format!("{}&prefix=staging", server.url())).call("migrate", 64);
        assert!(refusal.contains("`prefix=`") && refusal.contains("--prefix"), "{refusal}");

        let user = User::with_url(&format!("{}&lockatr_table=hunter2", server.url()));
        for command in ["migrate", "doctor --json", "run -v -k k -- true"] {
            let text = output_text(&user.lockattr(command).output().unwrap());
            let words = ["`lockatr_table=`", "`lockattr_table=`"];
            assert!(
                words.iter().all(|word| text.contains(word)) && !text.contains("hunter2"),
                "{command}: {text}"
            );
        }
        assert_eq!(stderr(&mut user.lockattr("run -k k -- true")), "");
    }
}

#[cfg(all(feature = "mysql", feature = "redis"))]
#[test]
fn a_default_or_an_accepted_risk_is_left_to_the_doctor() {
    use crate::servers::Server;
    use crate::servers::mariadb::MariaDb;
    use crate::servers::redis::Redis;
    use crate::support::output_text;

    for (server, words) in [
        (Server::start(Redis::default()), "can lose locks"),
        (Server::start(Redis::evicting()), "may evict"),
        (Server::start(Redis::with(&["--rename-command", "INFO", "HIDDEN"])), "`INFO`"),
        (Server::start(MariaDb::with(&["log-bin", "server-id=1"]).migrating()), "`sync_binlog`"),
    ] {
        let server = server.unwrap();
        let user = User::with_url(&server.url());
        assert_eq!(user.call("run -n -k k -- true", 0), "");
        let report = output_text(&user.lockattr("doctor --json").output().unwrap());
        assert!(report.contains(words), "{report}");
    }
}
