//! Records that one version writes read the same in the other, and block its acquisitions.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::IS_WORKER_VAR;
use crate::race::race_exclusive;
use crate::servers::{Failure, Server, nats};

pub(crate) fn check(store: &str, url: &str, old: &Path, new: &Path) -> Result<(), Failure> {
    for (key, writer, reader) in [("upgrade", old, new), ("rollback", new, old)] {
        let run = |worker: &Path, scenario: &str| -> Result<String, Failure> {
            let output = Command::new(worker)
                .args([url, key, scenario])
                .env(IS_WORKER_VAR, "")
                .stderr(Stdio::inherit())
                .output()?;
            if !output.status.success() {
                return Err(format!("{store}, {key}: `{scenario}` failed").into());
            }
            Ok(String::from_utf8(output.stdout)?)
        };
        let (written, read) = (run(writer, "write records")?, run(reader, "read records")?);
        if written.is_empty() || written != read {
            return Err(format!("{store}, {key}: wrote\n{written}but read\n{read}").into());
        }
        println!("{store:<9} {key}: {} stored locks read the same and stay valid", read.lines().count());
    }
    Ok(())
}

/// The older release lists no waitlist, and removes it along with its key's record. The store must be empty.
pub(crate) fn check_waitlist(store: &str, url: &str, old: &Path, new: &Path) -> Result<(), Failure> {
    race_exclusive(&[new; 4], url, "contended", Duration::from_millis(500))?;
    let output =
        Command::new(old).args([url, "", &format!("sweep {store}")]).stderr(Stdio::inherit()).output()?;
    let report = String::from_utf8(output.stdout)?;
    if report != "0 listed, 2 removed\n" {
        return Err(format!("{store}: of a free key and its waitlist, {report}").into());
    }
    print!("{store:<9} a free key and its waitlist: {report}");
    Ok(())
}

/// Returns what the worker has printed, or an error if it fails.
pub(crate) fn run_worker(worker: &Path, arguments: [&str; 3]) -> Result<String, Failure> {
    let output =
        Command::new(worker).args(arguments).env(IS_WORKER_VAR, "").stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(format!("`{}` failed in {}", arguments[2], worker.display()).into());
    }
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// Each version reads, acquires and collects the other's one-off rows, which are marked to be forgotten early. The
/// store must be empty.
pub(crate) fn check_one_off_rows(store: &str, url: &str, old: &Path, new: &Path) -> Result<(), Failure> {
    let run = |worker: &Path, key: &str, scenario: &str| run_worker(worker, [url, key, scenario]);
    for (key, writer, reader) in [("upgrade", old, new), ("rollback", new, old)] {
        let stored_key = format!("one-off:{key}");
        run(writer, &format!("{key}:collected"), "use once")?;
        let first: u64 = run(writer, key, "use once")?.parse()?;

        let written = run(writer, &stored_key, "inspect")?;
        let read = run(reader, &stored_key, "inspect")?;
        if read != written || !read.starts_with("Free") {
            return Err(format!("{store}, {key}: a one-off row was {written}, but read as {read}").into());
        }

        let second: u64 = run(reader, key, "use once")?.parse()?;
        let report = run(reader, "", &format!("sweep {store}"))?;
        if second <= first || report != "0 listed, 2 removed" {
            return Err(format!(
                "{store}, {key}: a one-off row had tokens {first} and {second}, and {report}"
            )
            .into());
        }
        println!("{store:<9} {key}: one-off rows were read, acquired and collected");
    }
    Ok(())
}

/// Both versions mark a one-off record with a TTL of zero. Only the stored bytes show that before an hour has passed.
pub(crate) fn check_marks_on_nats(server: &Server, old: &Path, new: &Path) -> Result<(), Failure> {
    const TTL_FIELD: usize = 8;
    for (id, worker) in [("old", old), ("new", new)] {
        run_worker(worker, [&server.url(), id, "use once"])?;
        let query = format!(r#"{{"last_by_subj":"$KV.locks.one-off=3A{id}"}}"#);
        let response =
            nats::request(server.endpoint.address(), "$JS.API.STREAM.MSG.GET.KV_locks", "", &query)?;
        let response: serde_json::Value = serde_json::from_str(&response)?;
        let data = response["message"]["data"].as_str().ok_or("the one-off record is missing")?;

        let record = String::from_utf8(
            data_encoding::BASE64.decode(data.as_bytes()).map_err(|error| error.to_string())?,
        )?;
        if record.split(' ').nth(TTL_FIELD) != Some("0") {
            return Err(format!("nats: the {id} version's one-off record is not marked: {record}").into());
        }
    }
    println!("nats      mixed  one-off records have the same mark");
    Ok(())
}

/// Each version takes over the leases in a journal that the other has left.
pub(crate) fn check_journals(store: &str, url: &str, old: &Path, new: &Path) -> Result<(), Failure> {
    for (key, dead, successor) in [("upgrade:journal", old, new), ("rollback:journal", new, old)] {
        let directory = tempfile::tempdir()?;
        for (worker, scenario) in [(dead, "write records"), (successor, "take over")] {
            let mut command = Command::new(worker);
            command.args([url, key, scenario]).env(IS_WORKER_VAR, "").stdout(Stdio::null());
            if !command.env("LOCKATTR_TAKEOVER_DIR", directory.path().join("journals")).status()?.success() {
                return Err(format!("{store}, {key}: `{scenario}` failed").into());
            }
        }
        println!("{store:<9} {key}: a lock, readers and permits were taken over");
    }
    Ok(())
}
