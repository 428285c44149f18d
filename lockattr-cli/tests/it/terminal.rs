//! Terminals and job control: the command behaves as it would without `lockattr run`, with or without a terminal.

use std::io::{Read as _, Write as _};
use std::process::{Child, ChildStdin, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::process::Signal;

use crate::servers::Server;
use crate::servers::redis::Redis;
use crate::support::{User, code, eventually, is_stopped, runs, send, stop, text};

const CTRL_C: &str = "\x03";
const CTRL_D: &str = "\x04";
const CTRL_S: &str = "\x13";
const CTRL_Z: &str = "\x1a";

/// A program running on its own pseudo-terminal, provided by `script`.
struct Typist {
    script: Child,
    keys: ChildStdin,
    screen: Arc<Mutex<String>>,
}

impl Typist {
    fn start(user: &User, command: &str) -> Self {
        let mut script = user.at_home("script");
        script.args(["--quiet", "--return", "--command", command, "/dev/null"]).env("PS1", "$ ");
        let mut script = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (keys, mut output) = (script.stdin.take().unwrap(), script.stdout.take().unwrap());
        let screen = Arc::new(Mutex::new(String::new()));
        let shown = Arc::clone(&screen);
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(count @ 1..) = output.read(&mut bytes) {
                shown.lock().unwrap().push_str(&String::from_utf8_lossy(&bytes[..count]));
            }
        });
        Self { script, keys, screen }
    }

    fn types(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).unwrap();
    }

    fn count(&self, text: &str) -> usize {
        self.screen.lock().unwrap().matches(text).count()
    }

    /// Waits until `text` has appeared at least `times` times.
    fn sees(&self, text: &str, times: usize) {
        eventually(&format!("the terminal shows {text:?}"), || self.count(text) >= times);
    }

    /// Resumes the suspended command with `fg`, and waits until it runs.
    fn resumes(&mut self, command: i32) {
        eventually("the command is suspended", || is_stopped(command));
        self.types("fg\r");
        eventually("the command goes on", || !is_stopped(command));
    }

    fn end(mut self) -> (i32, String) {
        let code = code(self.script.wait().unwrap());
        let screen = self.screen.lock().unwrap().clone();
        (code, screen)
    }
}

impl Drop for Typist {
    fn drop(&mut self) {
        // Cleans up after a failed test. The processes on the terminal exit with it.
        self.script.kill().ok();
        self.script.wait().ok();
    }
}

#[test]
fn the_command_reads_from_it_and_is_suspended_with_it() {
    let user = User::new();
    let mut pty = Typist::start(&user, "bash --norc --noprofile -i");
    pty.types("lockattr run -k k -- sh -c 'echo $$ > pid; exec cat'\r");
    eventually("the command starts", || user.file("pid").exists());
    pty.types("one\r");
    // Once as the terminal's echo, and once as the command's output.
    pty.sees("one", 2);

    pty.types(CTRL_Z);
    pty.sees("Stopped", 1);
    // The shell has the terminal.
    pty.types("echo shell-$((40 + 2))\r");
    pty.sees("shell-42", 1);
    assert_eq!(user.state("k"), "held");

    pty.resumes(user.number("pid"));
    pty.types("two\r");
    pty.sees("two", 2);
    pty.types(CTRL_D);
    pty.types("echo code-$?\r");
    pty.sees("code-0", 1);
    pty.types("exit 9\r");
    assert_eq!(pty.end().0, 9);
}

#[test]
fn a_command_in_the_background_gets_it_in_the_foreground() {
    let user = User::new();
    let mut pty = Typist::start(&user, "bash --norc --noprofile -i");
    pty.types("set -b; lockattr run -k k -- sh -c 'echo $PPID > run; echo $$ > pid; exec cat' &\r");
    // `fg` resumes only a job that the shell has seen stop.
    pty.sees("Stopped", 1);
    pty.resumes(user.number("pid"));
    pty.types("three\r");
    pty.sees("three", 2);
    pty.types(CTRL_C);
    // Ctrl-C also discards keys that are typed too soon after it.
    eventually("the shell has the terminal", || !runs(user.number("run")));
    pty.types("echo code-$?\r");
    pty.sees("code-130", 1);
    pty.types("exit\r");
    pty.end();
}

#[test]
fn a_command_that_asks_for_it_and_can_never_have_it_ends() {
    for traps in ["", "trap '' HUP TERM; "] {
        let user = User::new();
        let mut pty = Typist::start(&user, "bash --norc --noprofile -i");
        // The subshell exits at once, and the outer shell does not know the job, so `fg` cannot resume it.
        let reads = format!("{traps}echo $$ > pid; while :; do read x < /dev/tty; done");
        pty.types(&format!("(lockattr run -k k --kill-after 0.2 -c \"{}\" &)\r", reads.replace('$', "\\$")));
        eventually("the command starts", || user.file("pid").exists());
        eventually("the lock is given back", || user.state("k") == "free");
        assert!(!runs(user.number("pid")));
        pty.sees("needs the terminal", 1);
        pty.types("exit\r");
        pty.end();
    }
}

#[test]
fn a_command_that_asks_for_it_in_a_script_has_its_limit() {
    let user = User::new();
    let script = "timeout 2 lockattr run -k k -c 'read x < /dev/tty'; echo code-$?";
    let pty = Typist::start(&user, &format!("bash -c \"{}\"", script.replace('$', "\\$")));
    pty.sees("code-124", 1);
    assert_eq!(user.state("k"), "free");
}

#[test]
fn after_ctrl_s_a_wait_ends_all_the_same() {
    let user = User::new();
    let holder = user.hold("-k k", "started; exec sleep 1000");
    let waits = "sh -c 'echo $$ > waiter; exec lockattr run -k k -w forever -- true'";
    let mut pty = Typist::start(&user, waits);
    pty.sees("waiting", 1);
    pty.types(CTRL_S);
    std::thread::sleep(Duration::from_millis(1500));
    let waiter = user.number("waiter");
    send(waiter, Signal::TERM);
    eventually("the wait ends", || !runs(waiter));
    stop(holder);
}

#[test]
fn in_front_of_a_pager_it_stays_with_that() {
    let user = User::new();
    let mut pty = Typist::start(&user, "bash --norc --noprofile -i");
    // The pager reads keys from the terminal while the command runs.
    let pager = "sh -c 'read key < /dev/tty; echo key-$key; cat'";
    pty.types(&format!("lockattr run -k k -c 'started=1; sleep 1; echo text-$started' | {pager}\r"));
    eventually("the command runs", || user.state("k") == "held");
    pty.types("x\r");
    pty.sees("key-x", 1);
    pty.sees("text-1", 1);
    pty.types("exit\r");
    pty.end();
}

#[test]
fn it_stays_with_programs_that_read_beside_the_command() {
    let job = "lockattr run -k k -c 'echo > started; cat; while ! [ -e read ]; do sleep 0.01; done'";
    let reads = "while ! [ -e started ]; do sleep 0.01; done; read key; echo key-$key; echo > read";
    for command in [format!("{job} & {reads}; wait"), format!("{{ {reads}; }} | {job}")] {
        let user = User::new();
        let mut pty = Typist::start(&user, &command);
        pty.types("x\r");
        let (_, screen) = pty.end();
        assert!(screen.contains("key-x"), "{command}: {screen}");
    }
}

#[test]
fn colours_are_for_terminals_that_want_them() {
    let user = User::new();
    let holder = user.hold("-k k", "started; exec sleep 1000");
    for (command, is_coloured) in [("lockattr list", true), ("NO_COLOR=1 lockattr list", false)] {
        let (_, screen) = Typist::start(&user, command).end();
        assert!(screen.contains("k ") && screen.contains('\u{1b}') == is_coloured, "{screen:?}");
    }
    stop(holder);
}

#[test]
fn ctrl_c_ends_the_script_around_it() {
    let user = User::new();
    for (words, starts) in [("-k k", true), ("-k held -w forever", false)] {
        let holder = user.hold("-k held", "started; exec sleep 1000");
        let script = format!("lockattr run {words} -- sh -c 'echo started; exec sleep 1000'; echo went on");
        let mut pty = Typist::start(&user, &format!("bash -c \"{script}\""));
        pty.sees(if starts { "started" } else { " held, held for " }, 1);
        pty.types(CTRL_C);
        let (code, screen) = pty.end();
        assert!(code == 130 && !screen.contains("went on"), "{code}: {screen}");
        stop(holder);
    }
}

#[test]
#[ignore = "only root may make a container, and ci/full.sh runs it"]
fn ctrl_c_ends_the_first_process_of_a_container() {
    let user = User::new();
    let run = "lockattr run -k k -- sh -c 'echo started; exec sleep 1000'";
    let mut pty = Typist::start(&user, &format!("unshare --pid --fork --mount-proc setsid --ctty {run}"));
    pty.sees("started", 1);
    pty.types(CTRL_C);
    assert_eq!(pty.end().0, 130);
}

#[test]
fn a_lock_that_runs_out_while_suspended_is_lost() {
    // Use Redis, because a process that is stopped during a SQLite write blocks all others.
    let server = Server::start(Redis::default()).unwrap();
    let user = User::of(&server.url());
    let mut pty = Typist::start(&user, "bash --norc --noprofile -i");
    pty.types("lockattr run -k k --expires 1 -- sh -c 'echo $$ > pid; exec cat'\r");
    eventually("the command starts", || user.file("pid").exists());
    pty.types(CTRL_Z);
    pty.sees("Stopped", 1);
    eventually("the command is killed", || !runs(user.number("pid")));
    assert!(user.lockattr("run -k k -w 60 -- true").status().unwrap().success());
    pty.types("fg\r");
    pty.sees("lost the lock", 1);
    pty.types("echo code-$?\r");
    pty.sees("code-75", 1);
    pty.types("exit\r");
    pty.end();
}

#[test]
fn without_a_terminal_and_with_closed_streams_it_works() {
    let user = User::new();
    let mut cron = user.at_home("setsid");
    cron.args(["--wait", "sh", "-c", "exec lockattr run -k k -- sh -c 'cat; echo done' <&-"]);
    let output = cron.output().unwrap();
    assert_eq!((code(output.status), &*text(&output)), (0, "done\n"));

    let mut silent = user.at_home("sh");
    silent.args(["-c", "exec lockattr run -v -k k -- sh -c 'echo out; echo err >&2; exit 3' <&- >&- 2>&-"]);
    assert_eq!(code(silent.status().unwrap()), 3);
}

#[test]
fn a_reader_that_has_gone_ends_nothing() {
    let user = User::new();
    let mut pipe = user.at_home("bash");
    let text = "lockattr run -v -k k -c 'sleep 0.2; exit 3' 2>&1 | true; echo ${PIPESTATUS[0]}";
    assert_eq!(pipe.args(["-c", text]).output().unwrap().stdout, b"3\n");
}

#[test]
fn a_log_gets_one_line_of_a_long_wait() {
    let user = User::new();
    let holder = user.hold("-k k", "started; exec sleep 1000");
    let waited = user.lockattr("run -k k -w 3.5 -- true").output().unwrap();
    let printed = text(&waited);
    let lines: Vec<_> = printed.lines().collect();
    let (pid, by) = (holder.id(), "held for ");
    assert!(
        lines.len() == 2 && lines[0].starts_with("lockattr: waiting up to 3s 500ms for k, "),
        "{printed}"
    );
    assert!(lines[0].contains(by) && lines[0].contains(&format!("process {pid} on ")), "{printed}");
    stop(holder);
}

#[test]
fn a_wait_in_the_background_does_not_write_over_what_is_typed() {
    let user = User::new();
    let holder = user.hold("-k k", "started; exec sleep 1000");
    let mut pty = Typist::start(&user, "bash --norc --noprofile -i");
    pty.types("lockattr run -k k -w forever -- true &\r");
    pty.sees("waiting", 1);
    std::thread::sleep(Duration::from_millis(2500));
    assert_eq!(pty.count("waiting"), 1);
    pty.types("fg\r");
    pty.sees("waiting", 3);
    stop(holder);
    pty.types("exit\r");
    pty.end();
}

#[test]
fn the_view_of_locks_is_suspended_and_resumed() {
    const ENTERED: &str = "\x1b[?1049h";
    const LEFT: &str = "\x1b[?1049l";
    let user = User::new();
    let mut pty = Typist::start(&user, "bash --norc --noprofile -i");
    pty.types("lockattr watch\r");
    pty.sees("Ctrl-C to quit", 1);
    pty.types(CTRL_Z);
    pty.sees("Stopped", 1);
    pty.types("bg\r");
    std::thread::sleep(Duration::from_millis(2_500));
    assert_eq!((pty.count(ENTERED), pty.count(LEFT)), (1, 1));
    pty.types("fg\r");
    pty.sees(ENTERED, 2);
    pty.types(CTRL_C);
    pty.sees(LEFT, 2);
    pty.types("exit\r");
    pty.end();

    // If no shell could resume it, as with `ssh -t`, it keeps running.
    let mut pty = Typist::start(&user, "exec lockattr watch");
    pty.sees("Ctrl-C to quit", 1);
    pty.types(CTRL_Z);
    pty.sees(ENTERED, 2);
    pty.types(CTRL_C);
    assert_eq!(pty.end().0, 0);
}
