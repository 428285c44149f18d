//! Signals in each phase of a run, and the termination of the job's processes.

use std::fs;
use std::io::Read as _;
use std::net::TcpListener;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::servers::Server;
use crate::servers::redis::Redis;
use crate::support::{User, code, eventually, runs, send, send_to};

/// Shorter than any wait in these tests, but long enough for a busy machine.
const SOON: Duration = Duration::from_secs(15);

/// Sends the signal and returns the exit code.
fn end(mut child: Child, signal: Signal) -> i32 {
    let started = Instant::now();
    send_to(&child, signal);
    let code = code(child.wait().unwrap());
    assert!(started.elapsed() < SOON, "it took {:?}", started.elapsed());
    code
}

#[test]
fn while_it_connects() {
    // This server accepts connections and never responds.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let user = User::of(&format!("redis://{}", silent.local_addr().unwrap()));
    let child = user.lockattr("run -k k -w forever -- true").spawn().unwrap();
    let _silence = silent.accept().unwrap();
    assert_eq!(end(child, Signal::TERM), 143);
}

#[test]
fn while_it_waits() {
    let user = User::new();
    let holder = user.hold("-k k", "started; exec sleep 1000");
    for (signal, expected) in
        [(Signal::INT, 130), (Signal::TERM, 143), (Signal::HUP, 129), (Signal::QUIT, 131)]
    {
        let mut waiter =
            user.shell("-k k -w forever", "echo ran > ran").stderr(Stdio::piped()).spawn().unwrap();
        // It prints a progress message after waiting for a second.
        waiter.stderr.as_mut().unwrap().read_exact(&mut [0; 10]).unwrap();
        assert_eq!(end(waiter, signal), expected);
    }
    end(holder, Signal::TERM);
    // The interrupted waiters left nothing that blocks the key.
    assert!(user.lockattr("run -n -k k -- true").status().unwrap().success());
    assert!(!user.file("ran").exists());
}

#[test]
fn while_the_command_runs() {
    let user = User::new();
    assert_eq!(end(user.hold("-k k", "started; exec sleep 1000"), Signal::TERM), 143);
    let trap =
        "trap 'exit 5' TERM HUP; trap 'echo heard > heard' USR1; started; while :; do sleep 0.01; done";
    let running = user.hold("-k k", trap);
    send_to(&running, Signal::USR1);
    eventually("the command hears it", || user.file("heard").exists());
    assert_eq!(user.state("k"), "held");
    assert_eq!(end(running, Signal::HUP), 5);
    assert_eq!(user.state("k"), "free");
}

#[test]
fn while_the_lock_is_given_back() {
    let server = Server::start(Redis::default()).unwrap();
    let user = User::of(&server.url());
    let mut running = user.hold("-k k", "started; while ! [ -e go ]; do sleep 0.01; done; exit 3");
    server.pause().unwrap();
    let command = user.number("pid");
    fs::write(user.file("go"), "").unwrap();
    eventually("the command ends", || !runs(command));
    send_to(&running, Signal::TERM);
    server.resume().unwrap();
    assert_eq!(code(running.wait().unwrap()), 3);
    assert_eq!(user.state("k"), "free");
}

#[test]
fn what_was_ignored_stays_ignored() {
    let user = User::new();
    let mut shell = user.at_home("sh");
    shell.args([
        "-c",
        "trap '' HUP; exec lockattr run -k k -c 'kill -HUP $$; kill -HUP $PPID; sleep 0.2; exit 4'",
    ]);
    assert_eq!(code(shell.status().unwrap()), 4);
    // The exception is SIGCHLD, which is needed to get the child's exit status.
    let mut shell = user.at_home("bash");
    shell.args(["-c", "trap '' CHLD; exec lockattr run -k k -c 'exit 4'"]);
    assert_eq!(code(shell.status().unwrap()), 4);
}

/// The process IDs of the command and of its child.
fn family(user: &User) -> [i32; 2] {
    eventually("both have started", || user.file("inner").exists());
    [user.number("pid"), user.number("inner")]
}

const FAMILY: &str = "started; sh -c 'echo $$ > made; mv made inner; exec sleep 1000' & wait";

#[test]
fn a_killed_run_takes_all_with_it_and_frees_the_lock_with_its_lease() {
    let user = User::new();
    let running = user.hold("-k k --expires 2", FAMILY);
    let family = family(&user);
    assert_eq!(end(running, Signal::KILL), 137);
    eventually("all of them end", || !family.into_iter().any(runs));
    assert!(user.lockattr("run -k k -w 60 -- true").status().unwrap().success());
}

/// The watchdog's process ID. It is the run's only child apart from the command.
fn watchdog(run: &Child, command: i32) -> i32 {
    let parent = run.id().to_string();
    let is_child = |pid: &i32| {
        let status = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        status.rsplit_once(") ").is_some_and(|(_, fields)| fields.split(' ').nth(1) == Some(&parent))
    };
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let mut pids = processes.filter_map(|process| process.file_name().to_str()?.parse().ok());
    pids.find(|pid| *pid != command && is_child(pid)).unwrap()
}

#[test]
fn what_ends_the_run_leaves_its_watchdog() {
    let user = User::new();
    let running = user.hold("-k k", FAMILY);
    let family = family(&user);
    let watchdog = watchdog(&running, family[0]);
    // `pkill lockattr` matches `comm`, and with `-f`, `cmdline`.
    for name in ["comm", "cmdline"] {
        let name = format!("/proc/{watchdog}/{name}");
        eventually("it has a name of its own", || !fs::read_to_string(&name).unwrap().contains("lockattr"));
    }
    // systemd sends such signals to all processes of a service.
    for signal in [Signal::TERM, Signal::INT, Signal::HUP] {
        send(watchdog, signal);
    }
    assert_eq!(end(running, Signal::KILL), 137);
    eventually("all of them end", || !family.into_iter().chain([watchdog]).any(runs));
}

#[test]
fn a_killed_command_ends_the_run_and_what_it_left() {
    let user = User::new();
    let mut running = user.hold("-k k --kill-after 0.1", FAMILY);
    let [command, inner] = family(&user);
    send(command, Signal::KILL);
    assert_eq!(code(running.wait().unwrap()), 137);
    assert!(!runs(inner));
    assert_eq!(user.state("k"), "free");
}

#[test]
fn what_ends_soon_after_the_command_is_let_be() {
    let user = User::new();
    let text = "(sleep 0.3; echo written > late) & exit 0";
    let output = user.shell("-k k", text).output().unwrap();
    assert_eq!((code(output.status), &*output.stderr), (0, &b""[..]));
    assert!(user.file("late").exists());
}

#[test]
fn what_stays_behind_is_stopped_unless_it_has_a_session_of_its_own() {
    let user = User::new();
    let text = "sleep 1000 & echo $! > in; setsid sleep 1000 & echo $! > out; sleep 0.1; exit 0";
    let mut run = user.shell("-k k --kill-after 0.2", text);
    let run = run.stdout(Stdio::null()).stderr(fs::File::create(user.file("said")).unwrap());
    assert_eq!(code(run.status().unwrap()), 0);
    assert!(!runs(user.number("in")) && runs(user.number("out")));
    assert!(fs::read_to_string(user.file("said")).unwrap().contains("`setsid`"));
    send(user.number("out"), Signal::KILL);
}

#[test]
fn what_stays_behind_has_a_third_of_the_lease_at_most() {
    let user = User::new();
    let mut run = user.shell("-k k --expires 3 --kill-after 1h", "sleep 1000 & exit 0").spawn().unwrap();
    eventually("the run ends", || !runs(run.id().try_into().unwrap()));
    assert_eq!(code(run.wait().unwrap()), 0);
}
