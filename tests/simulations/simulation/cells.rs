//! `CellStore` on a server whose latency changes, or whose capacity is limited.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockattr::store::custom::{Cell, CellStore, Cells, Change};
use lockattr::store::{Audit, Level, StoreError};
use lockattr::{Locker, SimMachine};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::seeds;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct Server {
    cells: Arc<Mutex<HashMap<String, Vec<u8>>>>,
    random: SimMachine,
    latency_ms: Arc<AtomicU64>,
    /// How long each request occupies the server, even if its caller has gone.
    service_time: Duration,
    busy_until: Arc<Mutex<Instant>>,
}

impl Server {
    fn new(seed: u64, service_time: Duration) -> Self {
        Self {
            cells: Arc::default(),
            random: SimMachine::new(seed),
            latency_ms: Arc::new(5.into()),
            service_time,
            busy_until: Arc::new(Mutex::new(Instant::now())),
        }
    }

    fn locker(&self) -> Locker {
        let machine = SimMachine::new(self.random.chance());
        Locker::simulated(CellStore::simulated(self.clone(), &machine), &machine)
    }

    fn response_time(&self) -> Instant {
        let mut busy_until = self.busy_until.lock().unwrap();
        *busy_until = Instant::now().max(*busy_until) + self.service_time;
        let per_mille = 800 + self.random.chance() % 400;
        *busy_until + Duration::from_micros(self.latency_ms.load(Ordering::Relaxed) * per_mille)
    }
}

impl Cells for Server {
    type Version = Vec<u8>;

    fn name(&self) -> &'static str {
        "simulated"
    }

    async fn read(&self, key: &str) -> Result<Cell<Vec<u8>>, StoreError> {
        sleep_until(self.response_time()).await;
        let bytes = self.cells.lock().unwrap().get(key).cloned().unwrap_or_default();
        Ok(Cell::new(bytes.clone(), bytes))
    }

    async fn replace(
        &self,
        key: &str,
        seen: &Vec<u8>,
        change: Change<'_>,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        sleep_until(self.response_time()).await;
        let mut cells = self.cells.lock().unwrap();
        let bytes = cells.entry(key.to_owned()).or_default();
        Ok((bytes == seen).then(|| {
            *bytes = change.bytes().to_vec();
            bytes.clone()
        }))
    }

    async fn scan(
        &self,
        _: &str,
        _: Option<&str>,
        _: usize,
    ) -> Result<Vec<(String, Cell<Vec<u8>>)>, StoreError> {
        Ok(Vec::new())
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        Ok(Audit::new(Level::P2, Vec::new()))
    }
}

/// Starts `rate` calls a second for six seconds, each on its own keys. Returns how many failed.
async fn count_failed_calls(server: &Server, locker: &Locker, rate: u32, expires: u32) -> usize {
    let (mut calls, start) = (JoinSet::new(), Instant::now());
    for n in 0..6 * rate {
        sleep_until(start + SECOND * n / rate).await;
        let key = server.random.chance().to_string();
        let request = match server.random.chance() % 8 {
            0 => locker.lock(key).read(true),
            1 => locker.lock(key).permits(2),
            2 => locker.lock(key).once_per(3600 * SECOND),
            3 => locker.lock(key).wait(SECOND / 50),
            4 => locker.lock_many([format!("{key}:other"), key]),
            _ => locker.lock(key),
        };
        calls.spawn(request.expires(expires * SECOND).run(async |_| ()));
    }
    calls.join_all().await.iter().filter(|result| result.is_err()).count()
}

#[tokio::test(start_paused = true)]
async fn steady_calls_survive_changes_of_latency() {
    for seed in seeds(10) {
        for (expires, slow_ms, rate) in [(5, 150, 200), (15, 350, 150), (60, 700, 100), (15, 350, 1500)] {
            let server = Server::new(seed, Duration::ZERO);
            let locker = server.locker();
            for latency_ms in [5, slow_ms, 5 + server.random.chance() % slow_ms] {
                server.latency_ms.store(latency_ms, Ordering::Relaxed);
                let failed = count_failed_calls(&server, &locker, rate, expires).await;
                assert_eq!(failed, 0, "seed {seed}, {rate} calls a second at {latency_ms} ms");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_saturated_server_keeps_completing_calls() {
    for seed in seeds(10) {
        for requests_per_second in [30, 60, 200, 600] {
            let server = Server::new(seed, SECOND / requests_per_second);
            let failed = count_failed_calls(&server, &server.locker(), requests_per_second, 60).await;
            // A call needs a little over three requests, so the server has the capacity for 30% of them.
            let calls = 6 * requests_per_second as usize;
            assert!(failed > 0 && calls - failed > calls / 4, "seed {seed}: {failed} of {calls} failed");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn contenders_exclude_each_other_while_the_latency_changes() {
    for seed in seeds(100) {
        let server = Server::new(seed, Duration::ZERO);
        let last_token = Arc::new(tokio::sync::Mutex::new(0));
        let mut contenders = JoinSet::new();
        for _ in 0..6 {
            let (server, last_token) = (server.clone(), Arc::clone(&last_token));
            let request = server.locker().lock("k").expires(15 * SECOND).wait(3600 * SECOND);
            contenders.spawn(async move {
                for _ in 0..5 {
                    let guard = request.clone().acquire().await.unwrap();
                    let mut last_token = last_token.try_lock().expect("nobody else holds the key");
                    assert!(std::mem::replace(&mut *last_token, guard.token().get()) < guard.token().get());
                    server.latency_ms.store(1 << (server.random.chance() % 10), Ordering::Relaxed);
                    sleep(Duration::from_millis(server.random.chance() % 20_000)).await;
                    assert!(guard.is_held(), "seed {seed}");
                }
            });
        }
        contenders.join_all().await;
    }
}
