//! Signals in each phase of a run, and the termination of the job's processes.

use std::fs;
use std::io::Read as _;
use std::net::TcpListener;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::servers::Server;
use crate::servers::redis::Redis;
use crate::support::{User, eventually, exit_code, is_running, signal_child, signal_pid, watchdog_pid};

/// Shorter than any wait in these tests, but long enough for a busy machine.
const MAX_EXIT_TIME: Duration = Duration::from_secs(15);

/// Sends the signal and returns the exit code.
fn signal_and_wait(mut child: Child, signal: Signal) -> i32 {
    let started = Instant::now();
    signal_child(&child, signal);
    let code = exit_code(child.wait().unwrap());
    assert!(started.elapsed() < MAX_EXIT_TIME, "it took {:?}", started.elapsed());
    code
}

#[test]
fn a_signal_interrupts_connecting() {
    // This server accepts connections and never responds.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let user = User::with_url(&format!("redis://{}", silent.local_addr().unwrap()));
    let child = user.lockattr("run -k k -w forever -- true").spawn().unwrap();
    let _silence = silent.accept().unwrap();
    assert_eq!(signal_and_wait(child, Signal::TERM), 143);
}

#[test]
fn a_signal_interrupts_the_wait() {
    let user = User::new();
    let holder = user.start_holder("-k k", "started; exec sleep 1000");
    for (signal, expected) in
        [(Signal::INT, 130), (Signal::TERM, 143), (Signal::HUP, 129), (Signal::QUIT, 131)]
    {
        let mut waiter =
            user.run_script("-k k -w forever", "echo ran > ran").stderr(Stdio::piped()).spawn().unwrap();
        // It prints a progress message after waiting for a second.
        waiter.stderr.as_mut().unwrap().read_exact(&mut [0; 10]).unwrap();
        assert_eq!(signal_and_wait(waiter, signal), expected);
    }
    signal_and_wait(holder, Signal::TERM);
    // The interrupted waiters left nothing that blocks the key.
    assert!(user.lockattr("run -n -k k -- true").status().unwrap().success());
    assert!(!user.file("ran").exists());
}

#[test]
fn signals_are_forwarded_to_the_command() {
    let user = User::new();
    assert_eq!(signal_and_wait(user.start_holder("-k k", "started; exec sleep 1000"), Signal::TERM), 143);
    let trap =
        "trap 'exit 5' TERM HUP; trap 'echo heard > heard' USR1; started; while :; do sleep 0.01; done";
    let running = user.start_holder("-k k", trap);
    signal_child(&running, Signal::USR1);
    eventually("the command hears it", || user.file("heard").exists());
    assert_eq!(user.state("k"), "held");
    assert_eq!(signal_and_wait(running, Signal::HUP), 5);
    assert_eq!(user.state("k"), "free");
}

#[test]
fn a_signal_does_not_interrupt_the_release() {
    let server = Server::start(Redis::default()).unwrap();
    let user = User::with_url(&server.url());
    let mut running = user.start_holder("-k k", "started; while ! [ -e go ]; do sleep 0.01; done; exit 3");
    server.pause().unwrap();
    let command = user.wait_for_number("pid");
    fs::write(user.file("go"), "").unwrap();
    eventually("the command ends", || !is_running(command));
    signal_child(&running, Signal::TERM);
    server.resume().unwrap();
    assert_eq!(exit_code(running.wait().unwrap()), 3);
    assert_eq!(user.state("k"), "free");
}

#[test]
fn a_cancelled_run_soon_gives_up_on_its_release() {
    let mut server = Server::start(Redis::default()).unwrap();
    let user = User::with_url(&server.url());
    let running = user.start_holder("-k k", "started; exec sleep 1000");
    server.kill().unwrap();
    assert_eq!(signal_and_wait(running, Signal::TERM), 143);
}

#[test]
fn ignored_signals_stay_ignored() {
    let user = User::new();
    let mut shell = user.command("sh");
    shell.args([
        "-c",
        "trap '' HUP; exec lockattr run -k k -c 'kill -HUP $$; kill -HUP $PPID; sleep 0.2; exit 4'",
    ]);
    assert_eq!(exit_code(shell.status().unwrap()), 4);
    // The exception is SIGCHLD, which is needed to get the child's exit status.
    let mut shell = user.command("bash");
    shell.args(["-c", "trap '' CHLD; exec lockattr run -k k -c 'exit 4'"]);
    assert_eq!(exit_code(shell.status().unwrap()), 4);
}

/// The process IDs of the command and of its child.
fn command_and_child_pids(user: &User) -> [i32; 2] {
    eventually("both have started", || user.file("inner").exists());
    [user.wait_for_number("pid"), user.wait_for_number("inner")]
}

const SCRIPT_WITH_CHILD: &str = "started; sh -c 'echo $$ > made; mv made inner; exec sleep 1000' & wait";

#[test]
fn killing_a_run_kills_its_job_and_the_lock_expires() {
    let user = User::new();
    let running = user.start_holder("-k k --expires 2 --no-takeover", SCRIPT_WITH_CHILD);
    let family = command_and_child_pids(&user);
    assert_eq!(signal_and_wait(running, Signal::KILL), 137);
    eventually("all of them end", || !family.into_iter().any(is_running));
    assert!(user.lockattr("run -k k -w 60 -- true").status().unwrap().success());
}

#[test]
fn the_watchdog_survives_signals_aimed_at_the_run() {
    let user = User::new();
    let running = user.start_holder("-k k", SCRIPT_WITH_CHILD);
    let family = command_and_child_pids(&user);
    let watchdog = watchdog_pid(&running, family[0]);
    // `pkill lockattr` matches `comm`, and with `-f`, `cmdline`.
    for name in ["comm", "cmdline"] {
        let name = format!("/proc/{watchdog}/{name}");
        eventually("it has a name of its own", || !fs::read_to_string(&name).unwrap().contains("lockattr"));
    }
    // systemd sends such signals to all processes of a service.
    for signal in [Signal::TERM, Signal::INT, Signal::HUP] {
        signal_pid(watchdog, signal);
    }
    assert_eq!(signal_and_wait(running, Signal::KILL), 137);
    eventually("all of them end", || !family.into_iter().chain([watchdog]).any(is_running));
}

#[test]
fn killing_the_command_ends_the_run_and_its_background_processes() {
    let user = User::new();
    let mut running = user.start_holder("-k k --kill-after 0.1", SCRIPT_WITH_CHILD);
    let [command, inner] = command_and_child_pids(&user);
    signal_pid(command, Signal::KILL);
    assert_eq!(exit_code(running.wait().unwrap()), 137);
    assert!(!is_running(inner));
    assert_eq!(user.state("k"), "free");
}

#[test]
fn a_short_lived_background_process_may_finish() {
    let user = User::new();
    let text = "(sleep 0.3; echo written > late) & exit 0";
    let output = user.run_script("-k k", text).output().unwrap();
    assert_eq!((exit_code(output.status), &*output.stderr), (0, &b""[..]));
    assert!(user.file("late").exists());
}

#[test]
fn background_processes_are_terminated_unless_they_use_setsid() {
    let user = User::new();
    let text = "tail -f /dev/null & echo $! > in; setsid sh -c 'echo $$ > out; exec sleep 1000' & \
                until [ -s out ]; do sleep 0.01; done";
    let mut run = user.run_script("-k k --kill-after 0.2", text);
    let run = run.stdout(Stdio::null()).stderr(fs::File::create(user.file("said")).unwrap());
    assert_eq!(exit_code(run.status().unwrap()), 75);
    assert!(!is_running(user.wait_for_number("in")) && is_running(user.wait_for_number("out")));
    assert!(fs::read_to_string(user.file("said")).unwrap().contains("`setsid -f`"));
    signal_pid(user.wait_for_number("out"), Signal::KILL);
}

#[test]
fn the_grace_period_is_capped_at_a_third_of_the_lease() {
    let user = User::new();
    let mut run =
        user.run_script("-k k --expires 3 --kill-after 1h", "tail -f /dev/null & exit 0").spawn().unwrap();
    eventually("the run ends", || !is_running(run.id().try_into().unwrap()));
    assert_eq!(exit_code(run.wait().unwrap()), 75);
}
