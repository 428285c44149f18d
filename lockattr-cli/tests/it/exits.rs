//! The command's environment, the exit codes of a run, and its JSON output.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use serde_json::Value;

use crate::servers::redis::Redis;
use crate::servers::{Server, free_port};
use crate::support::{User, code, eventually, stop, text};

#[track_caller]
fn assert_code(mut command: Command, expected: i32, word: &str) {
    let output = command.output().unwrap();
    let printed = text(&output);
    assert_eq!(code(output.status), expected, "{command:?}: {printed}");
    assert!(printed.contains(word), "{command:?}: {printed}");
}

#[test]
fn the_code_is_that_of_the_command() {
    let user = User::new();
    assert_code(user.lockattr("run -k k -- true"), 0, "");
    assert_code(user.lockattr("run -k k -- false"), 1, "");
    assert_code(user.shell("-k k", "exit 7"), 7, "");
    assert_code(user.shell("-k k", "kill -TERM $$"), 143, "");
    assert_code(user.shell("-k k", "kill -KILL $$"), 137, "");
    assert_code(user.lockattr("run -k k -- no-such-command"), 127, "no-such-command: No such file");
    // The command never ran, so no minimum hold applies.
    assert_code(user.lockattr("run -k never --min-hold 1h -- ./reprot.sh"), 127, "reprot.sh: No such file");
    assert_eq!(user.state("never"), "free");
    fs::write(user.file("text"), "not a program").unwrap();
    assert_code(user.lockattr("run -k k -- ./text"), 126, "text: Permission denied");
    assert_eq!(user.state("k"), "free");
}

#[test]
fn keys_that_the_command_cannot_be_told_of_are_refused_before_they_are_taken() {
    let user = User::new();
    let mut run = user.lockattr("run --min-hold 1m");
    for name in ["a", "b", "c"] {
        run.args(["-k", &name.repeat(50_000)]);
    }
    run.args(["--", "true"]);
    assert_code(run, 64, "more than 128 KiB");
    let list = user.lockattr("list --json").output().unwrap();
    assert_eq!(text(&list).trim(), "[]");
}

#[test]
fn a_reader_that_is_stuck_keeps_no_lock_taken() {
    let user = User::new();
    let (_reader, mut writer) = std::io::pipe().unwrap();
    // Fill the pipe's buffer.
    writer.write_all(&vec![b'x'; 65_536]).unwrap();
    let mut run = user.shell("-v -k k --kill-after 0.2", "sleep 1000 & exit 0");
    let mut running = run.stderr(writer).spawn().unwrap();
    drop(run);
    assert_eq!(code(running.wait().unwrap()), 0);
    assert_eq!(user.state("k"), "free");
}

#[test]
fn wrong_use_is_told_from_all_else() {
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
    // An empty URL must not fall back to host-local locks, which would not exclude other hosts.
    assert_code(User::of("").lockattr("run -k k -- true"), 64, "`redis://HOST:6379`");
    let mut empty = user.lockattr("run -k");
    empty.args(["", "--", "true"]);
    assert_code(empty, 64, "the key is empty");
    let mut no_text = user.lockattr("run -k");
    no_text.arg(OsStr::from_bytes(b"\xff")).args(["--", "true"]);
    assert_code(no_text, 64, "UTF-8");
}

#[test]
fn a_mistyped_option_is_never_the_command() {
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
fn the_words_of_other_tools_work_or_get_a_hint() {
    let user = User::new();
    assert_code(user.lockattr("run -k k --timeout 1 --ttl 30 -- echo ran"), 0, "ran");
    for words in ["unlock report", "release report"] {
        assert_code(user.lockattr(words), 64, "`lockattr break`");
    }
}

#[test]
fn advice_is_for_users_of_the_command() {
    let user = User::new();
    for words in ["--url foo list", "--url foo:bar doctor", "--url foo migrate", "--url foo run -k k -- true"]
    {
        assert_code(user.lockattr(words), 64, "`redis://HOST:6379`");
    }
    #[cfg(not(feature = "postgres"))]
    {
        let user = User::of(&format!("postgres://127.0.0.1:{}/x", free_port().unwrap()));
        for words in ["list", "migrate", "migrate --print"] {
            assert_code(user.lockattr(words), 64, "install with `--features postgres`");
        }
    }
    // Help is not redacted, even when it is printed for a usage error.
    assert_code(user.lockattr(""), 64, "LOCKATTR_URL=redis://locks.example.org");
}

#[test]
fn a_store_that_is_not_there_is_not_busy() {
    let user = User::of(&format!("redis://127.0.0.1:{}", free_port().unwrap()));
    for words in ["run -k k -w 0.2 -E 3 -- true", "list", "show k", "break k --token 1", "doctor", "watch"] {
        assert_code(user.lockattr(words), 69, "refused");
    }
}

#[test]
fn busy_has_a_code_that_can_be_chosen() {
    let user = User::new();
    let holder = user.hold("-k k --label night", "started; exec sleep 1000");
    assert_code(user.lockattr("run -n -k k -- true"), 1, "k is held by process");
    assert_code(user.lockattr("run -w 0.2 -k k -- true"), 1, "(night)");
    assert_code(user.lockattr("run -n -E 99 -k k -- true"), 99, "is held");
    let skipped = user.lockattr("run -n -E 0 -k k -- true").output().unwrap();
    assert_eq!((code(skipped.status), &*text(&skipped)), (0, ""));
    stop(holder);
}

#[test]
fn the_command_gets_its_arguments_as_they_are() {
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
fn a_script_can_lock_itself() {
    let user = User::new();
    let script = "#!/usr/bin/env -S lockattr run --key job -- sh\necho \"$LOCKATTR_KEY $1\"\n";
    // Write it from a separate process. A file that this process has open for writing leaks into children that other
    // tests are spawning, and then cannot be executed.
    let written = user.at_home("sh").args(["-c", r#"printf %s "$0" >job && chmod +x job"#, script]).status();
    assert!(written.unwrap().success());
    let mut shell = user.at_home("sh");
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
fn the_command_knows_its_lock() {
    let user = User::new();
    let print = r#"echo "$LOCKATTR_KEY $LOCKATTR_TOKEN"; lockattr show --json "$LOCKATTR_KEY""#;
    let printed = user.shell("-k a:1", print).output().unwrap();
    let printed = text(&printed);
    let (known, shown) = printed.split_once('\n').unwrap();
    let shown: Value = serde_json::from_str(shown).unwrap();
    assert_eq!(known, format!("a:1 {}", shown["token"]));

    let many =
        user.shell("-k b -k a", r#"echo "$LOCKATTR_KEY"; echo "$LOCKATTR_TOKEN" | wc -l"#).output().unwrap();
    assert_eq!(text(&many), "b\na\n2\n");
}

#[test]
fn the_same_key_again_inside_is_refused_at_once() {
    let user = User::new();
    let again = "lockattr run -w forever -k k -- echo never";
    assert_code(user.shell("-k k", again), 64, "the enclosing `lockattr run --key k`");
    // Also with another lock in between, and as one of several keys.
    assert_code(
        user.shell("-k k", &format!("lockattr run -k other -c '{again} -k more'")),
        64,
        "the enclosing",
    );
    assert_code(
        user.shell("-k k --permits 2", "lockattr run -k k --permits 2 -- echo never"),
        64,
        "the enclosing",
    );
    assert_code(user.shell("--prefix app: -k k", again), 64, "the enclosing");
    assert_code(user.shell("-k k", "lockattr run -k other -- echo fine"), 0, "fine");
    // The same key in another store is another lock.
    assert_code(user.shell("-k k", "XDG_STATE_HOME=$PWD/else lockattr run -k k -- echo fine"), 0, "fine");
}

#[test]
fn the_command_has_the_same_locks_in_every_directory() {
    let again = "cd below && lockattr run -n -k k -- echo never";
    let quorum = "quorum:sqlite:a%25.db sqlite://b.db?busy_timeout=9 sqlite:./c.db";
    for (url, words) in [("sqlite:my locks.db", ""), (quorum, ""), ("memory:", "--url sqlite:locks.db")] {
        let user = User::of(url);
        // These characters are special in a URL.
        let directory = user.file("50%25 of #1?");
        fs::create_dir_all(directory.join("below")).unwrap();
        let mut run = user.shell(&format!("{words} -k k"), again);
        run.current_dir(directory);
        assert_code(run, 64, "the enclosing");
    }
}

#[test]
fn an_empty_prefix_in_the_environment_is_none() {
    let server = Server::start(Redis::default()).unwrap();
    let user = User::of(&server.url());
    let holder = user.hold("-k k", "started; exec sleep 1000");
    for (words, expected) in [("run -n -k k -- true", 1), ("run --prefix= -n -k k -- true", 0)] {
        let mut run = user.lockattr(words);
        run.env("LOCKATTR_PREFIX", "");
        assert_code(run, expected, "");
    }
    stop(holder);
}

#[test]
fn two_shells_lose_no_update() {
    const EACH: usize = 100;
    let user = User::new();
    fs::write(user.file("count"), "0").unwrap();
    let step = "lockattr run -w forever -k count -c 'read n < count; echo $((n + 1)) > count'";
    let race = || {
        let mut shell = user.at_home("sh");
        shell.args(["-ec", &format!("for i in $(seq {EACH}); do {step}; done")]).spawn().unwrap()
    };
    for mut shell in [race(), race()] {
        assert!(shell.wait().unwrap().success());
    }
    assert_eq!(user.number("count"), 2 * i32::try_from(EACH).unwrap());
}

#[test]
fn a_lock_is_kept_and_shared_as_asked() {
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

    let holder = user.hold("-k two --permits 2", "started; exec sleep 1000");
    assert_code(user.lockattr("run -k two --permits 2 -n -- true"), 0, "");
    assert_code(user.lockattr("run -k two -n -- true"), 1, "(1 of 2 permits)");
    let second = user.hold("-k two --permits 2", "started; exec sleep 1000");
    assert_code(user.lockattr("run -k two --permits 2 -n -- true"), 1, "and 1 more (2 of 2 permits)");
    stop(second);
    stop(holder);
}

#[test]
fn a_rejection_names_the_lock_delay() {
    let user = User::new();
    let mut holder = user.hold("-k k --expires 1s --on-lost warn", "started; exec sleep 1000");
    holder.kill().unwrap();
    holder.wait().unwrap();
    eventually("the lease expires", || user.state("k") == "free");
    let delayed = || user.lockattr("run -n -k k --lock-delay 1h -- true");
    assert_code(delayed(), 1, "k is blocked by --lock-delay 1h after a lease held by process");

    let holder = user.hold("-k k", "started; exec sleep 1000");
    assert_code(delayed(), 1, "k is held by process");
    stop(holder);
}

/// Runs the command, parses the last line of its stderr as JSON, and checks that it has exactly the expected fields.
fn object(mut command: Command) -> Value {
    let output = command.output().unwrap();
    let printed = String::from_utf8(output.stderr).unwrap();
    let object: Value = serde_json::from_str(printed.lines().last().unwrap()).unwrap();
    let members: BTreeSet<_> = object.as_object().unwrap().keys().map(String::as_str).collect();
    let expected =
        ["code", "held_ms", "holder", "keys", "message", "outcome", "signal", "tokens", "waited_ms"];
    assert_eq!(members, expected.into(), "{printed}");
    assert_eq!(object["code"], code(output.status));
    object
}

#[test]
fn programs_get_one_object() {
    let user = User::new();
    let ended = object(user.shell("--json -k b -k a", "exit 7"));
    assert_eq!((&ended["outcome"], &ended["code"]), (&"ended".into(), &7.into()));
    assert_eq!(ended["keys"], serde_json::json!(["b", "a"]));
    assert!(ended["tokens"].as_array().unwrap().iter().all(Value::is_u64), "{ended}");
    assert!(ended["waited_ms"].is_number() && ended["held_ms"].is_number(), "{ended}");
    assert!(ended["holder"].is_null() && ended["message"].is_null() && ended["signal"].is_null(), "{ended}");

    assert_eq!(object(user.shell("--json -k k", "kill -KILL $$"))["signal"], 9);
    let failed = object(user.shell("--json -k k --expires 1ms", "true"));
    assert_eq!((&failed["outcome"], &failed["held_ms"]), (&"failed".into(), &Value::Null));
    assert!(failed["message"].as_str().unwrap().contains("100 ms"), "{failed}");

    let holder = user.hold("-k k --label night", "started; exec sleep 1000");
    let busy = object(user.shell("--json -n -k k", "true"));
    assert_eq!((&busy["outcome"], &busy["holder"]["pid"]), (&"busy".into(), &holder.id().into()));
    assert_eq!(busy["holder"]["label"], "night");
    stop(holder);
}

#[test]
fn without_a_url_the_locks_are_in_a_folder_of_this_user() {
    let user = User::new();
    assert_code(user.lockattr("run -k k -- true"), 0, "");
    let folder = fs::metadata(user.file("lockattr")).unwrap();
    assert_eq!(folder.permissions().mode() & 0o777, 0o700);
    assert!(user.file("lockattr/locks.db").is_file());
    assert_code(user.lockattr("--help"), 0, "To lock across hosts");
}
