//! Finds and runs the examples that Cargo has built beside this test.
//!
//! A profile's directory is `target/PROFILE`, or `target/TRIPLE/PROFILE` with `--target`. Up to Cargo 1.99, it has all
//! tests and libraries in `deps/`. Later versions give each a directory `build/PACKAGE/HASH/out/`.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

pub(crate) fn example(name: &str) -> Command {
    let path = profile_directory(&this_test()).join("examples").join(name);
    let path = path.with_extension(env::consts::EXE_EXTENSION);
    assert!(path.is_file(), "{} is missing; `cargo build --examples` builds it", path.display());
    Command::new(path)
}

pub(crate) fn successful_output_lines(name: &str, output: &Output) -> Vec<String> {
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{name}: {}\n{stdout}\n{stderr}", output.status);
    stdout.lines().map(str::to_owned).collect()
}

pub(crate) fn this_test() -> PathBuf {
    env::current_exe().unwrap()
}

pub(crate) fn profile_directory(test: &Path) -> PathBuf {
    let depth = if test.parent().unwrap().ends_with("deps") { 2 } else { 5 };
    test.ancestors().nth(depth).unwrap().to_owned()
}
