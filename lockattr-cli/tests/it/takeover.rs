//! A killed run keeps its key for as long as its job may run, and then the next run takes the key over.
#![cfg(target_os = "linux")]

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Child;

use rustix::process::Signal;

use crate::schedules::code_and_output;
use crate::servers::Server;
use crate::servers::redis::Redis;
use crate::support::{
    User, eventually, is_running, is_stopped, signal_child, signal_pid, terminate, watchdog_pid,
};

const DEFAULT_DIRECTORY: &str = "store.db-takeover";
const HANG: &str = "started; exec sleep 1000";

/// Closes the descriptor that it inherited, so only the watchdog protects it.
const CLOSE_DESCRIPTORS_AND_HANG: &str =
    "for fd in /proc/$$/fd/??; do fd=${fd##*/}; exec {fd}<&-; done; echo $$ > job; exec sleep 1000";

struct Holder {
    run: Child,
    command: i32,
    watchdog: i32,
}

impl Holder {
    /// Holds the key `k` with a lease that outlasts every wait in these tests.
    fn start(user: &User, options: &str, script: &str) -> Self {
        let run = user.start_holder(&format!("-k k --expires 60s {options}"), script);
        let command = user.wait_for_number("pid");
        let watchdog = watchdog_pid(&run, command);
        Self { run, command, watchdog }
    }

    fn kill_run(&mut self) {
        self.run.kill().unwrap();
        self.run.wait().unwrap();
    }

    fn kill_run_and_wait_for_job(mut self) {
        self.kill_run();
        wait_until_closed(self.watchdog);
        wait_until_closed(self.command);
    }
}

/// Waits until all threads of a process have exited. Its main thread may be a zombie before its files are closed.
fn wait_until_closed(pid: i32) {
    let count_threads = || fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    eventually("the process exits", || !is_running(pid) && count_threads() <= 1);
}

fn try_run(user: &User, options: &str) -> (i32, String) {
    code_and_output(&mut user.lockattr(&format!("run -n -k k {options} -- true")))
}

#[track_caller]
fn assert_held(user: &User, options: &str) {
    let (code, printed) = try_run(user, options);
    assert!(code == 1 && printed.contains("held by process"), "{code}: {printed}");
}

#[track_caller]
fn assert_runs_silently(user: &User, options: &str) {
    assert_eq!(try_run(user, options), (0, String::new()));
}

#[test]
fn the_next_run_takes_over_at_once_and_says_so_if_verbose() {
    let user = User::new();
    Holder::start(&user, "", HANG).kill_run_and_wait_for_job();
    assert_runs_silently(&user, "");
    Holder::start(&user, "", HANG).kill_run_and_wait_for_job();
    let (code, printed) = try_run(&user, "-v");
    assert!(code == 0 && printed.contains("taking over") && !printed.contains("warning"), "{printed}");
}

#[test]
fn a_waiting_run_starts_only_after_the_job_is_gone() {
    let user = User::new();
    fs::write(user.file("job.sh"), CLOSE_DESCRIPTORS_AND_HANG).unwrap();
    let mut holder = Holder::start(&user, "", "started; bash job.sh & wait");
    let job = user.wait_for_number("job");
    let files = fs::read_dir(format!("/proc/{}/fd", holder.watchdog)).unwrap();
    let mut paths = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
    assert!(paths.any(|path| path.to_string_lossy().contains(DEFAULT_DIRECTORY)));
    let is_gone = format!("! grep -qs '^State:.[RSD]' /proc/{job}/status");
    let mut next = user.run_script("-k k -w 30", &is_gone).spawn().unwrap();
    holder.kill_run();
    assert!(next.wait().unwrap().success());
}

#[test]
fn a_daemon_keeps_the_key_without_the_descriptor() {
    let user = User::new();
    fs::write(user.file("job.sh"), CLOSE_DESCRIPTORS_AND_HANG).unwrap();
    let mut holder = Holder::start(&user, "", "setsid -f bash job.sh; started; exec sleep 1000");
    let job = user.wait_for_number("job");
    holder.kill_run();
    wait_until_closed(holder.command);
    let while_running = code_and_output(&mut user.lockattr("run -w 1 -k k -- true"));
    signal_pid(job, Signal::KILL);
    assert_eq!(while_running.0, 1, "{}", while_running.1);
    wait_until_closed(holder.watchdog);
    assert_runs_silently(&user, "");
}

#[test]
fn a_job_that_survives_the_run_and_the_watchdog_keeps_the_key() {
    let user = User::new();
    // A script may use all descriptors up to 9.
    let script = "exec 3>&1 4>&1 5>&1 6>&1 7>&1 8>&1 9>&1
        setsid sh -c 'echo $$ > job; exec sleep 1000' & started; wait";
    let mut holder = Holder::start(&user, "", script);
    let job = user.wait_for_number("job");
    signal_pid(holder.watchdog, Signal::KILL);
    wait_until_closed(holder.watchdog);
    holder.kill_run();
    wait_until_closed(holder.command);
    assert_held(&user, "");
    signal_pid(job, Signal::KILL);
    wait_until_closed(job);
    assert_runs_silently(&user, "");
}

#[test]
fn a_stopped_run_keeps_the_key() {
    let user = User::new();
    let holder = Holder::start(&user, "", HANG);
    signal_child(&holder.run, Signal::STOP);
    eventually("the run stops", || is_stopped(holder.run.id().try_into().unwrap()));
    assert_held(&user, "");
    holder.kill_run_and_wait_for_job();
    assert_runs_silently(&user, "");
}

#[test]
fn no_takeover_or_a_lock_delay_on_either_side_waits_for_expiry() {
    for option in ["--no-takeover", "--lock-delay 1s"] {
        for (holder_options, next_options) in [(option, ""), ("", option)] {
            let user = User::new();
            Holder::start(&user, holder_options, HANG).kill_run_and_wait_for_job();
            assert_held(&user, next_options);
        }
    }
}

#[test]
fn redis_needs_a_directory_from_the_option_or_the_variable() {
    let server = Server::start(Redis::default()).unwrap();
    let user = User::with_url(&server.url());
    Holder::start(&user, "--takeover-dir leases", HANG).kill_run_and_wait_for_job();
    assert_held(&user, "");
    let with_variable = |options: &str| {
        let mut run = user.lockattr(&format!("run -n -k k {options} -- true"));
        code_and_output(run.env("LOCKATTR_TAKEOVER_DIR", "leases")).0
    };
    assert_eq!(with_variable("--no-takeover"), 1);
    assert_eq!(with_variable(""), 0);
}

#[test]
fn a_takeover_leaves_what_expiry_would() {
    for (options, expected_code) in
        [("--once-per 365d --rerun-failed", 0), ("--once-per 365d --skip-done", 1), ("--min-hold 1h", 0)]
    {
        let user = User::new();
        Holder::start(&user, options, HANG).kill_run_and_wait_for_job();
        let (code, printed) = try_run(&user, options);
        assert!(code == expected_code && !printed.contains("is held by"), "{options}: {code}: {printed}");
    }
}

#[test]
fn both_keys_of_a_killed_nested_run_are_taken_over() {
    let user = User::new();
    let script = "started; lockattr run -k inner -c 'echo $$ > job; exec sleep 1000'";
    let holder = Holder::start(&user, "", script);
    let job = user.wait_for_number("job");
    holder.kill_run_and_wait_for_job();
    assert!(!is_running(job));
    assert_eq!(code_and_output(&mut user.lockattr("run -k k -k inner -w 30 -- true")).0, 0);
}

#[test]
fn a_daemon_keeps_the_key_of_a_nested_run() {
    let user = User::new();
    fs::write(user.file("job.sh"), CLOSE_DESCRIPTORS_AND_HANG).unwrap();
    let script =
        "started; lockattr run -k inner -c 'setsid -f bash job.sh; echo $$ > inner; exec sleep 1000'";
    let mut holder = Holder::start(&user, "", script);
    user.wait_for_number("inner");
    let job = user.wait_for_number("job");
    holder.kill_run();
    let while_running = code_and_output(&mut user.lockattr("run -w 3 -k inner -- true"));
    signal_pid(job, Signal::KILL);
    assert_eq!(while_running.0, 1, "{}", while_running.1);
    assert_eq!(code_and_output(&mut user.lockattr("run -k k -k inner -w 30 -- true")).0, 0);
}

#[test]
fn an_unusable_directory_warns_only_if_the_user_named_it() {
    let user = User::new();
    // Even root cannot create a directory in place of a file.
    fs::write(user.file(DEFAULT_DIRECTORY), "").unwrap();
    assert_runs_silently(&user, "");
    let (code, printed) = try_run(&user, &format!("--takeover-dir {DEFAULT_DIRECTORY}"));
    assert_eq!((code, printed.matches("warning:").count()), (0, 1), "{printed}");
}

#[test]
fn a_read_only_directory_does_not_affect_a_run() {
    let user = User::new();
    fs::create_dir_all(user.file(DEFAULT_DIRECTORY)).unwrap();
    fs::set_permissions(user.file(DEFAULT_DIRECTORY), Permissions::from_mode(0o500)).unwrap();
    assert_runs_silently(&user, "");
    let holder = Holder::start(&user, "", HANG);
    assert_held(&user, "");
    terminate(holder.run);
}

#[test]
fn a_run_that_is_not_killed_leaves_no_file() {
    let user = User::new();
    assert_runs_silently(&user, "");
    assert_eq!(code_and_output(&mut user.run_script("-k k", "lockattr run -k inner -- false")).0, 1);
    let holder = Holder::start(&user, "", HANG);
    assert_held(&user, "");
    terminate(holder.run);
    assert_eq!(fs::read_dir(user.file(DEFAULT_DIRECTORY)).unwrap().count(), 0);
}

#[test]
fn operator_commands_and_tickets_create_no_directory() {
    let user = User::new();
    let script = "LOCKATTR_TICKET=$(lockattr acquire -k k); export LOCKATTR_TICKET
        lockattr renew; lockattr list; lockattr show k; lockattr release; lockattr doctor";
    for variable in ["", "leases"] {
        let mut shell = user.command("sh");
        let (code, printed) =
            code_and_output(shell.args(["-ec", script]).env("LOCKATTR_TAKEOVER_DIR", variable));
        assert_eq!(code, 0, "{printed}");
    }
    assert!(!user.file(DEFAULT_DIRECTORY).exists() && !user.file("leases").exists());
}

#[test]
fn the_outer_run_waits_for_the_work_of_a_killed_inner_run() {
    let user = User::new();
    fs::write(user.file("job.sh"), "sleep 1; kill -9 $1; sleep 1; touch finished").unwrap();
    let script = "lockattr run -k inner -c 'setsid -f sh job.sh $PPID; exec sleep 1000'";
    user.run_script("-k k", script).status().unwrap();
    assert!(user.file("finished").exists());
}
