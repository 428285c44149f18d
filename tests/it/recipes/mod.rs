//! Plays the fault that each recipe of the manual is for. `docs` checks that the manual prints each `guide.rs`.

mod background;
#[cfg(all(unix, feature = "cron", feature = "metrics-0-25"))]
mod dashboard;
mod disconnect;
#[cfg(all(unix, feature = "postgres"))]
mod fencing;
#[cfg(all(unix, feature = "sqlite"))]
mod frozen;
mod leader;
#[cfg(feature = "cron")]
mod missed_run;
mod payment;
mod request_transaction;
#[cfg(all(unix, feature = "redis"))]
mod shards;
mod spread;
mod strict_limit;
mod token;
mod webhook;

/// A daily schedule that is due this many seconds from now.
#[cfg(feature = "cron")]
fn daily_in(seconds: i64) -> lockattr::Schedule {
    let time = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs().saturating_add_signed(seconds);
    let expression = format!("{} {} {} * * *", time % 60, time / 60 % 60, time / 3600 % 24);
    lockattr::Schedule::with_time_zone(&expression, "UTC").unwrap()
}
