//! The coordinator of a run: it starts the clients, injects faults, and waits for the clients to exit.

use std::fs;
use std::time::{Duration, Instant};

use lockattr::LockError;
use lockattr::lease::RecordState;
use rustix::process::Signal;

use crate::Failure;
use crate::client::{self, ClientConfig};
use crate::fixture::Fixture;
use crate::history::{Event, History, now};
use crate::nemesis::Nemesis;
use crate::process::Process;
use crate::random::Random;
use crate::register::Register;
use crate::stores;
use crate::witness::Witness;

/// How long clients may take to start or to exit.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(20);

/// Owns the client processes of a run.
pub(crate) struct Coordinator<'a> {
    pub(crate) config: ClientConfig,
    pub(crate) register: &'a Register,
    pub(crate) history: &'a History,
    pub(crate) fixture: &'a mut Fixture,
    pub(crate) random: Random,
    clients: Vec<Process>,
    paused: Vec<(u32, u64)>,
    clients_started: u64,
}

impl<'a> Coordinator<'a> {
    pub(crate) fn new(
        config: ClientConfig,
        register: &'a Register,
        history: &'a History,
        fixture: &'a mut Fixture,
        random: Random,
    ) -> Self {
        Self {
            config,
            register,
            history,
            fixture,
            random,
            clients: Vec::new(),
            paused: Vec::new(),
            clients_started: 0,
        }
    }

    pub(crate) fn start_client(&mut self) -> Result<(), Failure> {
        let config = ClientConfig {
            name: self.clients_started.to_string(),
            seed: self.random.next(),
            ..self.config.clone()
        };
        self.clients_started += 1;
        self.clients.push(client::start(&config)?);
        Ok(())
    }

    /// Injects faults until the run's deadline, and then waits for the quiet time.
    pub(crate) fn inject_faults(&mut self) -> Result<(), Failure> {
        let connect = || Witness::connect(&self.fixture.direct_url, self.config.shares);
        let witness = self.config.nemesis.crashes_server().then(connect).transpose()?;
        self.wait_for_clients();

        while now() < self.config.until {
            match self.config.nemesis {
                Nemesis::Kill | Nemesis::KillTakeover => self.kill_client()?,
                Nemesis::Pause => self.pause_client()?,
                Nemesis::FileDelete => self.delete_database()?,
                Nemesis::Force => self.force_release_all()?,
                nemesis if nemesis.needs_server() => self.disturb_store(witness.as_ref())?,
                _ => self.sleep(Duration::from_millis(50))?,
            }
        }
        while !self.paused.is_empty() {
            self.sleep(Duration::from_millis(5))?;
        }
        self.sleep(self.config.quiet_time)
    }

    /// Waits until the clients have connected. A client exits if its first connection fails, which is not under test.
    fn wait_for_clients(&self) {
        let has_begun = |number: u64| {
            let file = self.config.directory.join(format!("client-{number}.jsonl"));
            fs::metadata(file).is_ok_and(|file| file.len() > 0)
        };
        let started = Instant::now();
        while !(0..self.clients_started).all(has_begun) && started.elapsed() < CLIENT_TIMEOUT {
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Sleeps, and resumes paused clients when their pause is over.
    fn sleep(&mut self, time: Duration) -> Result<(), Failure> {
        let end = Instant::now() + time;
        while Instant::now() < end {
            let over = now() >= self.config.until;
            if let Some(index) = self.paused.iter().position(|(_, at)| over || *at <= now()) {
                let (pid, _) = self.paused.swap_remove(index);
                self.history.write(&Event::Continued { pid, at: now() });
                if let Some(client) = self.clients.iter().find(|client| client.id() == pid) {
                    client.signal(Signal::CONT)?;
                }
            }
            std::thread::sleep(Duration::from_millis(2).min(end.saturating_duration_since(Instant::now())));
        }
        Ok(())
    }

    /// A client that is between its read and its write. If `blocking` is set, its body must block its thread.
    fn pick_victim(&mut self, blocking: bool) -> Option<usize> {
        let mut active = self.register.active_calls();
        active.retain(|active| !blocking || active.blocking);
        let pid = active.get(self.random.below(active.len())).map(|active| active.pid);
        let index = pid.and_then(|pid| self.clients.iter().position(|client| client.id() == pid));
        index.filter(|index| !self.is_paused(*index))
    }

    fn is_paused(&self, index: usize) -> bool {
        self.paused.iter().any(|(pid, _)| *pid == self.clients[index].id())
    }

    fn disturb_store(&mut self, witness: Option<&Witness>) -> Result<(), Failure> {
        let ClientConfig { nemesis, ttl, .. } = self.config;
        std::thread::sleep(self.fixture.pause_before(nemesis, &mut self.random, ttl));

        let mut inject = || self.fixture.inject_fault(nemesis, &mut self.random, ttl, self.history);
        match witness {
            Some(witness) => witness.hold_across(self.history, inject),
            None => inject(),
        }
    }

    fn kill_client(&mut self) -> Result<(), Failure> {
        let pause = self.random.fraction_of(self.config.time_scale, 15..60);
        self.sleep(pause)?;
        let index = if self.random.percent(80) { self.pick_victim(false) } else { None };
        let index = index.unwrap_or_else(|| self.random.below(self.clients.len()));
        let client = self.clients.swap_remove(index);
        let (pid, from) = (client.id(), now());
        client.kill();
        self.history.write(&Event::Killed { pid, from, to: now() });
        self.register.forget_process(pid);
        self.start_client()
    }

    fn pause_client(&mut self) -> Result<(), Failure> {
        self.sleep(Duration::from_millis(20))?;
        if self.paused.len() >= 2 {
            return Ok(());
        }
        let (index, ttl_percent) = match self.random.below(10) {
            // Pause the client for long enough that the next holder can acquire and release.
            0..6 => (self.pick_victim(true), 130..300),
            6..9 => (self.pick_victim(false), 20..300),
            _ => {
                let any = self.random.below(self.clients.len());
                (Some(any).filter(|index| !self.is_paused(*index)), 20..300)
            }
        };
        let Some(index) = index else { return Ok(()) };
        let client = &self.clients[index];
        let pid = client.id();
        let time = self.random.fraction_of(self.config.ttl, ttl_percent);
        let from = now();
        client.signal(Signal::STOP)?;
        self.history.write(&Event::Stopped { pid, from, to: now() });
        self.paused.push((pid, now() + u64::try_from(time.as_nanos())?));
        Ok(())
    }

    fn delete_database(&mut self) -> Result<(), Failure> {
        let pause = self.random.fraction_of(self.config.ttl, 40..100);
        self.sleep(pause)?;
        let from = now();
        let Some(path) = self.config.store.strip_prefix("sqlite:") else { return Ok(()) };
        for end in ["", "-wal", "-shm"] {
            // A file that does not exist counts as deleted.
            let _ = fs::remove_file(format!("{path}{end}"));
        }
        self.history.write(&Event::Disturbed { how: "file deleted".to_owned(), from, to: now() });
        Ok(())
    }

    /// Force-releases all held leases, like an operator who assumes that their holders are dead.
    fn force_release_all(&mut self) -> Result<(), Failure> {
        let pause = self.random.fraction_of(self.config.ttl, 10..30);
        self.sleep(pause)?;
        let from = now();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let direct = self.fixture.direct_url.clone();
        runtime.block_on(async {
            let operators = stores::open_lockers(&direct, 1, Duration::ZERO).await?;
            for record in operators[0].list("k", None, 100).await? {
                if let RecordState::Held { .. } = record.state {
                    match operators[0].force_release(record.key.as_ref(), record.token).await {
                        // The holder released its lock at the same moment, and the servers of a quorum have seen both
                        // states.
                        Err(LockError::Store { .. }) => {}
                        forced => drop(forced?),
                    }
                }
            }
            Ok::<_, LockError>(())
        })?;
        self.history.write(&Event::Disturbed { how: "forced".to_owned(), from, to: now() });
        Ok(())
    }

    /// Waits for the clients to exit, and kills those that do not. Returns a message for each that failed or hung.
    pub(crate) fn join_clients(&mut self) -> Result<Vec<String>, Failure> {
        let started = Instant::now();
        let mut violations = Vec::new();
        while let Some(mut client) = self.clients.pop() {
            let status = loop {
                match client.try_wait()? {
                    None if started.elapsed() < CLIENT_TIMEOUT => {
                        std::thread::sleep(Duration::from_millis(5));
                    }
                    status => break status,
                }
            };
            match status {
                Some(status) if status.success() => {}
                Some(status) => violations.push(format!("process {} ended with {status}", client.id())),
                None => violations.push(format!("process {} did not end", client.id())),
            }
        }
        Ok(violations)
    }
}
