//! Jobs that leave the command's process group, as they do under `timeout`.

use std::fs;
use std::process::Child;

use rustix::process::Signal;

use crate::support::{User, eventually, exit_code, is_running, signal_child, signal_pid};

/// Exits only after SIGTERM and once the file `go` exists.
const JOB_SCRIPT: &str = "trap 'touch terminated' TERM; echo $$ > job
    until [ -e terminated ] && [ -e go ]; do sleep 0.02; done";

/// Returns the run and the job's process id.
fn start_job(user: &User, options: &str, command: &str) -> (Child, i32) {
    fs::write(user.file("job.sh"), JOB_SCRIPT).unwrap();
    (user.run_script(options, command).spawn().unwrap(), user.wait_for_number("job"))
}

#[test]
fn sigterm_reaches_the_job_and_the_lock_outlasts_it() {
    for command in ["timeout -k 100 100 sh job.sh; exit", "env -i timeout -k 100 100 sh job.sh; exit"] {
        let user = User::new();
        let (mut run, job) = start_job(&user, "-k k --expires 1h --kill-after 10m", command);
        signal_child(&run, Signal::TERM);
        eventually("the job gets SIGTERM", || user.file("terminated").exists());
        assert_eq!(user.state("k"), "held");
        fs::write(user.file("go"), "").unwrap();
        assert_eq!(exit_code(run.wait().unwrap()), 143);
        assert!(!is_running(job));
        assert_eq!(user.state("k"), "free");
    }
}

#[test]
fn the_watchdog_kills_the_job_of_a_killed_run() {
    let user = User::new();
    let (mut run, job) = start_job(&user, "-k k", "timeout -k 100 100 sh job.sh; exit");
    let (mut neighbour, other_job) = start_job(&User::new(), "-k k", "timeout -k 100 100 sh job.sh; exit");
    signal_child(&run, Signal::KILL);
    run.wait().unwrap();
    eventually("the job is killed", || !is_running(job));
    assert!(is_running(other_job));
    signal_child(&neighbour, Signal::KILL);
    neighbour.wait().unwrap();
}

#[test]
fn a_lost_lock_stops_the_job() {
    let user = User::new();
    let (mut run, job) =
        start_job(&user, "-k k --expires 6 --kill-after 0.2", "timeout -k 100 100 sh job.sh; exit");
    let token = &user.show("k")["token"];
    assert!(user.lockattr(&format!("break k --token {token}")).output().unwrap().status.success());
    assert_eq!(exit_code(run.wait().unwrap()), 75);
    assert!(!is_running(job));
}

#[test]
fn a_job_left_in_the_background_is_stopped_before_the_release() {
    let user = User::new();
    let command = "timeout -k 100 100 sh job.sh & until [ -s job ]; do sleep 0.02; done";
    let (mut run, job) = start_job(&user, "-k k --kill-after 0.2", command);
    assert_eq!(exit_code(run.wait().unwrap()), 75);
    assert!(!is_running(job));
}

/// The real programs need root. Like them, this shell of the same name waits for a child in a new session.
#[test]
fn work_under_su_ends_before_its_lock() {
    for (program, code) in [("su", 143), ("runuser", 75)] {
        let user = User::new();
        let command = format!(
            "ln -s /bin/sh {program}; ./{program} -c 'setsid env -i timeout -s KILL 100 sh job.sh; exit'"
        );
        let (mut run, job) = start_job(&user, "-k k --expires 6 --kill-after 0.2", &command);

        if code == 143 {
            signal_child(&run, Signal::TERM);
        } else {
            let token = &user.show("k")["token"];
            assert!(user.lockattr(&format!("break k --token {token}")).output().unwrap().status.success());
        }

        assert_eq!(exit_code(run.wait().unwrap()), code);
        assert!(!is_running(job), "{program}");
    }
}

#[test]
fn work_under_su_is_killed_with_its_run() {
    let mut commands = vec![
        "-- ./su su.sh", "-- env ./runuser su.sh", "-c 'exec ./su su.sh'", "-- sh -c '. ./script.sh; exit'",
    ];
    if rustix::process::geteuid().is_root() {
        commands.extend(["-- su -s /bin/sh -c 'sh job.sh'", "-- env su -s /bin/sh -c 'sh job.sh'"]);
    }

    for command in commands {
        let user = User::new();
        for program in ["su", "runuser"] {
            std::os::unix::fs::symlink("/bin/sh", user.file(program)).unwrap();
        }
        // Like the real programs, it survives the SIGHUP that the kernel sends to a stopped, orphaned group.
        fs::write(user.file("su.sh"), "trap '' HUP; setsid env -i timeout -s KILL 100 sh job.sh; exit")
            .unwrap();
        fs::write(user.file("script.sh"), "./su su.sh").unwrap();
        fs::write(user.file("job.sh"), "echo $$ > job; exec sleep 100").unwrap();
        let mut run = user.shell(&format!("run -k k {command}")).spawn().unwrap();
        let job = user.wait_for_number("job");

        run.kill().unwrap();
        run.wait().unwrap();
        eventually(command, || !is_running(job));
    }
}

#[test]
fn a_daemon_that_detaches_late_survives_and_holds_no_key() {
    for options in ["", "--wait-for-children"] {
        let user = User::new();
        let command = "(sleep 0.3; exec setsid sh -c 'echo $$ > job; exec sleep 100') &";
        let (mut run, daemon) =
            start_job(&user, &format!("-k k --expires 1h --kill-after 10m {options}"), command);

        eventually("the key is released", || user.state("k") == "free");
        assert!(run.wait().unwrap().success() && is_running(daemon), "{options}");
        signal_pid(daemon, Signal::KILL);
    }
}

/// Like the real `su`, this repeats SIGTERM to its child. The delay keeps the kernel from merging the two signals.
const FORWARDING_SU: &str = "setsid sh job.sh & trap \"sleep 0.2; kill $!\" TERM; wait; wait";

#[test]
fn a_script_below_a_forwarding_program_gets_one_sigterm() {
    // The clean-up outlasts the two seconds after which the real programs kill their child.
    let script = "trap 'echo term >> events' TERM
        until [ -e events ]; do sleep 0.02; done; sleep 3; echo cleaned >> events";
    let mut commands = vec![
        // This run cannot forward the signal.
        "trap '' TERM; lockattr run -k inner -- env --default-signal sh job.sh",
        "ln -s /bin/sh su; ./su su.sh",
        "lockattr run -k inner -- sh job.sh",
    ];
    if rustix::process::geteuid().is_root() {
        commands.extend(["su -s /bin/sh -c 'exec sh job.sh'", "/sbin/runuser -u root -- sh job.sh"]);
    }

    for command in commands {
        let user = User::new();
        fs::write(user.file("job.sh"), script).unwrap();
        fs::write(user.file("su.sh"), FORWARDING_SU).unwrap();
        let output = user.run_script("-k k --max-hold 5 --kill-after 20", command).output().unwrap();

        assert_eq!(exit_code(output.status), 75, "{command}");
        assert_eq!(fs::read_to_string(user.file("events")).unwrap(), "term\ncleaned\n", "{command}");
    }
}

/// `runuser -u` leaves its child in the command's group.
#[test]
fn a_forwarded_sigterm_reaches_a_script_under_su_once() {
    let script =
        "trap 'echo term >> events' TERM; echo $$ > job; until [ -e events ]; do sleep 0.02; done; sleep 1";
    for su in [FORWARDING_SU, FORWARDING_SU.trim_start_matches("setsid")] {
        let user = User::new();
        fs::write(user.file("job.sh"), script).unwrap();
        fs::write(user.file("su.sh"), su).unwrap();
        let run = user.run_script("-k k", "ln -s /bin/sh su; exec ./su su.sh").spawn().unwrap();
        user.wait_for_number("job");

        crate::support::terminate(run);
        assert_eq!(fs::read_to_string(user.file("events")).unwrap(), "term\n", "{su}");
    }
}
