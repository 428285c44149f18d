//! Plays the fault that each recipe of the manual is for. `docs` checks that the manual prints each `guide.rs`.

mod background;
mod dashboard;
mod disconnect;
mod fencing;
mod frozen;
mod leader;
mod missed_run;
mod payment;
mod request_transaction;
mod shards;
mod spread;
mod strict_limit;
mod token;
mod webhook;

/// A daily schedule that is due this many seconds from now.
fn daily_in(seconds: i64) -> lockattr::Schedule {
    let time = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs().saturating_add_signed(seconds);
    let expression = format!("{} {} {} * * *", time % 60, time / 60 % 60, time / 3600 % 24);
    lockattr::Schedule::with_time_zone(&expression, "UTC").unwrap()
}
