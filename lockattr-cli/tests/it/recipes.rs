//! Plays the fault that each shell recipe of the manual is for.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;

use crate::schedules::{code_and_output, set_clock};
use crate::servers::clock::preload;
use crate::support::{BINARY, User, eventually, output_text, signal_child};

const URL: &str = "sqlite:locks.db";
const FIRST_NIGHT: &str = "2027-01-11T02:30:01Z";

/// A page, with this build in place of the installed CLI, and its other files in the working directory.
fn page(name: &str) -> String {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(name)).unwrap();
    text.replace("/usr/local/bin/app-lockattr", "app-lockattr")
        .replace("app-lockattr", "./app-lockattr")
        .replace("/srv/app/", "./")
        .replace("/app/report.sh", "./report.sh")
        .replace("/backups/", "./")
        .replace("/usr/local/bin/lockattr", BINARY)
}

fn block_with(page: &str, words: &str) -> String {
    let block = page.split("```").skip(1).step_by(2).find(|block| block.contains(words));
    block.expect(words).split_once('\n').unwrap().1.to_owned()
}

fn write_script(user: &User, name: &str, script: &str) {
    fs::write(user.file(name), format!("#!/bin/sh\n{script}\n")).unwrap();
    fs::set_permissions(user.file(name), fs::Permissions::from_mode(0o755)).unwrap();
}

/// The commands of a page's crontab lines.
fn crontab(name: &str) -> Vec<String> {
    page(name).lines().filter_map(|line| line.strip_prefix("30 2 * * * ")).map(str::to_owned).collect()
}

fn wrapper() -> String {
    let script = block_with(&page("reference/cron.md"), "\"$@\"");
    script.replace(script.split('\'').nth(1).unwrap(), URL)
}

/// A user with the wrapper, and a report that prints `ran`, and fails while the file `broken` exists.
fn operator() -> User {
    let user = User::with_url(URL);
    write_script(&user, "app-lockattr", &wrapper());
    write_script(&user, "report.sh", "echo ran; [ ! -e broken ]");
    user
}

/// A shell without the user's URL, as under cron or `sudo`, on a host in UTC whose clock shows `time`.
fn shell_at(user: &User, time: &str, script: &str) -> Command {
    set_clock(user, time);
    let mut shell = user.command("/bin/sh");
    shell.args(["-c", script]).env("TZ", "UTC").env_remove("CRON_TZ").env_remove("LOCKATTR_URL");
    preload(&mut shell, &user.file(""));
    shell
}

#[track_caller]
fn assert_runs(command: &mut Command, code: i32) {
    let output = command.output().unwrap();
    assert_eq!(output.stdout, b"ran\n", "{}", output_text(&output));
    assert_eq!(output.status.code(), Some(code), "{}", output_text(&output));
}

#[track_caller]
fn assert_skips(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success() && output.stdout.is_empty(), "{}", output_text(&output));
}

#[track_caller]
fn successful_output(command: &mut Command) -> String {
    let (code, text) = code_and_output(command);
    assert_eq!(code, 0, "{text}");
    text
}

#[test]
fn a_signal_frees_the_deployments_lock_only_after_the_current_step() {
    let recipe = block_with(&page("reference/cli.md"), "lockattr acquire --key deploy");
    for shell in ["sh", "bash"] {
        for signal in [Signal::TERM, Signal::HUP, Signal::INT] {
            let user = operator();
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
fn the_deployment_locks_the_wrappers_store() {
    let recipe = block_with(&page("reference/cli.md"), "lockattr acquire --key deploy");
    let user = operator();
    write_script(&user, "migrate", "true");
    write_script(&user, "deploy", "./app-lockattr show deploy");

    let text = successful_output(user.command("sh").args(["-c", &recipe]).env_remove("LOCKATTR_URL"));

    assert!(text.contains("is held"), "{text}");
    assert_eq!(user.state("deploy"), "free");
}

#[test]
fn the_crontab_and_the_unit_need_no_environment() {
    let page = page("reference/cron.md");
    let line = crontab("reference/cron.md").remove(0);
    let inner = page.split_once("`… -- ").unwrap().1.split_once('`').unwrap().0;
    let nested = format!("{} -- {inner}", line.rsplit_once(" -- ").unwrap().0);
    let unit = page.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap().to_owned();

    for script in [line, nested, unit] {
        let user = operator();

        // A host in another zone must not run the job at its own 02:30.
        let (code, text) =
            code_and_output(shell_at(&user, "2027-01-11T01:30:01Z", &script).env("TZ", "Europe/Berlin"));
        assert!(code == 64 && text.contains("--time-zone"), "{text}");

        assert_runs(shell_at(&user, FIRST_NIGHT, &script).env("PATH", ""), 0);
        assert_skips(&mut shell_at(&user, "2027-01-11T02:35:00Z", &script));
    }
}

#[test]
fn only_the_wrapper_chooses_the_prefix() {
    let line = crontab("reference/cron.md").remove(0);
    let user = operator();
    assert_runs(&mut shell_at(&user, FIRST_NIGHT, &line), 0);
    assert_skips(shell_at(&user, "2027-01-11T02:35:00Z", &line).env("LOCKATTR_PREFIX", "stray:"));

    write_script(&user, "app-lockattr", &wrapper().replace("''", "'lockattr:staging:'"));
    assert_runs(&mut shell_at(&user, "2027-01-11T02:40:00Z", &line), 0);
}

/// The guide's script, with stand-ins for its programs.
fn install_backup_script(user: &User) {
    let script =
        block_with(&page("reference/cron.md"), "pg_dump").replace("pg_", "./pg_").replace("ssh", "./ssh");
    fs::write(user.file("report.sh"), script).unwrap();
    write_script(user, "ssh", "touch tunnel; exec sleep 1000");
    write_script(user, "pg_isready", "rm tunnel 2>/dev/null");
}

#[test]
fn all_of_the_cron_guides_advice_works_together() {
    let page = page("reference/cron.md");
    let advice = |start: &str| page.split('`').find(|code| code.starts_with(start)).expect(start);
    let options = ["--time-zone ", "--rerun-failed", "--expires ", "--max-hold ", "--kill-after ", "--wait "]
        .map(advice);
    // Only root can change its groups.
    let is_root = rustix::process::geteuid().is_root();
    let setpriv = if is_root { advice("setpriv").replace(" app", " root") } else { String::new() };
    let line = format!(
        "{} {} {} {}",
        crontab("reference/cron.md")[0].split_once(" -- ").unwrap().0,
        options.join(" "),
        advice("… ").replace('…', "").replace("./report.sh", &format!("{setpriv} ./report.sh")),
        advice("2>&1").replace("logger", "./logger")
    );

    let user = operator();
    install_backup_script(&user);
    write_script(&user, "logger", "cat > syslog");
    for (time, dump, logged) in [
        ("2027-01-11T01:30:01Z", "echo rows", ""),
        ("2027-01-12T01:30:01Z", "exit 3", "lockattr: job report failed with exit code 3\n"),
    ] {
        write_script(&user, "pg_dump", dump);
        assert_eq!(successful_output(&mut shell_at(&user, time, &line)), "");

        assert_eq!(fs::read_to_string(user.file("syslog")).unwrap(), logged);
        assert_eq!(successful_output(user.command("gzip").args(["-dc", "shop.gz"])), "rows\n");
    }
}

#[test]
fn a_standby_or_failed_dump_keeps_the_backup() {
    let line = crontab("reference/cron.md").remove(0);
    let user = operator();
    install_backup_script(&user);

    for (time, dump, expected) in [
        (FIRST_NIGHT, "echo rows", 0),
        ("2027-01-11T02:35:00Z", "echo standby", 0),
        ("2027-01-12T02:30:01Z", "exit 3", 3),
    ] {
        write_script(&user, "pg_dump", dump);
        let (code, text) = code_and_output(&mut shell_at(&user, time, &line));

        assert_eq!(code, expected, "{text}");
        assert_eq!(successful_output(user.command("gzip").args(["-dc", "shop.gz"])), "rows\n");
    }
}

#[test]
fn the_cronjobs_retry_repeats_a_failed_run() {
    let manifest = block_with(&page("reference/cron.md"), "kind: CronJob");
    let field = |name: &str| {
        let value = manifest.lines().find_map(|line| line.trim().strip_prefix(name)).expect(name);
        value.replace(['[', ']', ','], "")
    };
    let pod = format!("LOCKATTR_URL={URL} {} {}", field("command: "), field("args: "));
    assert!(pod.contains(&format!("{} --time-zone {}", field("schedule: "), field("timeZone: "))), "{pod}");
    let user = operator();

    fs::write(user.file("broken"), "").unwrap();
    assert_runs(&mut shell_at(&user, FIRST_NIGHT, &pod), 1);

    fs::remove_file(user.file("broken")).unwrap();
    assert_runs(&mut shell_at(&user, "2027-01-11T02:35:00Z", &pod), 0);

    let monitor = "./app-lockattr show report --succeeded-within 25h";
    successful_output(&mut shell_at(&user, "2027-01-11T09:00:00Z", monitor));
}

#[test]
fn a_job_and_its_equivalent_run_share_their_runs() {
    let options = "--time-zone UTC --rerun-failed -w 2h --max-hold 1h";
    let run = format!(
        "{BINARY} run -k report --once-per '30 2 * * *' {options} --skip-done --wait-for-children -- ./report.sh"
    );
    let job = format!("{BINARY} job report '30 2 * * *' {options} -- ./report.sh");
    for (first, second) in [(&run, &job), (&job, &run)] {
        let user = operator();
        let call = |time: &str, line: &str| shell_at(&user, time, &format!("LOCKATTR_URL={URL} {line}"));

        fs::write(user.file("broken"), "").unwrap();
        assert_runs(&mut call(FIRST_NIGHT, first), 1);

        fs::remove_file(user.file("broken")).unwrap();
        assert_runs(&mut call("2027-01-11T02:35:00Z", second), 0);
        assert_skips(&mut call("2027-01-11T02:40:00Z", first));

        // A host whose cron fires in another zone is warned, and takes no run from the others.
        let early = successful_output(call("2027-01-12T01:30:01Z", first).env("TZ", "Europe/Berlin"));
        assert!(early.starts_with("lockattr: warning:") && !early.contains("ran\n"), "{early}");
        assert_runs(&mut call("2027-01-12T02:30:01Z", first), 0);
    }
}

#[test]
fn a_paused_night_is_run_by_hand() {
    let jobs = page("guide/operating-jobs.md")
        .replace("\nlockattr ", "\n./app-lockattr ")
        .replace("`lockattr ", "`./app-lockattr ");
    let steps = block_with(&jobs, "lockattr pause");
    let [pause, show, resume]: [&str; 3] = steps.lines().collect::<Vec<_>>().try_into().unwrap();
    let by_hand = block_with(&jobs, "--catch-up");
    let reopen = jobs.split('`').find(|code| code.ends_with("lockattr reopen report")).unwrap();
    // A paused job would stand by for an hour.
    let line = crontab("reference/cron.md")[0].replace(" -- ", " --wait 0 -- ");
    let user = operator();
    assert_runs(&mut shell_at(&user, FIRST_NIGHT, &line), 0);

    successful_output(&mut shell_at(&user, "2027-01-11T09:00:00Z", pause));
    assert_skips(&mut shell_at(&user, "2027-01-12T02:30:01Z", &line));
    let text = successful_output(&mut shell_at(&user, "2027-01-12T08:00:00Z", show));
    assert!(text.contains("paused"), "{text}");

    successful_output(&mut shell_at(&user, "2027-01-12T09:00:00Z", resume));
    assert_runs(&mut shell_at(&user, "2027-01-12T10:00:00Z", &by_hand), 0);
    assert_skips(&mut shell_at(&user, "2027-01-12T11:00:00Z", &by_hand));

    successful_output(&mut shell_at(&user, "2027-01-12T12:00:00Z", reopen));
    assert_runs(&mut shell_at(&user, "2027-01-12T13:00:00Z", &by_hand), 0);
    assert_runs(&mut shell_at(&user, "2027-01-13T02:30:01Z", &line), 0);
}
