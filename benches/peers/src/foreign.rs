//! Installs the libraries of other languages with the languages' own tools, in a directory below the target
//! directory.
//!
//! A library that cannot be installed is skipped, and the reason is reported.

use std::fs;
use std::path::{Path, PathBuf};
use std::process;

use lockattr_peers::Failure;
use tokio::process::Command;

const REQUIREMENTS: &str = include_str!("../foreign/requirements.txt");
const PACKAGE: &str = include_str!("../foreign/package.json");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Language {
    Rust,
    Python,
    JavaScript,
}

/// The directory of each language's libraries, or the reason why it is missing.
#[derive(Debug)]
pub(crate) struct Foreign {
    python: Result<PathBuf, String>,
    javascript: Result<PathBuf, String>,
}

impl Foreign {
    /// Installs the libraries of the languages that are needed, unless an earlier run has installed them.
    pub(crate) fn install(directory: &Path, languages: &[Language]) -> Self {
        let installed = |language, install: fn(&Path) -> Result<(), Failure>, wanted| {
            if !languages.contains(&language) {
                return Err("it was not requested".to_owned());
            }
            let directory = directory.join(format!("{language:?}"));
            let stamp = directory.join("installed");
            if fs::read_to_string(&stamp).ok().as_deref() != Some(wanted) {
                println!("installing the libraries for {language:?}");
                fs::remove_dir_all(&directory).ok();
                let made = fs::create_dir_all(&directory).map_err(Failure::from);
                made.and_then(|()| install(&directory)).map_err(|error| error.to_string())?;
                fs::write(stamp, wanted).map_err(|error| error.to_string())?;
            }
            Ok(directory)
        };
        Self {
            python: installed(Language::Python, python, REQUIREMENTS),
            javascript: installed(Language::JavaScript, javascript, PACKAGE),
        }
    }

    pub(crate) fn command(&self, language: Language) -> Result<Command, Failure> {
        let workers = Path::new(env!("CARGO_MANIFEST_DIR")).join("foreign");
        if language == Language::Python {
            let mut command = Command::new(self.python.clone()?.join("bin/python"));
            command.arg(workers.join("worker.py"));
            return Ok(command);
        }
        let mut command = Command::new("node");
        command
            .env("NODE_PATH", self.javascript.clone()?.join("node_modules"))
            .arg(workers.join("worker.js"));
        Ok(command)
    }
}

fn python(directory: &Path) -> Result<(), Failure> {
    fs::write(directory.join("requirements.txt"), REQUIREMENTS)?;
    run(process::Command::new("python3").args(["-m", "venv", "."]).current_dir(directory))?;
    let mut pip = process::Command::new(directory.join("bin/python"));
    run(pip.args(["-m", "pip", "install", "--quiet", "-r", "requirements.txt"]).current_dir(directory))
}

fn javascript(directory: &Path) -> Result<(), Failure> {
    fs::write(directory.join("package.json"), PACKAGE)?;
    run(process::Command::new("npm").args(["install", "--no-audit", "--no-fund"]).current_dir(directory))
}

fn run(command: &mut process::Command) -> Result<(), Failure> {
    let program = command.get_program().to_string_lossy().into_owned();
    let ended = command.output().map_err(|error| format!("{program}: {error}"))?;
    if ended.status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&ended.stderr);
    Err(format!("{program}: {}", errors.lines().next_back().unwrap_or("it failed")).into())
}
