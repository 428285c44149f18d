//! The command's environment, the exit codes of a run, and its JSON output.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;

use serde_json::Value;

use crate::servers::redis::Redis;
use crate::servers::{Server, free_port};
use crate::support::{User, eventually, exit_code, output_text, terminate};

#[track_caller]
fn assert_code(mut command: Command, expected: i32, word: &str) {
    let output = command.output().unwrap();
    let printed = output_text(&output);
    assert_eq!(exit_code(output.status), expected, "{command:?}: {printed}");
    assert!(printed.contains(word), "{command:?}: {printed}");
}

#[test]
fn run_exits_with_the_commands_code() {
    let user = User::new();
    assert_code(user.lockattr("run -k k -- true"), 0, "");
    assert_code(user.lockattr("run -k k -- false"), 1, "");
    assert_code(user.run_script("-k k", "exit 7"), 7, "");
    assert_code(user.run_script("-k k", "kill -TERM $$"), 143, "");
    assert_code(user.run_script("-k k", "kill -KILL $$"), 137, "");
    assert_code(user.lockattr("run -k k -- no-such-command"), 127, "no-such-command: No such file");
    // The command never ran, so no minimum hold applies.
    assert_code(user.lockattr("run -k never --min-hold 1h -- ./reprot.sh"), 127, "reprot.sh: No such file");
    assert_eq!(user.state("never"), "free");
    fs::write(user.file("text"), "not a program").unwrap();
    assert_code(user.lockattr("run -k k -- ./text"), 126, "text: Permission denied");
    assert_eq!(user.state("k"), "free");
}

#[test]
fn keys_too_long_for_the_environment_are_rejected_before_acquiring() {
    let user = User::new();
    let mut run = user.lockattr("run --min-hold 1m");
    for name in ["a", "b", "c"] {
        run.args(["-k", &name.repeat(50_000)]);
    }
    run.args(["--", "true"]);
    assert_code(run, 64, "more than 128 KiB");
    let list = user.lockattr("list --json").output().unwrap();
    assert_eq!(output_text(&list).trim(), "[]");
}

#[test]
fn a_full_stderr_pipe_does_not_block_the_release() {
    let user = User::new();
    let (_reader, mut writer) = std::io::pipe().unwrap();
    // Fill the pipe's buffer.
    writer.write_all(&vec![b'x'; 65_536]).unwrap();
    let mut run = user.run_script("-v -k k --kill-after 0.2", "tail -f /dev/null & exit 0");
    let mut running = run.stderr(writer).spawn().unwrap();
    drop(run);
    assert_eq!(exit_code(running.wait().unwrap()), 75);
    assert_eq!(user.state("k"), "free");
}

#[test]
fn usage_errors_exit_with_64() {
    let user = User::new();
    for words in [
        "",
        "nonsense",
        "run",
        "run -k k",
        "run -- true",
        "run -k k -w soon -- true",
        "run -k k -n -w 3 -- true",
        "run -k k --expires 1ms -- true",
        "run -k k --permits 0 -- true",
        "run -k k --on-lost dance -- true",
        "run -k k --bogus -- true",
        "run -k k --bogus true",
        "run -k a -k b --once-per 1d -- true",
        "run -k a --window-offset 12h -- true",
        "run -k a --once-per 1h --window-offset 1h -- true",
        "break k --token one",
        "--url memory: list",
        "--url nowhere: list",
        "--url= list",
        "completions cmd.exe",
        "man nonsense",
    ] {
        assert_code(user.lockattr(words), 64, "");
    }

    let mut empty = user.lockattr("run -k");
    empty.args(["", "--", "true"]);
    assert_code(empty, 64, "the key is empty");

    let mut no_text = user.lockattr("run -k");
    no_text.arg(OsStr::from_bytes(b"\xff")).args(["--", "true"]);
    assert_code(no_text, 64, "UTF-8");
}

#[test]
fn a_mistyped_option_is_never_run_as_the_command() {
    let user = User::new();
    for (words, advice) in [
        ("run --key k --wiat 5 -- touch ran", "a similar argument exists: '--wait'"),
        ("run --ky k -- touch ran", "unexpected argument '--ky'"),
        ("run --key k -z -- touch ran", "unexpected argument '-z'"),
        // Without the `--` requirement, `touch` would be run as the command.
        ("run --key k --wait 5 touch ran -- true", "unexpected argument 'touch'"),
        ("run --key k touch ran", "[-- <COMMAND>...]"),
    ] {
        assert_code(user.lockattr(words), 64, advice);
        assert!(!user.file("ran").exists(), "{words}");
    }
}

#[test]
fn option_names_of_other_tools_work_or_get_a_suggestion() {
    let user = User::new();
    assert_code(user.lockattr("run -k k --timeout 1 -- echo ran"), 0, "ran");
    assert_code(user.lockattr("release report"), 64, "`lockattr break`");
}

#[test]
fn error_advice_is_specific_to_the_cli() {
    let user = User::new();
    for words in ["--url foo list", "--url foo:bar doctor", "--url foo migrate", "--url foo run -k k -- true"]
    {
        assert_code(user.lockattr(words), 64, "`redis://HOST:6379`");
    }
    // Help is not redacted, even when it is printed for a usage error.
    let mut bare = user.lockattr("");
    bare.env_remove("LOCKATTR_URL");
    assert_code(bare, 64, "LOCKATTR_URL=redis://locks.example.org");
}

#[test]
#[ignore = "needs a build without the feature mysql; run by ci/full.sh --all"]
fn a_missing_store_names_its_feature() {
    let user = User::with_url(&format!("mysql://127.0.0.1:{}/x", free_port().unwrap()));
    for words in ["list", "migrate", "migrate --print"] {
        assert_code(user.lockattr(words), 64, "install with `--features mysql`");
    }
}

#[test]
fn an_unreachable_store_exits_with_69_instead_of_busy() {
    let user = User::with_url(&format!("redis://127.0.0.1:{}", free_port().unwrap()));
    for words in ["run -k k -w 0.2 -E 3 -- true", "list", "show k", "break k --token 1", "doctor", "watch"] {
        assert_code(user.lockattr(words), 69, "refused");
    }
}

#[test]
fn the_busy_exit_code_is_configurable() {
    let user = User::new();
    let holder = user.start_holder("-k k --label night", "started; exec sleep 1000");
    assert_code(user.lockattr("run -n -k k -- true"), 1, "k is held by process");
    assert_code(user.lockattr("run -w 0.2 -k k -- true"), 1, "(night)");
    assert_code(user.lockattr("run -n -E 99 -k k -- true"), 99, "is held");
    let skipped = user.lockattr("run -n -E 0 -k k -- true").output().unwrap();
    assert_eq!((exit_code(skipped.status), &*output_text(&skipped)), (0, ""));
    terminate(holder);
}

#[test]
fn the_command_gets_its_arguments_unchanged() {
    let user = User::new();
    let odd = OsStr::from_bytes(b"a \xff\"$x'\n-n");
    let mut run = user.lockattr("run -k k -- printf %s");
    assert_eq!(run.arg(odd).output().unwrap().stdout, odd.as_bytes());
    // Arguments after the command are never parsed as lockattr's options.
    assert_eq!(
        user.lockattr("run -k k -- echo --url x -n --json -- x").output().unwrap().stdout,
        b"--url x -n --json -- x\n"
    );
}

#[test]
fn a_script_can_lock_itself_in_its_shebang() {
    let user = User::new();
    let script = "#!/usr/bin/env -S lockattr run --key job -- sh\necho \"$LOCKATTR_KEY $1\"\n";
    // Write it from a separate process. A file that this process has open for writing leaks into children that other
    // tests are spawning, and then cannot be executed.
    let written = user.command("sh").args(["-c", r#"printf %s "$0" >job && chmod +x job"#, script]).status();
    assert!(written.unwrap().success());
    let mut shell = user.command("sh");
    assert_code(
        {
            shell.args(["-c", "./job now"]);
            shell
        },
        0,
        "job now",
    );
}

#[test]
fn the_command_gets_its_keys_and_tokens_in_the_environment() {
    let user = User::new();
    let print = r#"echo "$LOCKATTR_KEY $LOCKATTR_TOKEN"; lockattr show --json "$LOCKATTR_KEY""#;
    let printed = user.run_script("-k a:1", print).output().unwrap();
    let printed = output_text(&printed);
    let (known, shown) = printed.split_once('\n').unwrap();
    let shown: Value = serde_json::from_str(shown).unwrap();
    assert_eq!(known, format!("a:1 {}", shown["token"]));

    let many = user
        .run_script("-k b -k a", r#"echo "$LOCKATTR_KEY"; echo "$LOCKATTR_TOKEN" | wc -l"#)
        .output()
        .unwrap();
    assert_eq!(output_text(&many), "b\na\n2\n");
}

#[test]
fn a_nested_run_on_the_same_key_is_rejected_immediately() {
    let user = User::new();
    let again = "lockattr run -w forever -k k -- echo never";
    assert_code(user.run_script("-k k", again), 64, "the enclosing `lockattr run --key k`");
    // Also with another lock in between, and as one of several keys.
    assert_code(
        user.run_script("-k k", &format!("lockattr run -k other -c '{again} -k more'")),
        64,
        "the enclosing",
    );
    assert_code(
        user.run_script("-k k --permits 2", "lockattr run -k k --permits 2 -- echo never"),
        64,
        "the enclosing",
    );
    assert_code(user.run_script("--prefix app: -k k", again), 64, "the enclosing");
    assert_code(user.run_script("-k k", "lockattr run -k other -- echo fine"), 0, "fine");
    // The same key in another store is another lock.
    assert_code(user.run_script("-k k", "lockattr run --url sqlite:else.db -k k -- echo fine"), 0, "fine");
}

#[test]
fn a_nested_run_finds_the_same_store_from_another_directory() {
    let again = "cd below && lockattr run -n -k k -- echo never";
    let quorum = "quorum:sqlite:a%25.db sqlite://b.db?busy_timeout=9 sqlite:./c.db";
    for (url, words) in [("sqlite:my locks.db", ""), (quorum, ""), ("memory:", "--url sqlite:locks.db")] {
        let user = User::with_url(url);
        // These characters are special in a URL.
        let directory = user.file("50%25 of #1?");
        fs::create_dir_all(directory.join("below")).unwrap();
        let mut run = user.run_script(&format!("{words} -k k"), again);
        run.current_dir(directory);
        assert_code(run, 64, "the enclosing");
    }
}

#[test]
fn an_empty_prefix_variable_is_ignored() {
    let server = Server::start(Redis::default()).unwrap();
    let user = User::with_url(&server.url());
    let holder = user.start_holder("-k k", "started; exec sleep 1000");
    for (words, expected) in [("run -n -k k -- true", 1), ("run --prefix= -n -k k -- true", 0)] {
        let mut run = user.lockattr(words);
        run.env("LOCKATTR_PREFIX", "");
        assert_code(run, expected, "");
    }
    terminate(holder);
}

#[test]
fn min_hold_once_per_and_permits_take_effect() {
    let user = User::new();
    assert_code(user.lockattr("run -k kept --min-hold 1h -- true"), 0, "");
    assert_eq!(user.state("kept"), "kept");
    assert_code(user.lockattr("run -k kept -n -- true"), 1, "for another");

    assert_code(user.lockattr("run -k daily --once-per 366d -- true"), 0, "");
    for wait in ["-n", "-w 1h"] {
        let again = user.lockattr(&format!("run -k daily --once-per 366d {wait} -- true"));
        assert_code(again, 1, "already acquired by process");
    }
    assert_code(user.lockattr("run -k nightly --once-per 366d --window-offset 12h -- true"), 0, "");

    let holder = user.start_holder("-k two --permits 2", "started; exec sleep 1000");
    assert_code(user.lockattr("run -k two --permits 2 -n -- true"), 0, "");
    assert_code(user.lockattr("run -k two -n -- true"), 1, "(1 of 2 permits)");
    assert_code(
        user.lockattr("run -k two --permits 5 -n -- true"),
        0,
        "applies 5, and the first holder had 2",
    );
    assert_code(
        user.lockattr("run -k two --permits 1 -n -E 0 -- true"),
        0,
        "permit counts of this key differ",
    );
    let second = user.start_holder("-k two --permits 2", "started; exec sleep 1000");
    assert_code(user.lockattr("run -k two --permits 2 -n -- true"), 1, "and 1 more (2 of 2 permits)");
    terminate(second);
    terminate(holder);
}

#[test]
fn a_rejection_names_the_lock_delay() {
    let user = User::new();
    let mut holder = user.start_holder("-k k --expires 2s --on-lost warn", "started; exec sleep 1000");
    holder.kill().unwrap();
    holder.wait().unwrap();
    eventually("the lease expires", || user.state("k") == "free");
    let delayed = || user.lockattr("run -n -k k --lock-delay 1h -- true");
    assert_code(delayed(), 1, "k is blocked by --lock-delay 1h after a lease held by process");

    let holder = user.start_holder("-k k", "started; exec sleep 1000");
    assert_code(delayed(), 1, "k is held by process");
    terminate(holder);
}

/// Runs the command, parses the last line of its stderr as JSON, and checks that it has exactly the expected fields.
fn json_report(mut command: Command) -> Value {
    let output = command.output().unwrap();
    let printed = String::from_utf8(output.stderr).unwrap();
    let object: Value = serde_json::from_str(printed.lines().last().unwrap()).unwrap();
    let members: BTreeSet<_> = object.as_object().unwrap().keys().map(String::as_str).collect();
    let expected = [
        "children_terminated", "code", "done", "held_ms", "holder", "keys", "message", "outcome", "signal",
        "success_recorded", "tokens", "waited_ms",
    ];
    assert_eq!(members, expected.into(), "{printed}");
    assert_eq!(object["code"], exit_code(output.status));
    object
}

#[test]
fn json_output_is_one_object_for_every_outcome() {
    let user = User::new();
    let ended = json_report(user.run_script("--json -k b -k a", "exit 7"));
    assert_eq!((&ended["outcome"], &ended["code"]), (&"ended".into(), &7.into()));
    assert_eq!(ended["keys"], serde_json::json!(["b", "a"]));
    assert!(ended["tokens"].as_array().unwrap().iter().all(Value::is_u64), "{ended}");
    assert!(ended["waited_ms"].is_number() && ended["held_ms"].is_number(), "{ended}");
    assert!(ended["holder"].is_null() && ended["message"].is_null() && ended["signal"].is_null(), "{ended}");

    assert_eq!(json_report(user.run_script("--json -k k", "kill -KILL $$"))["signal"], 9);
    let failed = json_report(user.run_script("--json -k k --expires 1ms", "true"));
    assert_eq!((&failed["outcome"], &failed["held_ms"]), (&"failed".into(), &Value::Null));
    assert!(failed["message"].as_str().unwrap().contains("100 ms"), "{failed}");

    let holder = user.start_holder("-k k --label night", "started; exec sleep 1000");
    let busy = json_report(user.run_script("--json -n -k k", "true"));
    assert_eq!((&busy["outcome"], &busy["holder"]["pid"]), (&"busy".into(), &holder.id().into()));
    assert_eq!(busy["holder"]["label"], "night");
    terminate(holder);
}

#[test]
#[ignore = "needs root for a mount namespace; run by ci/full.sh --all"]
fn a_full_disk_is_a_store_error() {
    let [space, inodes] = ["cat /dev/zero >disk/log", "for n in $(seq 50); do touch disk/$n; done"];
    let existing = "lockattr run -k job -- true && rm -f disk/*-shm";
    for (setup, fill) in [("true", space), (existing, space), ("true", inodes), (existing, inodes)] {
        let user = User::with_url("sqlite://disk/locks.db");
        let script = format!(
            "mkdir disk && mount -t tmpfs -o size=1m,nr_inodes=30 none disk && {setup} || exit\n\
             {fill}; exec lockattr run -n -k job -- true"
        );
        let output = user.command("unshare").args(["--mount", "sh", "-c", &script]).output().unwrap();
        let printed = output_text(&output);
        assert!(exit_code(output.status) == 69 && printed.contains("disk is full"), "{printed}");
    }
}

mod release_check {
    use super::*;

    #[test]
    fn two_shells_lose_no_update() {
        const INCREMENTS_PER_SHELL: usize = 100;
        let user = User::new();
        fs::write(user.file("count"), "0").unwrap();
        let step = "lockattr run -w forever -k count -c 'read n < count; echo $((n + 1)) > count'";
        let race = || {
            let mut shell = user.command("sh");
            shell
                .args(["-ec", &format!("for i in $(seq {INCREMENTS_PER_SHELL}); do {step}; done")])
                .spawn()
                .unwrap()
        };
        for mut shell in [race(), race()] {
            assert!(shell.wait().unwrap().success());
        }
        assert_eq!(user.wait_for_number("count"), 2 * i32::try_from(INCREMENTS_PER_SHELL).unwrap());
    }
}
