//! Copies a fresh data directory, which takes a fraction of the time that a SQL server needs to initialize one.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use super::Failure;
use super::shared::{lock, user_directory};

/// Creates `data` by running `init`, or by copying what an earlier call with the same `program` created.
pub(super) fn init_or_copy(program: &Path, init: &mut Command, data: &Path) -> Result<(), Failure> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // Joining leaves an absolute path as it is.
    let mut files = std::env::split_paths(&path).map(|directory| fs::metadata(directory.join(program)));
    let file = files.find_map(Result::ok).ok_or("the server's program is not on the path")?;
    let name = format!("template-{}-{}", file.ino(), file.mtime());
    let template = user_directory()?.join(&name);
    let creating = lock(&format!("{name}.lock"))?;
    if template.exists() {
        drop(creating);
        return copy(&template, data);
    }
    run(init)?;
    // Renamed once it is complete, since the test may be killed at any time.
    let incomplete = template.with_extension("incomplete");
    fs::remove_dir_all(&incomplete).ok();
    copy(data, &incomplete)?;
    Ok(fs::rename(incomplete, template)?)
}

/// Keeps the owner and the permissions, which the servers check.
fn copy(from: &Path, to: &Path) -> Result<(), Failure> {
    run(Command::new("cp").arg("-Rp").arg(from).arg(to))
}

pub(super) fn run(command: &mut Command) -> Result<(), Failure> {
    let output = command.output()?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
}
