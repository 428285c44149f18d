//! Leaves records in a store, and prints their tickets. `record.py` builds it against earlier releases.
//!
//! The arguments are the store's URL and groups of states. A group that needs a later API is also a `feature`. Each
//! key is named after its state.

use std::error::Error;
use std::mem::forget;
use std::time::Duration;

use lockattr::{LockBuilder, Locker};

type Outcome = Result<(), Box<dyn Error>>;

const EXPIRES: Duration = Duration::from_secs(600);
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

fn lock(locker: &Locker, key: &str) -> LockBuilder {
    locker.lock(key).expires(EXPIRES).wait(EXPIRES)
}

async fn locks(locker: &Locker) -> Outcome {
    lock(locker, "free").acquire().await?.release().await?;
    lock(locker, "kept").min_hold(EXPIRES).acquire().await?.release().await?;
    lock(locker, "window").once_per(YEAR).acquire().await?.release().await?;
    for key in ["held", "Escaped/ é%=*.:'", &"long".repeat(200)] {
        forget(lock(locker, key).acquire().await?);
    }
    for _ in 0..2 {
        forget(lock(locker, "readers").read(true).acquire().await?);
        forget(lock(locker, "permits").permits(2).acquire().await?);
    }
    Ok(())
}

/// Passes one key between lockers, and leaves another held with waiters.
async fn waiters(url: &str) -> Outcome {
    let mut calls = tokio::task::JoinSet::new();
    forget(lock(&Locker::connect(url).await?, "awaited").acquire().await?);
    // On Redis, a starving reader asks for a head start.
    tokio::spawn(lock(&Locker::connect(url).await?, "awaited").read(true).acquire());
    for _ in 0..3 {
        let locker = Locker::connect(url).await?;
        tokio::spawn(lock(&locker, "awaited").acquire());
        // The holds are long enough to start an on-demand waitlist.
        calls.spawn(async move {
            for hold in [1500, 0, 0, 0] {
                let guard = lock(&locker, "passed-on").acquire().await?;
                tokio::time::sleep(Duration::from_millis(hold)).await;
                guard.release().await?;
            }
            Ok::<_, lockattr::LockError>(())
        });
    }
    Ok(calls.join_all().await.into_iter().collect::<Result<(), _>>()?)
}

#[cfg(feature = "tickets")]
async fn tickets(locker: &Locker) -> Outcome {
    for request in [
        lock(locker, "ticket"),
        lock(locker, "reader-ticket").read(true),
        lock(locker, "permit-ticket").permits(2),
    ] {
        println!("{}", request.acquire().await?.detach().await?.expose_secret());
    }
    Ok(())
}

/// Leaves a run that has succeeded, and one that has failed.
#[cfg(any(feature = "reruns", feature = "outcomes"))]
async fn runs(locker: &Locker, name: &str, option: fn(LockBuilder, bool) -> LockBuilder) -> Outcome {
    for outcome in ["succeeded", "failed"] {
        let guard = option(lock(locker, &format!("{name}-{outcome}")).once_per(YEAR), true).acquire().await?;
        if outcome == "succeeded" {
            guard.mark_success();
        }
        guard.release().await?;
    }
    Ok(())
}

/// Leaves a rate limit with one free permit. It has so many minimum holds that most are stored as counts.
async fn counts(locker: &Locker) -> Outcome {
    for _ in 0..99 {
        lock(locker, "counted").permits(100).min_hold(EXPIRES).acquire().await?.release().await?;
    }
    Ok(())
}

/// Leaves failed runs with each note of a job's history. The last is cancelled, and its key settles until after the exit.
#[cfg(feature = "notes")]
async fn notes(locker: &Locker) -> Outcome {
    use lockattr::lease::{LastRun, RunOutcome};

    let time = std::time::UNIX_EPOCH + Duration::from_secs(1_799_375_400);
    let job = |key, outcome, last_success| {
        let mut previous = LastRun::new(time, Duration::ZERO, outcome);
        previous.records_outcome = true;
        previous.last_success = last_success;
        lock(locker, key).once_per(YEAR).record_outcome(true).after_run(Some(&previous))
    };
    job("after-success", RunOutcome::Succeeded, Some(time)).acquire().await?.release().await?;
    job("after-failure", RunOutcome::Failed, Some(time)).acquire().await?.release().await?;
    job("never-succeeded", RunOutcome::Failed, None).acquire().await?.release().await?;

    let started = tokio::sync::Notify::new();
    let run = job("cancelled", RunOutcome::Succeeded, Some(time)).run(async |_| {
        started.notify_one();
        std::future::pending::<()>().await;
    });
    tokio::select! {
        result = run => result?,
        () = started.notified() => {}
    }
    locker.flush().await;
    Ok(())
}

#[cfg(feature = "one-off")]
#[lockattr::distributed_lock(key = "one-off:{id}", locker = locker)]
async fn use_once(locker: &Locker, id: u32) -> Result<(), lockattr::LockError> {
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let (url, groups) = arguments.split_first().ok_or("name a URL and groups of states")?;
    let locker = Locker::connect(url).await?;
    for group in groups {
        match group.as_str() {
            "locks" => locks(&locker).await?,
            // Any acquisition writes the server's marker.
            "marker" => lock(&locker, "marked").acquire().await?.release().await?,
            "waiters" => waiters(url).await?,
            #[cfg(feature = "tickets")]
            "tickets" => tickets(&locker).await?,
            #[cfg(feature = "reruns")]
            "reruns" => runs(&locker, "rerun", LockBuilder::rerun_failed).await?,
            #[cfg(feature = "one-off")]
            "one-off" => {
                use_once(&locker, 1).await?;
                // Its release may run in the background.
                while !matches!(
                    locker.inspect("one-off:1").await?.ok_or("the record is missing")?.state,
                    lockattr::lease::RecordState::Free
                ) {}
            }
            #[cfg(feature = "pause")]
            "pause" => {
                lock(&locker, "paused").once_per(YEAR).acquire().await?.release().await?;
                locker.pause("paused", EXPIRES).await?;
            }
            #[cfg(feature = "outcomes")]
            "outcomes" => runs(&locker, "job", LockBuilder::record_outcome).await?,
            "counts" => counts(&locker).await?,
            #[cfg(feature = "notes")]
            "notes" => notes(&locker).await?,
            other => return Err(format!("unknown group `{other}`").into()),
        }
    }
    // Like a crash, this closes no session.
    std::process::exit(0)
}
