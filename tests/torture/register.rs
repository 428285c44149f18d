//! The resource that the locks protect. Each key has one register that checks fencing tokens, and one that does not.
//!
//! The registers live in the coordinator, where no faults are injected, and check each write as it arrives. If a client
//! reads before another one writes, and writes after it, that write is lost. The register that checks tokens must never
//! let this happen.

use std::collections::HashMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use crate::Failure;

/// How many examples are kept at most.
const MAX_EXAMPLES: usize = 8;

/// The effects on the registers so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteStats {
    pub(crate) writes: u64,
    /// Writes that the checking register rejected, because it had seen a newer token.
    pub(crate) stale_attempted: u64,
    /// Writes that the checking register accepted although they overwrote an update.
    pub(crate) stale_applied: u64,
    /// Writes to the unchecked register that overwrote an update, or that came while others shared the key.
    pub(crate) lost_updates: u64,
    /// The first few examples of the last two counts.
    pub(crate) examples: Vec<String>,
}

impl WriteStats {
    pub(crate) fn add(&mut self, other: Self) {
        self.writes += other.writes;
        self.stale_attempted += other.stale_attempted;
        self.stale_applied += other.stale_applied;
        self.lost_updates += other.lost_updates;
        self.examples.extend(other.examples);
    }
}

/// A client between its read and its write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ActiveCall {
    pub(crate) pid: u32,
    pub(crate) blocking: bool,
}

#[derive(Debug, Default)]
struct State {
    keys: HashMap<String, Registers>,
    write_stats: WriteStats,
    active_calls: HashMap<(u32, u64), ActiveCall>,
}

#[derive(Debug, Default)]
struct Registers {
    newest_token: u64,
    checked: u64,
    unchecked: u64,
}

/// The registers, on the coordinator's side.
#[derive(Clone, Debug)]
pub(crate) struct Register {
    state: Arc<Mutex<State>>,
    address: SocketAddr,
}

impl Register {
    /// Starts to listen on a port of the loopback interface.
    pub(crate) fn start() -> Result<Self, Failure> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let register = Self { state: Arc::default(), address: listener.local_addr()? };
        let state = Arc::downgrade(&register.state);
        thread::spawn(move || {
            while let (Ok((stream, _)), Some(state)) = (listener.accept(), state.upgrade()) {
                thread::spawn(move || serve(&stream, &state));
            }
        });
        Ok(register)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn write_stats(&self) -> WriteStats {
        lock(&self.state).write_stats.clone()
    }

    /// The clients that are between their read and their write now.
    pub(crate) fn active_calls(&self) -> Vec<ActiveCall> {
        lock(&self.state).active_calls.values().copied().collect()
    }

    /// A client is dead, so it is no longer between a read and a write.
    pub(crate) fn forget_process(&self, pid: u32) {
        lock(&self.state).active_calls.retain(|_, active| active.pid != pid);
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Serves one client until it disconnects.
fn serve(stream: &TcpStream, state: &Mutex<State>) -> Option<()> {
    stream.set_nodelay(true).ok()?;
    let mut writer = stream;
    for line in BufReader::new(stream).lines() {
        let line = line.ok()?;
        let words: Vec<&str> = line.split(' ').collect();
        let number = |index: usize| words.get(index).and_then(|word| word.parse::<u64>().ok());
        let call = (u32::try_from(number(1)?).ok()?, number(2)?);
        let response = match words[0] {
            "read" => lock(state).read(call, words[3], number(4)?, words[5] == "blocking"),
            "write" => lock(state).write(call, words[3], number(4)?, (number(5)?, number(6)?)),
            "look" => lock(state).check_unchanged(call, words[3], number(4)?),
            _ => lock(state).leave(call),
        };
        writer.write_all(response.as_bytes()).ok()?;
    }
    Some(())
}

impl State {
    fn read(&mut self, call: (u32, u64), key: &str, token: u64, blocking: bool) -> String {
        self.active_calls.insert(call, ActiveCall { pid: call.0, blocking });
        let registers = self.keys.entry(key.to_owned()).or_default();
        registers.newest_token = registers.newest_token.max(token);
        format!("{} {}\n", registers.checked, registers.unchecked)
    }

    fn write(&mut self, call: (u32, u64), key: &str, token: u64, (checked, unchecked): (u64, u64)) -> String {
        let registers = self.keys.entry(key.to_owned()).or_default();
        let effects = &mut self.write_stats;
        effects.writes += 1;
        let mut example = |what: &str| {
            if effects.examples.len() < MAX_EXAMPLES {
                effects.examples.push(format!("{what}: process {} with token {token} on {key}", call.0));
            }
        };
        if registers.unchecked != unchecked {
            example("update lost at the register that does not check");
            effects.lost_updates += 1;
        }
        registers.unchecked += 1;
        if token < registers.newest_token {
            effects.stale_attempted += 1;
            return "refused\n".to_owned();
        }
        registers.newest_token = token;
        if registers.checked != checked {
            example("update lost at the register that checks");
            effects.stale_applied += 1;
        }
        registers.checked += 1;
        "written\n".to_owned()
    }

    /// A client that shares a key writes nothing, and nobody else should write meanwhile.
    fn check_unchanged(&mut self, call: (u32, u64), key: &str, unchecked: u64) -> String {
        let effects = &mut self.write_stats;
        if self.keys.get(key).is_some_and(|registers| registers.unchecked != unchecked) {
            if effects.examples.len() < MAX_EXAMPLES {
                effects.examples.push(format!("{key} was written while process {} shared it", call.0));
            }
            effects.lost_updates += 1;
        }
        "seen\n".to_owned()
    }

    fn leave(&mut self, call: (u32, u64)) -> String {
        self.active_calls.remove(&call);
        "gone\n".to_owned()
    }
}

/// The registers, on a client's side. Requests block, so that nothing can come between the decision to write and the
/// write.
#[derive(Clone, Debug)]
pub(crate) struct RegisterClient {
    stream: Arc<Mutex<BufReader<TcpStream>>>,
    pid: u32,
}

impl RegisterClient {
    pub(crate) fn connect(address: SocketAddr) -> Result<Self, Failure> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: Arc::new(Mutex::new(BufReader::new(stream))), pid: std::process::id() })
    }

    /// The values of both registers.
    pub(crate) fn read(&self, op: u64, key: &str, token: u64, blocking: bool) -> (u64, u64) {
        let kind = if blocking { "blocking" } else { "async" };
        let response = self.send(&format!("read {} {op} {key} {token} {kind}\n", self.pid));
        let mut numbers = response.split_whitespace().map(|number| number.parse().unwrap_or_default());
        (numbers.next().unwrap_or_default(), numbers.next().unwrap_or_default())
    }

    /// Writes new values to both registers, based on the values in `read`.
    pub(crate) fn write(&self, op: u64, key: &str, token: u64, read: (u64, u64)) {
        self.send(&format!("write {} {op} {key} {token} {} {}\n", self.pid, read.0, read.1));
    }

    /// Checks that the register without token checks is unchanged since `read`.
    pub(crate) fn check_unchanged(&self, op: u64, key: &str, read: (u64, u64)) {
        self.send(&format!("look {} {op} {key} {}\n", self.pid, read.1));
    }

    pub(crate) fn leave(&self, op: u64) {
        self.send(&format!("leave {} {op}\n", self.pid));
    }

    fn send(&self, request: &str) -> String {
        let mut response = String::new();
        let mut stream = self.stream.lock().unwrap_or_else(PoisonError::into_inner);
        let sent = stream.get_mut().write_all(request.as_bytes());
        match sent.and_then(|()| stream.read_line(&mut response)) {
            Ok(1..) => response,
            // The coordinator is gone.
            _ => std::process::exit(3),
        }
    }
}
