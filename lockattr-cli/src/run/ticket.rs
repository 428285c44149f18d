//! `lockattr acquire`, `renew` and `release`: a lock that spans several commands.
//!
//! Invariant: a ticket appears only on the stdout of `acquire`.

use std::io::{Write as _, stdout};
use std::process::ExitCode;
use std::time::Duration;

use lockattr::store::custom::Moment;
use lockattr::{LockError, Locker, Ticket, Wait};
use serde_json::json;

use super::release::RELEASE_RETRY_TIMEOUT;
use super::report::{MessagePrinter, RunReport, RunStats};
use super::signals::SignalListener;
use super::wait::{RELEASE_FLUSH_TIMEOUT, try_shutdown_and_flush_releases};
use super::{connect_and_acquire, print_report_to_exit_code};
use crate::args::{RunArguments, StoreArguments, TicketArguments};
use crate::exit::{CommandOutput, Failure, LOST, UNAVAILABLE};
use crate::format::{duration_to_json_millis, shell_quote};
use crate::store::{check_sqlite_files_exist, describe_store, open_and_print_warnings};

const TICKET_VARIABLE: &str = "LOCKATTR_TICKET";
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

pub(crate) async fn acquire(options: &RunArguments, store: &StoreArguments, json: bool) -> ExitCode {
    // `--json` only changes the ticket on stdout. Messages on stderr stay plain text.
    let output = MessagePrinter { json: false, verbose: options.verbose };
    match acquire_and_print_ticket(options, store, output, json).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(report) => print_report_to_exit_code(&report, output),
    }
}

async fn acquire_and_print_ticket(
    options: &RunArguments,
    store: &StoreArguments,
    output: MessagePrinter,
    json: bool,
) -> Result<(), RunReport> {
    let mut signals = SignalListener::listen()?;
    let (locker, guard) =
        connect_and_acquire(options, store, &mut signals, output, &mut RunStats::default()).await?;
    let detached = signals.run_until_signal(guard.detach()).await;
    // Leave the waitlist, or finish the release if detaching failed.
    try_shutdown_and_flush_releases(&locker, RELEASE_FLUSH_TIMEOUT).await;
    let ticket = detached.map_err(RunReport::interrupted)?.map_err(Failure::from)?;
    let mut text = ticket.expose_secret();
    if json {
        text = json!({ "ticket": text, "key": ticket.key(), "token": ticket.token().get() }).to_string();
    }
    // Even a broken pipe is an error here: without the ticket nobody could release the lock, so release it now.
    if let Err(error) = writeln!(stdout(), "{text}") {
        release_ignoring_loss(&locker, &ticket, Moment::now() + RELEASE_RETRY_TIMEOUT).await?;
        return Err(
            Failure::internal(format!("failed to print the ticket: {error}; the lock was released")).into()
        );
    }
    Ok(())
}

pub(crate) async fn renew(
    arguments: &TicketArguments,
    store: &StoreArguments,
    json: bool,
) -> Result<CommandOutput, Failure> {
    let ticket = ticket_from_env(arguments)?;
    let renewed = connect_and_renew(&ticket, store, deadline_from_wait(arguments.wait)).await;
    let (_, remaining) = renewed.map_err(|failure| add_still_held_advice(failure, &ticket, "renew"))?;
    let token = ticket.token().get();
    let object =
        json!({ "key": ticket.key(), "token": token, "expires_in_ms": duration_to_json_millis(remaining) });
    Ok(if json { object.to_string() } else { token.to_string() }.into())
}

pub(crate) async fn release(
    arguments: &TicketArguments,
    store: &StoreArguments,
    json: bool,
) -> Result<CommandOutput, Failure> {
    let (ticket, deadline) = (ticket_from_env(arguments)?, deadline_from_wait(arguments.wait));
    let released = async {
        let (locker, _) = connect_and_renew(&ticket, store, deadline).await?;
        release_ignoring_loss(&locker, &ticket, deadline).await
    };
    released.await.map_err(|failure| add_still_held_advice(failure, &ticket, "release"))?;
    let object = json!({ "key": ticket.key(), "token": ticket.token().get() });
    Ok(if json { object.to_string() } else { String::new() }.into())
}

fn deadline_from_wait(wait: Wait) -> Moment {
    match wait {
        Wait::AtMost(limit) => Moment::now() + limit,
        _ => Moment::NEVER,
    }
}

/// Connects to the store and renews `ticket`, retrying until `deadline`. Returns the locker and the remaining TTL.
async fn connect_and_renew(
    ticket: &Ticket,
    store: &StoreArguments,
    deadline: Moment,
) -> Result<(Locker, Duration), Failure> {
    check_sqlite_files_exist(store)?;
    let locker = open_and_print_warnings(store, Moment::now().until(deadline).into()).await?;
    let remaining = retry_transient_errors_until(deadline, async || locker.renew(ticket).await).await;
    let remaining = remaining.map_err(|error| explain_renewal_error(error, ticket, &locker))?;
    Ok((locker, remaining))
}

/// Releases a ticket that has just been renewed, and ignores a "lock lost" error. The renewal proved that the lock was
/// held throughout the caller's work, and the error may only mean that an earlier release attempt succeeded.
async fn release_ignoring_loss(locker: &Locker, ticket: &Ticket, deadline: Moment) -> Result<(), Failure> {
    match retry_transient_errors_until(deadline, async || locker.release(ticket).await).await {
        Err(error) if !error.is_lost() => Err(error.into()),
        _ => Ok(()),
    }
}

async fn retry_transient_errors_until<T>(
    deadline: Moment,
    request: impl AsyncFn() -> Result<T, LockError>,
) -> Result<T, LockError> {
    loop {
        match request().await {
            Err(error) if error.is_retryable() && Moment::now() < deadline => {
                tokio::time::sleep(RETRY_BACKOFF).await;
            }
            result => return result,
        }
    }
}

fn add_still_held_advice(mut failure: Failure, ticket: &Ticket, command: &str) -> Failure {
    if failure.code == UNAVAILABLE {
        failure.message = format!(
            "{}\nAssume that {} is still held until its lease expires; run `lockattr {command}` again, with the \
             same options.",
            failure.message,
            shell_quote(ticket.key())
        );
    }
    failure
}

fn ticket_from_env(arguments: &TicketArguments) -> Result<Ticket, Failure> {
    if !arguments.misplaced.is_empty() {
        return Err(Failure::usage(format!(
            "unexpected argument; pass the ticket in {TICKET_VARIABLE}, or use `lockattr break` to release a lock by its key"
        )));
    }
    match std::env::var_os(TICKET_VARIABLE).filter(|text| !text.is_empty()) {
        Some(text) => Ok(text.to_string_lossy().parse()?),
        None => Err(Failure::usage(format!(
            "{TICKET_VARIABLE} is not set; export the output of `lockattr acquire`"
        ))),
    }
}

/// Converts a renewal error to a `Failure`. For a lost lock the message names the store, because renewing in the wrong
/// store gives the same error.
fn explain_renewal_error(error: LockError, ticket: &Ticket, locker: &Locker) -> Failure {
    if !error.is_lost() {
        return error.into();
    }
    let (key, location) = (shell_quote(ticket.key()), describe_store(locker));
    let text = format!(
        "the ticket no longer holds {key} in {location}: it expired or was released, so another holder may have \
         run"
    );
    Failure { code: LOST, message: text }
}
