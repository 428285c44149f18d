//! The `lockattr` CLI: distributed locks for cron jobs, deploy scripts and operators.
//!
//! Invariant: a URL is removed from the command line before anything else happens, and is never printed with its
//! password.
#![forbid(unsafe_code)]

#[cfg(not(unix))]
compile_error!("lockattr-cli only supports Unix, because it requires process groups and signals");

mod address;
mod admin;
mod args;
mod exit;
mod log;
mod pages;
mod run;
mod store;
mod text;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser as _;

use crate::args::{Arguments, Command, Inner};
use crate::exit::Failure;

fn main() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    match Inner::try_parse_from(&args) {
        Ok(Inner::Child(child)) => return run::exec::become_command(&child),
        Ok(Inner::Watchdog) => return run::watchdog::watch(),
        Err(_) => {}
    }
    let arguments = match Arguments::read(&args) {
        Ok(arguments) => arguments,
        Err(error) => return exit::of_arguments(&error),
    };
    if let Err(failure) = address::hide(&args, &arguments) {
        return failure.tell();
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return Failure::broken(format!("failed to start the async runtime: {error}")).tell(),
    };
    let code = runtime.block_on(serve(arguments));
    // Dropping the runtime would wait for a pending DNS lookup, even after a signal.
    runtime.shutdown_background();
    code
}

async fn serve(arguments: Arguments) -> ExitCode {
    let Arguments { store, json, command, warnings } = arguments;
    log::install();
    for warning in warnings {
        exit::complain(&format!("warning: {warning}"));
    }
    let output = match command {
        Command::Run(options) => return run::run(&options, &store, json).await,
        Command::Acquire(options) => return run::ticket::acquire(&options.into(), &store, json).await,
        Command::Renew(arguments) => run::ticket::renew(&arguments, &store, json).await,
        Command::Release(arguments) => run::ticket::release(&arguments, &store, json).await,
        Command::Watch { beginning } => admin::watch(&store, &beginning, json).await,
        Command::List { beginning } => admin::list(&store, &beginning, json).await,
        Command::Show { key } => admin::show(&store, &key, json).await,
        Command::Break { key, token } => admin::end(&store, &key, token, json).await,
        Command::Reopen { key } => admin::reopen(&store, &key, json).await,
        Command::Doctor => admin::doctor(&store, json).await,
        Command::Migrate { print } => admin::migrate(&store, print).await,
        Command::Completions { shell } => Ok(pages::completions(shell).into()),
        Command::Man { command } => pages::manual(command.as_deref()).map(Into::into),
    };
    match output {
        Ok(output) => output.tell(),
        Err(failure) => failure.tell(),
    }
}
