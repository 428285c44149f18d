//! Runs workers that contend for one key, and collects their holds.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use lockattr::store::custom::Moment;

use crate::IS_WORKER_VAR;
use crate::servers::Failure;

/// One hold of the key. Times are nanoseconds of the machine's clock.
#[derive(Debug)]
pub(crate) struct Hold {
    /// The index of its worker.
    pub(crate) worker: usize,
    pub(crate) asked: u64,
    pub(crate) entered: u64,
    pub(crate) left: u64,
    pub(crate) token: u64,
    /// How many holders the key may have during this hold.
    pub(crate) most: usize,
}

/// Lets the workers contend for `key` in this `scenario` for `length`. Returns their holds in order of acquisition.
pub(crate) fn race(
    workers: &[&Path],
    url: &str,
    key: &str,
    scenario: &str,
    length: Duration,
) -> Result<Vec<Hold>, Failure> {
    let lines = run_workers(workers, [url, key, scenario], length, || ())?;
    let mut holds: Vec<_> =
        lines.iter().map(|(index, line)| parse_hold(*index, line)).collect::<Result<_, _>>()?;
    holds.sort_unstable_by_key(|hold| hold.entered);
    Ok(holds)
}

/// Runs the workers for `length`, once all have connected. Returns each line of their reports, with its worker's index.
pub(crate) fn run_workers(
    workers: &[&Path],
    [url, key, scenario]: [&str; 3],
    length: Duration,
    on_connected: impl FnOnce(),
) -> Result<Vec<(usize, String)>, Failure> {
    let start = |worker: &&Path| {
        let mut command = Command::new(worker);
        command
            .args([url, key, scenario])
            .env(IS_WORKER_VAR, "")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
    };
    let mut started: Vec<_> = workers.iter().map(start).collect::<Result<_, _>>()?;
    let mut reports = Vec::new();
    for worker in &mut started {
        let mut report = BufReader::new(worker.stdout.take().ok_or("no output")?);
        report.read_line(&mut String::new())?;
        reports.push(report);
    }
    on_connected();
    let end = Moment::now() + length;
    for worker in &mut started {
        writeln!(worker.stdin.take().ok_or("no input")?, "{}", end.as_nanos())?;
    }
    let mut all = Vec::new();
    for (index, (mut worker, report)) in started.into_iter().zip(reports).enumerate() {
        let holds: Vec<_> =
            report.lines().map(|line| line.map(|line| (index, line))).collect::<Result<_, _>>()?;
        let ended = worker.wait()?;
        if !ended.success() || holds.is_empty() {
            return Err(format!("{scenario}: a worker had the key {} times: {ended}", holds.len()).into());
        }
        all.extend(holds);
    }
    Ok(all)
}

/// A race for an exclusive lock. Fails if two holds overlap or a token does not increase.
pub(crate) fn race_exclusive(
    workers: &[&Path],
    url: &str,
    key: &str,
    length: Duration,
) -> Result<Vec<Hold>, Failure> {
    let holds = race(workers, url, key, "alone", length)?;
    match holds.windows(2).find(|pair| pair[0].left > pair[1].entered || pair[0].token >= pair[1].token) {
        Some(pair) => Err(format!("two had it at once, or the token did not grow: {pair:?}").into()),
        None => Ok(holds),
    }
}

fn parse_hold(worker: usize, line: &str) -> Result<Hold, Failure> {
    let numbers: Vec<u64> = line.split(' ').map(str::parse).collect::<Result<_, _>>()?;
    let [asked, entered, left, token, most] = numbers[..] else { return Err(line.into()) };
    Ok(Hold { worker, asked, entered, left, token, most: most.try_into()? })
}
