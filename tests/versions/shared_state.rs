//! What versions since 0.1.2 pass to each other besides locks: tickets, and places in a waitlist.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::IS_WORKER;
use crate::servers::Failure;

/// Long enough for a waiter to take its place before the next one starts.
const ARRIVAL_GAP: Duration = Duration::from_millis(400);

fn start(worker: &Path, arguments: [&str; 3]) -> Result<Child, Failure> {
    Ok(Command::new(worker)
        .args(arguments)
        .env(IS_WORKER, "")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?)
}

/// Returns `None` if the worker fails.
fn run(worker: &Path, arguments: [&str; 3], input: &str) -> Result<Option<String>, Failure> {
    let mut child = start(worker, arguments)?;
    child.stdin.take().ok_or("no input")?.write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    Ok(output.status.success().then_some(String::from_utf8(output.stdout)?))
}

pub(crate) fn check_tickets(store: &str, url: &str, old: &Path, new: &Path) -> Result<(), Failure> {
    for (key, issuer, redeemer) in [("upgrade:ticket", old, new), ("rollback:ticket", new, old)] {
        let tickets = run(issuer, [url, key, "issue tickets"], "")?.ok_or("no tickets were issued")?;
        let keys = run(redeemer, [url, key, "redeem tickets"], &tickets)?.unwrap_or_default();
        if keys.lines().count() != 3 {
            return Err(format!("{store}, {key}: of three tickets, only these worked:\n{keys}").into());
        }
        println!("{store:<9} {key}: 3 tickets renewed and released");
    }
    Ok(())
}

/// Waiters of both versions are served in arrival order, so each version reads the other's places.
pub(crate) fn check_arrival_order(store: &str, url: &str, old: &Path, new: &Path) -> Result<(), Failure> {
    let mut waiters = Vec::new();
    for worker in [old, new, old, new, old, new] {
        let mut child = start(worker, [url, "in order", "wait once"])?;
        let mut lines = BufReader::new(child.stdout.take().ok_or("no output")?).lines();
        lines.next();
        std::thread::sleep(ARRIVAL_GAP);
        waiters.push((child, lines));
    }
    for (child, _) in &mut waiters {
        drop(child.stdin.take());
    }
    let mut tokens = Vec::new();
    for (mut child, mut lines) in waiters {
        tokens.push(lines.next().ok_or("a waiter failed")??.parse::<u64>()?);
        child.wait()?;
    }
    if !tokens.is_sorted() {
        return Err(format!("{store}: waiters were served out of order, with the tokens {tokens:?}").into());
    }
    println!("{store:<9} mixed  waitlist: {} processes in arrival order", tokens.len());
    Ok(())
}
