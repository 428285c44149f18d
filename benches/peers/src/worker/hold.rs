//! Holds many locks at once, to find out whether renewals keep up.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Contender;
use crate::Failure;
use crate::job::{Job, Section, now};

pub(super) async fn run<C: Contender>(contender: C, job: Arc<Job>) -> Result<(), Failure> {
    let tasks: JoinSet<_> =
        (0..job.tasks).map(|task| acquire(contender.clone(), Arc::clone(&job), task)).collect();
    let locks = tasks.join_all().await;
    sleep(Duration::from_micros(job.section)).await;
    let sections = locks.iter().flatten().map(|lock| match lock {
        Ok(Some(held)) => Section { entered: job.from, told: C::is_lost(held).into(), ..Section::default() },
        _ => Section { told: 1, ..Section::default() },
    });
    Section::write(sections, &job.history)?;
    // Releasing them would only prolong the run.
    std::mem::forget(locks);
    let status = fs::read_to_string("/proc/self/status")?;
    let peak = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
    Ok(fs::write(job.history.with_extension("memory"), peak.ok_or("the kernel reports no peak memory")?)?)
}

/// Acquires one task's share of the locks, or as many as leave time for the section.
async fn acquire<C: Contender>(
    contender: C,
    job: Arc<Job>,
    task: u64,
) -> Vec<Result<Option<C::Held>, Failure>> {
    let (mut locks, mut number) = (Vec::new(), task);
    while number < job.locks && now() + job.section * 1000 < job.until {
        let key = format!("{}-{number}", job.key);
        locks.push(contender.lock_within(&key, job.wait.unwrap_or_default()).await);
        number += job.tasks;
    }
    locks
}
