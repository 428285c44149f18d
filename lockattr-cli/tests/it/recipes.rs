//! Plays the fault that each shell recipe of the manual is for.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use rustix::process::Signal;

use crate::schedules::set_clock;
use crate::servers::Server;
use crate::servers::clock::preload;
use crate::servers::redis::Redis;
use crate::support::{BINARY, User, eventually, output_text, signal_child};

/// A page, with this build in place of the installed CLI, and a report that prints `ran`.
fn page(name: &str) -> String {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(name)).unwrap();
    text.replace("/usr/local/bin/lockattr", BINARY).replace("/srv/app/report.sh", "/bin/echo ran")
}

fn block_with(page: &str, words: &str) -> String {
    let block = page.split("```").skip(1).step_by(2).find(|block| block.contains(words));
    block.expect(words).split_once('\n').unwrap().1.to_owned()
}

fn write_script(user: &User, name: &str, script: &str) {
    fs::write(user.file(name), format!("#!/bin/sh\n{script}\n")).unwrap();
    fs::set_permissions(user.file(name), fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn a_signal_frees_the_deployments_lock_only_after_the_current_step() {
    let recipe = block_with(&page("cli.md"), "lockattr acquire --key deploy");
    for shell in ["sh", "bash"] {
        for signal in [Signal::TERM, Signal::HUP, Signal::INT] {
            let user = User::with_url("sqlite:locks.db");
            write_script(&user, "migrate", "touch migrating; while [ -e migrating ]; do sleep 0.05; done");
            write_script(&user, "deploy", "touch deployed");
            let mut script = user.command(shell).args(["-c", &recipe]).spawn().unwrap();
            eventually("the first step starts", || user.file("migrating").exists());

            signal_child(&script, signal);
            let rival = user.run_script("-k deploy -w 1", "true").output().unwrap();
            fs::remove_file(user.file("migrating")).unwrap();
            assert_eq!(rival.status.code(), Some(1), "{shell}, {signal:?}: {}", output_text(&rival));

            assert!(!script.wait().unwrap().success());
            assert_eq!(user.state("deploy"), "free", "{shell}, {signal:?}");
            assert!(!user.file("deployed").exists());
        }
    }
}

#[test]
fn the_nested_line_runs_without_the_cli_in_crons_path() {
    let page = page("guides/cron.md");
    let line = page.lines().find_map(|line| line.strip_prefix("30 2 * * * ")).unwrap();
    let nested = page.split_once("`… -- ").unwrap().1.split_once('`').unwrap().0;
    let script = format!("{} -- {nested}", line.rsplit_once(" -- ").unwrap().0);
    let user = User::new();
    set_clock(&user, "2027-01-11T02:30:01Z");

    let mut cron = user.command("/bin/sh");
    let output = preload(cron.args(["-c", &script]).env("PATH", ""), &user.file("")).output().unwrap();

    assert_eq!(output_text(&output), "ran\n");
}

#[test]
fn a_sourced_url_is_used_whole_or_stops_the_script() {
    let page = page("guides/cron.md");
    let script = block_with(&page, ". /etc/lockattr/env.sh").replace("/etc/lockattr/env.sh", "./env.sh");
    // The test runs at any hour.
    let script = script.replace("'30 2 * * *' --time-zone UTC", "365d").replace("-w 2h", "-w 10");
    let server = Server::start(Redis::default()).unwrap();
    let url = format!("{}?retention=168&replicas=0", server.url());
    let quoted = block_with(&page, "export LOCKATTR_URL='");
    let quoted = quoted.replace(quoted.split('\'').nth(1).unwrap(), &url);
    let run_on_new_host = |settings: &str| {
        let user = User::new();
        fs::write(user.file("env.sh"), settings).unwrap();
        user.command("sh").args(["-c", &script]).output().unwrap()
    };

    let lost = run_on_new_host(&quoted.replace('\'', ""));
    assert!(!lost.status.success() && lost.stdout.is_empty(), "{}", output_text(&lost));
    assert!(output_text(&lost).contains("LOCKATTR_URL"), "{}", output_text(&lost));

    // The second host's file lacks `export`, as systemd's would.
    let first = run_on_new_host(&quoted);
    let second = run_on_new_host(&quoted.replace("export ", ""));
    assert_eq!(first.stdout, b"ran\n", "{}", output_text(&first));
    assert!(second.status.success() && second.stdout.is_empty(), "{}", output_text(&second));

    let staging = run_on_new_host(&format!("{quoted}LOCKATTR_PREFIX=lockattr:staging:"));
    assert_eq!(staging.stdout, b"ran\n", "{}", output_text(&staging));
}

#[test]
fn the_unit_fails_if_its_file_does_not_set_the_url() {
    let unit = block_with(&page("guides/cron.md"), "[Service]");
    let setting = |name: &str| unit.lines().find_map(|line| line.strip_prefix(name)).expect(name);
    let (variable, value) = setting("Environment=").split_once('=').unwrap();
    let user = User::new();

    let output =
        user.command("sh").args(["-c", setting("ExecStart=")]).env(variable, value).output().unwrap();

    assert_eq!(output.status.code(), Some(64), "{}", output_text(&output));
    assert!(output.stdout.is_empty());
}

#[test]
fn a_command_by_hand_takes_no_local_lock_in_place_of_the_jobs() {
    let jobs = page("guides/operating-jobs.md").replace("./report.sh", "/bin/echo ran");
    let deployment = block_with(&page("cli.md"), "lockattr acquire --key deploy");
    let recipes = [block_with(&jobs, "--catch-up"), block_with(&jobs, "lockattr acquire"), deployment];
    for recipe in recipes {
        let user = User::new();

        let output = user.command("sh").args(["-c", &recipe]).output().unwrap();

        assert!(!output.status.success() && output.stdout.is_empty(), "{recipe}");
        assert!(output_text(&output).contains("LOCKATTR_URL"), "{}", output_text(&output));
        assert!(!user.file("lockattr/locks.db").exists(), "{recipe}");
    }
}

#[test]
fn a_ticket_is_released_although_the_url_was_not_exported() {
    let jobs = page("guides/operating-jobs.md");
    let release = jobs.split('`').find(|code| code.ends_with("lockattr release")).unwrap();
    let pause = block_with(&jobs, "lockattr acquire") + release;
    let deployment = block_with(&page("cli.md"), "lockattr acquire --key deploy");
    for (key, recipe) in [("report", pause), ("deploy", deployment)] {
        let user = User::with_url("sqlite:locks.db");
        write_script(&user, "migrate", "true");
        write_script(&user, "deploy", "true");
        let script = format!("LOCKATTR_URL=sqlite:locks.db\n{recipe}");

        let output = user.command("sh").args(["-c", &script]).env_remove("LOCKATTR_URL").output().unwrap();

        assert!(output.status.success(), "{}", output_text(&output));
        assert_eq!(user.state(key), "free");
    }
}
