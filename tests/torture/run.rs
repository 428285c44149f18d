//! One run of one row: starts the store and the clients, injects faults, and checks the histories.

use std::time::Duration;

use lockattr::Locker;
use lockattr::store::custom::Moment;

use crate::Failure;
use crate::checker::{self, Report};
use crate::client::ClientConfig;
use crate::coordinator::Coordinator;
use crate::final_pass;
use crate::fixture::Fixture;
use crate::history::{Event, History};
use crate::jobs;
use crate::monitor;
use crate::nemesis::Nemesis;
use crate::random::Random;
use crate::register::Register;
use crate::rows::Row;
use crate::stores;

const CLIENTS: usize = 6;
const TASKS: usize = 2;
const KEYS: usize = 3;
/// Clients, tasks and keys of a row with batches. Only one task per key and client talks to the store.
const BATCHED_LOAD: (usize, usize, usize) = (2, 32, 96);
/// The same for a row whose steps on shared keys are combined.
const COMBINED_LOAD: (usize, usize, usize) = (3, 12, 2);

/// Waits until the server responds promptly. One that has just reported readiness may still be busy starting.
async fn warm_up(locker: &Locker, ttl: Duration) -> Result<(), Failure> {
    let (deadline, mut fast_cycles) = (Moment::now() + Duration::from_secs(60), 0);
    while fast_cycles < 10 {
        let started = Moment::now();
        if started > deadline {
            return Err("the server is still slow a minute after its start".into());
        }
        locker.lock("warm-up").expires(ttl * 5).wait(ttl * 10).acquire().await?.release().await?;
        fast_cycles = if Moment::now().since(started) < ttl / 10 { fast_cycles + 1 } else { 0 };
    }
    Ok(())
}

/// Runs `row` for `seconds`. Keeps the histories if the run fails or `keep` is set.
pub(crate) fn run(row: Row, seed: u64, seconds: u64, keep: bool) -> Result<Report, Failure> {
    let directory = tempfile::Builder::new().prefix("lockattr-torture-").tempdir()?;
    let mut random = Random::new(seed);
    let mut fixture = Fixture::start(row, directory.path())?;
    let register = Register::start()?;
    let history = History::create(&directory.path().join("coordinator.jsonl"))?;

    let in_process = monitor::is_in_process(&fixture.store_url);
    let monitored = if in_process {
        None
    } else {
        let direct = fixture.direct_url.clone();
        // Connect before the clients do, so that they find a store that is ready.
        let locker = tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let lockers = stores::open_lockers(&direct, 1, Duration::ZERO).await?;
            if !row.is_broken() {
                warm_up(&lockers[0], row.ttl()).await?;
            }
            Ok::<_, Failure>(lockers)
        })?;
        Some(monitor::start(directory.path(), row.ttl(), move || async move { Ok(locker[0].clone()) })?)
    };

    let (clients, tasks, keys) = match row.nemesis {
        _ if row.is_batched && row.is_shared && !row.has_tenants => COMBINED_LOAD,
        _ if row.is_batched => BATCHED_LOAD,
        // Its bodies block their thread for most of a lease, during which another task's grant would expire unseen.
        Nemesis::ClockForwardDelay => (CLIENTS, 1, KEYS),
        _ => (CLIENTS, TASKS, KEYS),
    };
    let job_window_offset = row.runs_jobs.then(jobs::centered_window_offset).transpose()?;

    let mut store = fixture.store_url.clone();
    if store.starts_with("nats:") && std::env::var_os("LOCKATTR_TEST_UNFAIR_NATS").is_none() {
        store += if store.contains('?') { "&fair=true" } else { "?fair=true" };
    }

    let config = ClientConfig {
        directory: directory.path().to_owned(),
        name: String::new(),
        store,
        register: register.address(),
        nemesis: row.nemesis,
        shares: row.is_shared,
        job_window_offset,
        seed: 0,
        ttl: row.ttl(),
        time_scale: row.time_scale(),
        lock_delay: row.lock_delay(),
        until: (Moment::now() + Duration::from_secs(seconds)).as_nanos(),
        quiet_time: row.quiet_time(),
        keys,
        lockers: if in_process { clients } else { 1 },
        tasks,
        parent: std::process::id(),
    };

    let clients = if in_process { 1 } else { clients };
    let random = Random::new(random.next());
    let mut coordinator = Coordinator::new(config, &register, &history, &mut fixture, random);
    for _ in 0..clients {
        coordinator.start_client()?;
    }

    coordinator.inject_faults()?;
    std::fs::write(final_pass::healed_path(directory.path()), "")?;
    for text in coordinator.join_clients()? {
        history.write(&Event::Wrong { text });
    }
    drop(coordinator);

    if let Some(monitored) = monitored {
        monitored.finish()?;
    }
    if let Some(window_offset) = job_window_offset
        && let Err(error) = final_pass::run(directory.path(), &fixture.direct_url, window_offset, &history)
    {
        history.write(&Event::Wrong { text: error.to_string() });
    }

    let report = checker::check_run(row, directory.path(), register.write_stats(), row.ttl())?;
    if keep || !report.failures().is_empty() {
        let kept = directory.keep();
        eprintln!("{row}, seed {seed}: histories in {}", kept.display());
    }
    Ok(report)
}
