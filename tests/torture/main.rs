//! Fault-injection tests. Real processes on real stores are killed, paused and disconnected, and a checker verifies
//! when they considered their locks valid and what they wrote.
//!
//! ```text
//! cargo test --all-features --test torture                 # a sample on memory, SQLite, Redis and PostgreSQL
//! cargo test --all-features --test torture -- --all yes    # the full matrix
//! cargo test --all-features --test torture -- --job-rows yes
//! cargo test --all-features --test torture -- --store sqlite --nemesis pause --seconds 25 --seed 7
//! ```
//!
//! The program fails if a guarantee is violated, and also if a run that must violate one does not. A failed run keeps
//! its histories, and prints where they are. The seed fixes all random choices, but not the scheduling. A failed row
//! (one store under one fault) is rerun only after a measured stall of the machine, with the same seed, and the tables
//! show both runs.
//!
//! To add a store, start its servers in `fixture`, and add its rows in `rows`.

#[cfg(not(target_os = "linux"))]
compile_error!(
    "the torture only runs on Linux: it needs a boot clock that processes share, and a signal when a parent dies"
);

mod api;
mod broken;
mod cancel;
mod checker;
mod client;
mod coordinator;
mod failover;
mod final_pass;
mod fixture;
mod fork;
mod history;
mod jobs;
mod mode;
mod monitor;
mod nats;
mod nemesis;
mod options;
mod process;
mod proxy;
mod random;
mod register;
mod rows;
mod run;
mod stall;
mod stores;
mod summary;
mod table;
mod validity;
mod witness;

use std::process::ExitCode;

use lockattr_servers as servers;
use options::Options;

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match arguments.as_slice() {
        [role, config] if role == "client" => client::run(config).map(|()| true),
        arguments => Options::parse(arguments).and_then(|options| options.run()),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("torture: {error}");
            ExitCode::from(2)
        }
    }
}
