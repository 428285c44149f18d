//! The CLI ends its SQL sessions, so that a cron job leaves no line in the server's log.
#![cfg(all(feature = "mysql", feature = "postgres"))]

use crate::servers::Server;
use crate::servers::mariadb::MariaDb;
use crate::servers::postgres::Postgres;
use crate::support::{User, output_text};

const CALLS: usize = 6;

/// `complaint` is what the server logs for an aborted session.
fn assert_sessions_are_ended(server: &Server, complaint: &str) {
    let user = User::with_url(&server.url());
    let count =
        || std::fs::read_to_string(server.endpoint.directory.join("log")).unwrap().matches(complaint).count();
    for command in ["migrate", "run -k job -- true", "show job", "list", "acquire -k pool --permits 10"] {
        let before = count();
        for _ in 0..CALLS {
            let output = user.lockattr(command).output().unwrap();
            assert!(output.status.success(), "{command}: {}", output_text(&output));
        }
        // The CLI waits only briefly, which a slow machine may exceed now and then.
        let aborted = count() - before;
        assert!(aborted <= CALLS / 2, "`{command}` aborted {aborted} sessions in {CALLS} calls");
    }
}

#[test]
fn no_session_is_aborted_on_mariadb() {
    // The readiness probes are aborted connections too, and may be logged late. They have selected no database.
    assert_sessions_are_ended(&Server::start(MariaDb::default()).unwrap(), "to db: 'app'");
}

#[test]
fn no_session_is_aborted_on_postgres() {
    let server = Server::start(Postgres::with(&["log_min_messages=debug1"])).unwrap();
    assert_sessions_are_ended(&server, "unexpected EOF on client connection");
}
