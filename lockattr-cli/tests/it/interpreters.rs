//! A script whose interpreter cannot start uses no window, and one that can start is never refused.

use std::fs;
use std::process::Command;

use crate::support::{User, exit_code, output_text};

/// A shell writes the file, since one that this process has open may be busy in a concurrently forked child.
fn write_script(user: &User, name: &str, text: &str) {
    let mut shell = user.command("sh");
    assert!(
        shell.args(["-c", r#"printf %s "$1" >"$0"; chmod +x "$0""#, name, text]).status().unwrap().success()
    );
}

fn daily(user: &User, command: &str) -> Command {
    user.lockattr(&format!("run -k job --once-per 366d --skip-done -n -- {command}"))
}

fn run(mut command: Command) -> (i32, String) {
    let output = command.output().unwrap();
    (exit_code(output.status), output_text(&output))
}

#[test]
fn a_script_that_cannot_start_names_the_cause_and_keeps_its_window() {
    let user = User::new();
    write_script(&user, "wrapper", "#!/missing/sh\n");
    fs::write(user.file("text"), "").unwrap();

    for (line, code, cause) in [
        ("#!/missing/sh", 127, "./job: bad interpreter: /missing/sh: No such file"),
        ("#! /missing/sh -e", 127, "/missing/sh: No such file"),
        ("#!/bin/sh\r", 127, "CRLF"),
        ("#!/usr/bin/env sh\r", 127, "CRLF"),
        ("#!/usr/bin/env missing-sh", 127, "missing-sh: No such file"),
        ("#!/usr/bin/env -S A=b missing-sh -e", 127, "missing-sh: No such file"),
        #[cfg(target_os = "linux")]
        ("#!/usr/bin/env sh -e", 127, "sh -e: No such file"),
        ("#!./wrapper", 127, "/missing/sh: No such file"),
        ("#!./text", 126, "./text: Permission denied"),
    ] {
        write_script(&user, "job", &format!("{line}\necho ran\n"));
        for command in ["./job", "env A=b ./job"] {
            let (actual, text) = run(daily(&user, command));
            assert!(actual == code && text.contains(cause), "{line:?}, {command}: {actual} {text}");
        }
    }

    write_script(&user, "job", "#!/bin/sh\r\n");
    assert!(run(user.lockattr("run -k other -- ./job")).1.contains("CRLF"));

    write_script(&user, "job", "#!/bin/sh\necho ran\n");
    assert_eq!(run(daily(&user, "./job")), (0, "ran\n".to_owned()));
}

#[test]
fn a_script_that_can_start_runs() {
    let long = format!("#!/bin/echo {}\n", "long".repeat(100));
    for script in [
        "#!/bin/echo -w\r\n",
        "#!/bin/sh\n# CRLF\r\n",
        "#!/usr/bin/env\tsh \n",
        "#!/usr/bin/env -S sh -e\n",
        "#!/usr/bin/env -S -i 'sh'\n",
        "#!/usr/bin/env -S PATH=. wrapper\n",
        "#!wrapper\n",
        "#!./env missing\n",
        #[cfg(target_os = "linux")]
        "#!/usr/bin/env ./my wrapper\n",
        "#!/bin/sh",
        "#!\n",
        "true\n",
        &long,
    ] {
        let user = User::new();
        for name in ["wrapper", "my wrapper", "env"] {
            write_script(&user, name, "#!/bin/sh\n");
        }
        write_script(&user, "job", script);

        let (code, text) = run(daily(&user, "./job"));
        assert_eq!(code, 0, "{script:?}: {text}");
    }
}

#[test]
fn a_script_that_exits_with_127_has_used_its_window() {
    let user = User::new();
    write_script(&user, "job", "#!/bin/sh\nexit 127\n");
    assert_eq!([run(daily(&user, "./job")).0, run(daily(&user, "./job")).0], [127, 0]);
}

#[cfg(target_os = "linux")]
#[test]
fn a_script_without_a_shebang_runs_although_the_c_library_refuses_it() {
    let user = User::new();
    // Like musl's, this `execvp` does not fall back to a shell.
    let source =
        "#include <unistd.h>\nint execvp(const char *file, char *const *argv) { return execv(file, argv); }";
    fs::write(user.file("musl.c"), source).unwrap();
    assert!(
        user.command("cc").args(["-shared", "-fPIC", "musl.c", "-o", "musl.so"]).status().unwrap().success()
    );
    write_script(&user, "job", "echo \"$0 $# $1\"; exit 3\n");
    let mut command = daily(&user, "./job");
    command.arg("$(a) b").env("LD_PRELOAD", user.file("musl.so"));
    assert_eq!(run(command), (3, "./job 1 $(a) b\n".to_owned()));
}
