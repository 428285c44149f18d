//! The output that Troubleshooting shows is what the CLI prints, apart from its numbers and names.

use crate::jobs::{NIGHTLY, call, user_at_night};
use crate::support::{User, eventually, terminate};

const PAGE: &str = include_str!("../../../docs/reference/troubleshooting.md");

/// Replaces the host's name, and each run of words with digits, such as a duration, a token or a URL.
fn outline(text: &str, host: &str) -> Vec<String> {
    let outline_line = |line: &str| {
        let is_variable = |word: &str| word == host || word.contains(|char: char| char.is_ascii_digit());
        let mut words: Vec<_> =
            line.split_whitespace().map(|word| if is_variable(word) { "#" } else { word }).collect();
        words.dedup();
        words.join(" ")
    };
    let mut lines: Vec<_> = text.trim_end().lines().map(outline_line).collect();

    // `doctor` runs its checks concurrently.
    lines.chunk_by_mut(|a, b| a.starts_with('✓') && b.starts_with('✓')).for_each(<[_]>::sort);
    lines
}

fn assert_matches_page(command: &str, printed: &str) {
    let (_, rest) = PAGE.split_once(&format!("$ lockattr {command}\n")).expect(command);
    let (sample, _) = rest.split_once("```").unwrap();

    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    assert_eq!(outline(printed, &host), outline(sample, "web1"), "{printed}");
}

#[test]
fn show_of_a_held_lock() {
    let user = User::with_url("sqlite:locks.db");
    let options = "-k account:7 --label account:{id} --expires 30s";
    let holder = user.start_holder(options, "started; exec sleep 1000");
    eventually("a renewal", || user.call("show account:7", 0).contains(" ago (automatic"));

    assert_matches_page("show account:7", &user.call("show account:7", 0));
    terminate(holder);
}

#[test]
fn show_of_a_failed_job() {
    let user = user_at_night();
    call(&user, &format!("{NIGHTLY} -- false"), 1);
    assert_matches_page("show report", &call(&user, "show report", 0));
}

#[cfg(feature = "postgres")]
#[test]
fn doctor_on_a_healthy_server() {
    use crate::servers::Server;
    use crate::servers::postgres::Postgres;

    let server = Server::start(Postgres::default().migrating()).unwrap();
    assert_matches_page("doctor", &User::with_url(&server.url()).call("doctor", 0));
}
