//! Whole programs that one test crate cannot contain: other editions, every lint of clippy, forbidden lints, another
//! name for the crate, and no locker. They are compiled against the library that this test was built with.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

#[test]
fn the_expansion_compiles_and_runs_in_every_edition() {
    for edition in ["2018", "2021", "2024"] {
        TestProgram::new("editions", edition).compile_and_run();
    }
    for edition in ["2018", "2021"] {
        TestProgram::new("older_editions", edition).compile_and_run();
    }
}

#[test]
fn no_lint_fires_because_of_the_attribute() {
    for edition in ["2021", "2024"] {
        for file in ["explicit_returns", "large_error"] {
            let output = TestProgram::new(file, edition).clippy();
            assert!(output.status.success(), "{file} {edition}: {}", stderr(&output));
        }
    }
}

#[test]
#[ignore = "each release of clippy adds lints; `ci/test.sh` runs it on the pinned compiler"]
fn no_optional_lint_fires_because_of_the_attribute() {
    for edition in ["2021", "2024"] {
        let output = TestProgram::new("quiet_lints", edition).clippy();
        assert!(output.status.success(), "{edition}: {}", stderr(&output));
    }
}

#[test]
fn the_expansion_compiles_where_lints_are_forbidden() {
    TestProgram::new("forbidden_lints", "2024").compile_and_run();
}

#[test]
fn lints_on_the_users_code_still_fire() {
    let output = TestProgram::new("loud_lints", "2024").clippy();
    let errors = stderr(&output);
    for lint in ["missing_errors_doc", "clone_on_copy", "unused_mut", "dead_code", "unused_must_use"] {
        let at = format!("// {lint}");
        let source = include_str!("loud_lints.rs");
        let line = source.lines().position(|line| line.ends_with(&at)).unwrap() + 1;
        assert!(errors.contains(&format!("loud_lints.rs:{line}:")), "{lint} is not reported in {errors}");
    }
}

#[test]
fn the_warning_about_an_unbound_guard_names_a_binding_that_keeps_the_lock() {
    let errors = stderr(&TestProgram::new("unbound_guard", "2024").clippy());
    assert!(
        errors.contains("as in `let _guard = …`") && errors.contains("as in `let _campaign = …`"),
        "{errors}"
    );
}

#[cfg(feature = "cron")]
#[test]
fn the_error_about_a_job_names_its_wrong_return_type() {
    let errors = stderr(&TestProgram::new("job_result", "2024").clippy());
    for returned in ["`()`", "`std::result::Result<u64,"] {
        let message = format!("must return `Result<(), E>`, but this one returns {returned}");
        assert!(errors.contains(&message), "{errors}");
    }
    assert!(!errors.contains("pinning"), "{errors}");
}

#[test]
fn the_expansion_works_with_a_renamed_crate_and_no_prelude() {
    TestProgram { name: "locks", ..TestProgram::new("renamed", "2024") }.compile_and_run();
}

#[test]
fn without_a_locker_a_call_fails() {
    TestProgram::new("not_installed", "2024").compile_and_run();
}

#[test]
#[ignore = "it reads MIR, which is unstable; `ci/test.sh` runs it on the pinned compiler"]
fn coverage_sees_the_branches_of_a_locked_body() {
    for edition in ["2021", "2024"] {
        let mut rustc = TestProgram::new("coverage", edition).command("rustc");
        let output =
            rustc.args(["--crate-type=lib", "--emit=mir=-", "-Cinstrument-coverage"]).output().unwrap();
        assert!(output.status.success(), "{}", stderr(&output));
        let mir = String::from_utf8_lossy(&output.stdout);
        let regions: String = mir.lines().filter(|line| line.trim_start().starts_with("coverage ")).collect();
        for (line, number) in include_str!("coverage.rs").lines().zip(1..) {
            assert!(!line.ends_with("// measured") || regions.contains(&format!(".rs:{number}:")), "{line}");
        }
    }
}

/// A program in `tests/it/compile/`.
#[derive(Clone, Copy)]
struct TestProgram {
    file: &'static str,
    edition: &'static str,
    /// The name under which the program imports the library.
    name: &'static str,
}

impl TestProgram {
    fn new(file: &'static str, edition: &'static str) -> Self {
        Self { file, edition, name: "lockattr" }
    }

    /// Compiles it without a warning and runs it.
    fn compile_and_run(self) {
        let program = self.output_path();
        let compiled = self.command("rustc").arg("-Cdebuginfo=0").arg("-o").arg(&program).output().unwrap();
        assert!(compiled.status.success(), "{} {}: {}", self.file, self.edition, stderr(&compiled));
        let run = Command::new(&program).output().unwrap();
        assert!(run.status.success(), "{} {}: {}", self.file, self.edition, stderr(&run));
    }

    fn clippy(self) -> Output {
        let mut command = self.command("clippy-driver");
        command
            .arg("--emit=metadata")
            .arg("-o")
            .arg(self.output_path())
            .output()
            .expect("clippy is installed")
    }

    fn command(self, tool: &str) -> Command {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/compile").join(self.file);
        // With a directory for each dependency, the arguments could exceed the length of a command on Windows.
        let arguments = self.output_path().with_extension("arguments");
        fs::write(&arguments, crate::built::rustc_arguments(self.name).join("\n")).unwrap();
        let mut command = Command::new(tool);
        command
            .args(["--edition", self.edition, "--crate-name", "input", "-Dwarnings"])
            .arg(source.with_extension("rs"))
            .arg(format!("@{}", arguments.display()));
        command
    }

    fn output_path(self) -> PathBuf {
        Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{}-{}", self.file, self.edition))
    }
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}
