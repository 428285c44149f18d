//! Which of a command's processes are work, and must end with the lock, and which are helpers or daemons.
//!
//! Each row is a Bash script. Where the real program needs a server or root, the row has the shape of its processes.
#![cfg(target_os = "linux")]

use std::cell::RefCell;
use std::fs::{self, File};
use std::process::{Child, Stdio};
use std::thread;

use rustix::fs::OFlags;
use rustix::process::Signal;

use crate::support::{User, eventually, exit_code, is_running, signal_child, signal_pid, watchdog_pid};

const RUN: &str = "run -k k";
const JOB: &str = "job k @daily --time-zone UTC";
/// A run that waits for its grace period fails the test.
const PATIENT: &str = "--expires 1h --kill-after 10m";

/// These end by themselves once a test has removed its directory.
const SCRIPTS: [(&str, &str); 3] = [
    // Unless it is endless, it outlasts the command by long enough to be seen.
    (
        "work.sh",
        "echo $$ > work; while [ -e endless ] || kill -0 $(cat command) 2>/dev/null; do sleep 0.1; done
        sleep 0.5; touch finished",
    ),
    ("daemon.sh", "echo $$ > daemon; while [ -e daemon.sh ]; do sleep 0.1; done"),
    ("credential-cache--daemon", ". ./daemon.sh"),
];

const PRELUDE: &str = r#"echo $$ > command
    await() { until [ -s $1 ]; do sleep 0.02; done; }
    # Like ssh with `ControlPersist`, this detaches from the proxy that it talks to through two pipes.
    master() { setsid -f sh daemon.sh <&${COPROC[0]} >&${COPROC[1]}; await daemon; await proxy; }
    popen() { python3 -c "import subprocess as s; s.$1"; }"#;

const SLEEPS: &[&str] = &[
    "sleep 1000 &",
    // A heartbeat, and a timer that is cancelled.
    "while :; do sleep 1000 & echo $! > nap; wait; done & trap \"kill $!\" EXIT; await nap",
    "(/bin/sleep 1000 & echo $! > nap; wait; kill $$) >/dev/null & await nap; kill $!",
    "exec > >(tee log) 2>&1; echo done",
    "lockattr run -k inner --expires 1h --kill-after 10m -c 'sleep 1000 &'",
];

const PROXIES: &[&str] = &[
    "coproc { echo $BASHPID > proxy; exec cat; }; master",
    // `ssh -W` moves its stdout.
    "coproc { echo $BASHPID > proxy; exec cat 5>&1 >/dev/null; }; master",
    // A second jump, or a script as the `ProxyCommand`.
    "coproc { sh -c 'echo $$ > proxy; exec cat' | cat; }; master",
];

const CREDENTIAL_CACHES: &[&str] = &[
    "(exec -a git bash credential-cache--daemon) & await daemon",
    "(exec -a /usr/lib/git-core/git-credential-cache--daemon bash daemon.sh) & await daemon",
    "lockattr run -k inner -- bash -c '(exec -a git bash credential-cache--daemon) & until [ -s daemon ]; do :; done'",
];

const WORK: &[&str] = &[
    "sh work.sh &",
    "nohup sh work.sh >/dev/null 2>&1 </dev/null &",
    "(sleep 0.5; sh work.sh) &",
    "(sleep 0.5; exec sh work.sh) &",
    r"printf '#!/bin/sh\n. ./work.sh\n' > sleep; chmod +x sleep; ./sleep &",
    "(sh work.sh & exec sleep 1000) &",
    "sleep 1000 & (exec -a git bash credential-cache--daemon) & await daemon; sh work.sh &",
    "echo data | tee >(cat >/dev/null; sh work.sh) >/dev/null",
    "sh work.sh | cat | cat > out &",
    "coproc sh work.sh",
    "popen 'Popen([\"sh\", \"work.sh\"], stdin=s.PIPE, stdout=s.PIPE)'",
    // A daemon that only feeds it does not make it a proxy.
    "coproc sh work.sh; setsid -f sh -c 'cd /; exec sleep 3' >&${COPROC[1]}",
    "setsid -fw sh work.sh &",
];

/// These have lost their parent by the time that the script goes on.
const DAEMONS: &[&str] = &[
    "setsid -f sh daemon.sh",
    "(setsid sh daemon.sh &)",
    // The classic second fork, after which it does not lead its session.
    "setsid -w sh -c 'sh daemon.sh &'",
    "popen 'Popen([\"sh\", \"daemon.sh\"], start_new_session=True)'",
];

/// These are daemons only once their parent has ended normally.
const LATE_DAEMONS: &[&str] = &[
    "setsid sh daemon.sh &",
    "(setsid sh daemon.sh & await daemon; sleep 0.5) &",
    "setsid sh daemon.sh & await daemon; trap 'echo > got' USR1; kill -USR1 $PPID; await got; exit 0",
    "setsid sh daemon.sh & await daemon; trap 'echo > got' HUP; kill -HUP $PPID; await got; exit 0",
];

const SESSIONS: &[&str] = &[
    "popen 'run([\"sh\", \"work.sh\"], start_new_session=True)'",
    "setsid -w sh work.sh; exit",
    "exec setsid -w sh work.sh",
    "setsid sh work.sh & wait",
    "ln -s /bin/sh su; exec ./su -c 'setsid env -i sh work.sh; exit'",
    // As under `script`.
    "exec python3 -c 'import pty; pty.spawn([\"sh\", \"work.sh\"])'",
    "exec lockattr run -k inner --kill-after 0.2 -- setsid -w sh work.sh",
];

const OWN_GROUP: &[&str] = &[
    "exec sh work.sh",
    "exec nohup sh work.sh",
    "sh work.sh; exit",
    "ln -s /bin/sh su; exec ./su work.sh",
    "for fd in /proc/$$/fd/*; do fd=${fd##*/}; [ $fd -gt 2 ] && exec {fd}<&-; done; exec sh work.sh",
];

struct Trial {
    user: User,
    run: RefCell<Child>,
    name: String,
}

impl Trial {
    fn start(arguments: &str, script: &str, is_endless: bool) -> Self {
        let user = User::new();
        for (name, text) in SCRIPTS {
            fs::write(user.file(name), text).unwrap();
        }
        if is_endless {
            fs::write(user.file("endless"), "").unwrap();
        }
        fs::write(user.file("script"), format!("{PRELUDE}\n{script}\n")).unwrap();

        // Like cron, this process holds pipes to both stdin and stdout.
        let mut command = user.lockattr(&format!("{arguments} -- bash script"));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(user.file("said")).unwrap());
        Self { run: RefCell::new(command.spawn().unwrap()), user, name: format!("{arguments}: {script}") }
    }

    /// Returns what the run has printed.
    fn expect_exit(&self, expected: i32) -> String {
        let status = || self.run.borrow_mut().try_wait().unwrap();
        eventually(&format!("{} exits", self.name), || status().is_some());
        let said = fs::read_to_string(self.user.file("said")).unwrap();
        assert_eq!(exit_code(status().unwrap()), expected, "{}: {said}", self.name);
        said
    }

    /// Waits until no process is left in the test's directory.
    fn expect_no_survivor(&self) {
        let directory = self.user.file("").canonicalize().unwrap();
        eventually(&format!("{} leaves nothing", self.name), || {
            let mut processes = fs::read_dir("/proc").unwrap().flatten();
            !processes
                .any(|process| fs::read_link(process.path().join("cwd")).is_ok_and(|cwd| cwd == directory))
        });
    }

    fn expect_survivor(&self, pid_file: &str) {
        assert!(is_running(self.user.wait_for_number(pid_file)), "{}: the {pid_file} is gone", self.name);
        assert_eq!(self.user.state("k"), "free", "{}", self.name);
    }
}

/// The rows mostly wait, so they share the time.
fn for_each(rows: &[&str], check: impl Fn(&str) + Sync) {
    for rows in rows.chunks(7) {
        thread::scope(|scope| {
            for row in rows {
                scope.spawn(|| check(row));
            }
        });
    }
}

#[test]
fn a_sleep_that_nothing_waits_for_is_ended_and_fails_nothing() {
    for verb in [RUN, JOB] {
        for_each(SLEEPS, |script| {
            let trial = Trial::start(&format!("{verb} {PATIENT}"), script, false);
            trial.expect_exit(0);
            trial.expect_no_survivor();
        });
    }
}

#[test]
fn a_proxy_or_a_credential_cache_survives_and_delays_nothing() {
    for verb in [RUN, JOB] {
        for (rows, pid_file) in [(PROXIES, "proxy"), (CREDENTIAL_CACHES, "daemon")] {
            for_each(rows, |script| {
                let trial = Trial::start(&format!("{verb} {PATIENT}"), script, false);
                trial.expect_exit(0);
                trial.expect_survivor(pid_file);
            });
        }
    }
}

#[test]
fn a_run_ends_and_names_background_work() {
    for_each(WORK, |script| {
        let trial = Trial::start(&format!("{RUN} --kill-after 0.2"), &format!("{script}\nawait work"), true);
        let said = trial.expect_exit(75);
        assert!(said.contains("terminated process "), "{script}: {said}");
        assert!(!said.contains("(sleep)") || script.contains("./sleep"), "{script}: {said}");
        trial.expect_no_survivor();
    });
}

#[test]
fn a_job_waits_for_background_work() {
    for_each(WORK, |script| {
        let trial = Trial::start(&format!("{JOB} {PATIENT}"), script, false);
        trial.expect_exit(0);
        assert!(trial.user.file("finished").exists(), "{script}");
    });
}

#[test]
fn a_daemon_survives_a_normal_end_and_delays_nothing() {
    for verb in [RUN, JOB] {
        for_each(&[DAEMONS, LATE_DAEMONS].concat(), |script| {
            let trial = Trial::start(&format!("{verb} {PATIENT}"), script, false);
            trial.expect_exit(0);
            trial.expect_survivor("daemon");
        });
    }
}

#[test]
fn a_daemon_survives_a_run_that_is_stopped() {
    for_each(DAEMONS, |script| {
        let script = format!("{script}\nawait daemon; exec sh work.sh");
        let trial = Trial::start(&format!("{RUN} --max-hold 5"), &script, true);
        trial.expect_exit(75);
        trial.expect_survivor("daemon");
    });
}

#[test]
fn work_in_its_own_session_ends_with_its_lock() {
    for (limit, signal, code) in
        [("--max-hold 5", None, 75), ("", Some(Signal::TERM), 143), ("", Some(Signal::KILL), 137)]
    {
        for_each(SESSIONS, |script| {
            let trial = Trial::start(&format!("{RUN} --kill-after 1 {limit}"), script, true);
            let work = trial.user.wait_for_number("work");
            if let Some(signal) = signal {
                signal_child(&trial.run.borrow(), signal);
            }
            trial.expect_exit(code);
            assert!(signal == Some(Signal::KILL) || !is_running(work), "{}", trial.name);
            trial.expect_no_survivor();
        });
    }
}

/// Whether the kernel will send a signal when the other end of the process's stdout closes.
fn is_armed(watchdog: i32) -> bool {
    let info = fs::read_to_string(format!("/proc/{watchdog}/fdinfo/1")).unwrap();
    let flags = info.lines().find_map(|line| line.strip_prefix("flags:")).unwrap();
    OFlags::from_bits_retain(u32::from_str_radix(flags.trim(), 8).unwrap()).contains(OFlags::ASYNC)
}

#[test]
fn the_commands_group_is_killed_if_both_supervisors_are() {
    for is_watchdog_first in [true, false] {
        for_each(OWN_GROUP, |script| {
            let trial = Trial::start(RUN, script, true);
            trial.user.wait_for_number("work");
            let run = trial.run.borrow().id().try_into().unwrap();
            let watchdog = watchdog_pid(&trial.run.borrow(), trial.user.wait_for_number("command"));
            // The command may get ahead of the run that has started it.
            eventually("the switch is armed", || is_armed(watchdog));

            // A stopped watchdog is unlikely to do the killing itself. If it does, it may be gone before its own turn.
            signal_pid(watchdog, Signal::STOP);
            let pids = if is_watchdog_first { [watchdog, run] } else { [run, watchdog] };
            for pid in pids.into_iter().filter_map(rustix::process::Pid::from_raw) {
                rustix::process::kill_process(pid, Signal::KILL).ok();
            }
            trial.expect_exit(137);
            trial.expect_no_survivor();
        });
    }
}
