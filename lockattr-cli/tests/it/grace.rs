//! The CLI on a server that is in its grace period.

use crate::servers::Server;
use crate::servers::redis::{Redis, with_grace};
use crate::support::{User, output_text};

fn run_on_new_server(arguments: &str, grace: u32) -> (Option<i32>, String) {
    let server = Server::start(Redis::default()).unwrap();
    let user = User::with_url(&format!("{}?lockattr_grace={grace}", with_grace(&server.url())));
    let output = user.lockattr(arguments).output().unwrap();
    (output.status.code(), output_text(&output))
}

#[test]
fn a_call_without_a_wait_sits_it_out_in_silence() {
    assert_eq!(run_on_new_server("run -n -k k -- true", 4), (Some(0), String::new()));
}

#[test]
fn a_waiting_call_and_the_doctor_name_it() {
    for arguments in ["run -w 3s -k k -- true", "doctor"] {
        let (code, text) = run_on_new_server(arguments, 12);
        assert!(code == Some(0) && text.contains("`lockattr_grace=0`"), "{arguments}: {text}");
    }
}

#[test]
fn only_a_lock_fails_if_it_is_too_long() {
    let (code, text) = run_on_new_server("run -k k -- true", 3000);
    assert!(code == Some(69) && text.contains("grace period"), "{text}");
    for arguments in ["list", "migrate", "show k"] {
        let (code, text) = run_on_new_server(arguments, 3000);
        assert!(code != Some(69) && !text.contains("grace period"), "{arguments}: {text}");
    }
}

#[test]
fn a_denied_marker_is_reported_once_with_the_permission_to_add() {
    let rules = ["--user", "app", "on", "nopass", "&*", "+@all", "~wide:*", "~narrow:k"];
    let server = Server::start(Redis::settled().args(&rules)).unwrap();
    let user = User::with_url(&server.url().replace("//", "//app:any@"));
    assert_eq!(user.call("run -n --prefix wide: -k k -- true", 0), "");
    let text = user.call("run -n --prefix narrow: -k k -- true", 0);
    assert!(text.lines().count() == 1 && text.contains("`~narrow:?server*`"), "{text}");
}
