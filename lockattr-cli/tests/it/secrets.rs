//! Passwords stay out of the process list and out of every output.

use std::fs;

use crate::servers::Server;
use crate::servers::redis::Redis;
use crate::support::{User, exit_code, is_running, output_text};

const PASSWORD: &str = "hunter2";

/// The command lines of all processes, as `ps` shows them.
fn process_list() -> String {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    processes
        .filter_map(|process| fs::read(process.path().join("cmdline")).ok())
        .fold(String::new(), |list, line| list + &String::from_utf8_lossy(&line).replace('\0', " ") + "\n")
}

#[test]
fn a_password_appears_in_no_output_or_process_list() {
    let server = Server::start(Redis::with(&["--requirepass", PASSWORD])).unwrap();
    let address = server.endpoint.address();
    let url = format!("redis://:{PASSWORD}@{address}");
    let user = User::new();

    for given in [format!("--url {url} run"), format!("run --url={url}")] {
        let mut run = user.lockattr(&given);
        run.args([
            "-v",
            "-k",
            "k",
            "--",
            "sh",
            "-c",
            "echo $$ > pid; while ! [ -e go ]; do sleep 0.01; done",
        ]);
        let running = run.stderr(std::process::Stdio::piped()).spawn().unwrap();
        assert!(is_running(user.wait_for_number("pid")));
        let list = process_list();
        assert!(list.contains("run -v -k k"), "{list}");
        // The Redis server has the password in its own arguments.
        let shown: Vec<_> =
            list.lines().filter(|line| line.contains(PASSWORD) && !line.contains("requirepass")).collect();
        assert!(shown.is_empty(), "{shown:?}");
        fs::write(user.file("go"), "").unwrap();
        let output = running.wait_with_output().unwrap();
        assert_eq!(exit_code(output.status), 0, "{}", output_text(&output));
        assert!(!output_text(&output).contains(PASSWORD), "{}", output_text(&output));
        fs::remove_file(user.file("go")).unwrap();
        fs::remove_file(user.file("pid")).unwrap();
    }

    let wrong = format!("redis://:{PASSWORD}x@{address}");
    for (url, words) in [
        (&url, "doctor"),
        (&url, "doctor --json"),
        (&url, "list"),
        (&url, "migrate"),
        (&url, &format!("show {url}")),
        (&url, &format!("show --json {url}")),
        (&url, &format!("break {url} --token 1")),
        (&url, "--help"),
        (&wrong, "doctor"),
        (&wrong, "run --json -k k -- true"),
        (&format!("mongodb+x://{PASSWORD}@{address}"), "list"),
    ] {
        for output in [
            User::with_url(url).lockattr(words).output().unwrap(),
            // The URL as a misplaced argument.
            user.lockattr(words).arg(url).output().unwrap(),
        ] {
            assert!(!output_text(&output).contains(PASSWORD), "{words}: {}", output_text(&output));
        }
    }
}

#[test]
fn a_nested_run_finds_the_password_file_but_does_not_inherit_the_password() {
    let server = Server::start(Redis::with(&["--requirepass", PASSWORD])).unwrap();
    let user =
        User::with_url(&format!("redis://{}?lockattr_password_file=my%20secret", server.endpoint.address()));
    fs::write(user.file("my secret"), format!("{PASSWORD}\r\n")).unwrap();
    let output = user.run_script("-v -k outer", "cd / && lockattr run -v -k inner -- env").output().unwrap();
    let text = output_text(&output);
    assert!(
        output.status.success() && text.contains("LOCKATTR_KEY=inner") && !text.contains(PASSWORD),
        "{text}"
    );
}

#[test]
fn a_second_question_mark_is_reported_without_any_value() {
    let server = Server::start(Redis::with(&[])).unwrap();
    for (query, warnings) in [("clientname=hunter2?lockattr_fast_sharing=true", 1), ("family=0", 0)] {
        let user = User::with_url(&format!("{}&{query}", server.url()));
        let output = user.lockattr("run -k k -- true").output().unwrap();
        let text = output_text(&output);
        assert_eq!((exit_code(output.status), text.matches("second `?`").count()), (0, warnings), "{text}");
        assert!(!text.contains(PASSWORD), "{text}");
    }
}
