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
fn a_password_reaches_the_command_only_if_the_caller_had_exported_it() {
    // Another test searches the process list for the usual password.
    const PASSWORD: &str = "swordfish";

    let server = Server::start(Redis::with(&["--requirepass", PASSWORD])).unwrap();
    let address = server.endpoint.address();
    let nested = "lockattr run -k inner -- true";

    for url in [format!("redis://:{PASSWORD}@{address}"), format!("redis://{address}?password={PASSWORD}")] {
        // The nested run must not fall back to this user's exported store.
        let user = User::new();
        let run = format!("run --url '{url}' -k outer --");
        let environment = user.call(&format!("{run} env"), 0);
        assert!(environment.contains("LOCKATTR_URL=\n"));
        assert!(!environment.contains(PASSWORD) && !environment.contains("LOCKATTR_URL_IS_PRIVATE"));
        let text = user.call(&format!("{run} {nested}"), 64);
        assert!(text.contains("enclosing run") && text.contains("lockattr_password_file"), "{text}");

        user.call(&format!("{run} lockattr run --url '{url}' -k inner -- true"), 0);

        let exporter = User::with_url(&url);
        exporter.call(&format!("run -k outer -- {nested}"), 0);
        exporter.call(&format!("{run} {nested}"), 0);
    }
}

#[test]
fn a_second_question_mark_is_refused_without_any_value() {
    let server = Server::start(Redis::with(&[])).unwrap();
    let user = User::with_url(&format!("{}&clientname={PASSWORD}?db=1", server.url()));
    let text = user.call("run -k k -- true", 64);
    assert!(text.contains("second `?`") && !text.contains(PASSWORD), "{text}");
}
