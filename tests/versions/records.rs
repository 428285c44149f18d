//! Records that a process of one version leaves behind read the same in the other, and keep it out.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::IS_WORKER;
use crate::servers::Failure;

pub(crate) fn check(store: &str, url: &str, old: &Path, new: &Path) -> Result<(), Failure> {
    for (key, writer, reader) in [("upgrade", old, new), ("rollback", new, old)] {
        let run = |worker: &Path, way: &str| -> Result<String, Failure> {
            let output = Command::new(worker)
                .args([url, key, way])
                .env(IS_WORKER, "")
                .stderr(Stdio::inherit())
                .output()?;
            if !output.status.success() {
                return Err(format!("{store}, {key}: `{way}` failed").into());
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
