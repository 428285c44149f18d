//! A request whose write is held up while others change its group has the same effect as on the memory store.

mod combined;
mod conditions;

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use lockattr::lease::{Holder, Mode, RecordState};
use lockattr::store::custom::{Acquired, Lease, Owner, Store};
use lockattr::store::{MemoryStore, PostgresStore, RedisStore};
use lockattr_runtime::store::StoreExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Notify;

use self::conditions::Clients;
use crate::rng::Rng;
use crate::servers::proxy;

const HOUR: Duration = Duration::from_secs(3_600);
const CRASHED_TTL: Duration = Duration::from_millis(1);
const LABELS: [&str; 4] = ["", "it's \\ %1 (.*) $$ \u{1}", "a\nb\t1 2 3000 4 ", "lockattr group ü"];

/// A proxy that can hold up the next write of a group.
#[derive(Default)]
struct Gate {
    is_armed: AtomicBool,
    /// Whether to delay the next request, so that other steps gather behind its read.
    gathers: AtomicBool,
    reached: Notify,
    opened: Notify,
    writes: AtomicU32,
}

impl Gate {
    async fn start(self: &Arc<Self>, upstream: SocketAddr) -> SocketAddr {
        let gate = Arc::clone(self);
        let started = proxy::start(
            upstream,
            async move |client: tokio::net::TcpStream, server: tokio::net::TcpStream| {
                let (mut requests, mut to_client) = client.into_split();
                let (mut responses, mut to_server) = server.into_split();
                tokio::spawn(async move { tokio::io::copy(&mut responses, &mut to_client).await });

                let mut buffer = vec![0; 64 * 1024];
                while let Ok(length @ 1..) = requests.read(&mut buffer).await {
                    let text = String::from_utf8_lossy(&buffer[..length]);
                    if gate.gathers.swap(false, SeqCst) {
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                    // PostgreSQL gets a whole label in hexadecimal.
                    if text.contains("lockattr group") || text.contains("6c6f636b617474722067726f7570") {
                        gate.writes.fetch_add(1, SeqCst);
                        if gate.is_armed.swap(false, SeqCst) {
                            gate.reached.notify_one();
                            gate.opened.notified().await;
                        }
                    }
                    to_server.write_all(&buffer[..length]).await.ok();
                }
            },
        );
        started.await.unwrap()
    }

    /// Runs `meanwhile` between the read and the write of `request`. Returns `None` for it if there is no write.
    async fn delay<T, U>(
        &self,
        request: impl Future<Output = T>,
        meanwhile: impl Future<Output = U>,
    ) -> (T, Option<U>) {
        self.is_armed.store(true, SeqCst);
        self.writes.store(0, SeqCst);
        let mut request = std::pin::pin!(request);
        tokio::select! {
            response = &mut request => {
                self.is_armed.store(false, SeqCst);
                return (response, None);
            }
            () = self.reached.notified() => {}
        }
        let others = meanwhile.await;
        self.opened.notify_one();
        (request.await, Some(others))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    Acquire,
    Renew,
    Release(Option<Duration>),
}

/// Returns the kind of the response, and the token of a grant.
async fn send(store: &impl Store, request: Request, lease: &Lease) -> (String, Option<u64>) {
    let (text, token) = match request {
        Request::Acquire => match store.acquire_one(lease).await.unwrap() {
            Acquired::Granted { token, .. } => ("Granted".to_owned(), Some(token.get())),
            other => (format!("{other:?}"), None),
        },
        Request::Renew => (format!("{:?}", store.renew(lease).await.unwrap()), None),
        Request::Release(keep) => (format!("{:?}", store.release_one(lease, keep).await.unwrap()), None),
    };
    (text.split(' ').next().unwrap().to_owned(), token)
}

/// The key's holders, and its remaining time in hours.
async fn state(store: &impl Store, key: &str) -> (Vec<(u32, String)>, u64) {
    let hours = |remaining: Duration| remaining.as_secs().div_ceil(3_600);
    match store.inspect(key).await.unwrap().map(|record| record.state) {
        Some(RecordState::Shared { remaining, holders, .. }) => {
            let mut holders: Vec<_> =
                holders.iter().map(|holder| (holder.pid, holder.label.clone())).collect();
            holders.sort();
            (holders, hours(remaining))
        }
        Some(RecordState::Kept { remaining }) => (Vec::new(), hours(remaining)),
        _ => (Vec::new(), 0),
    }
}

fn lease(key: &str, number: u32, mode: Mode) -> Lease {
    let mut lease = Lease::new(key, Owner::random(), HOUR * (1 + number % 3));
    lease.mode = mode;
    lease.tokens = if number % 4 == 1 { 5 } else { 1 };
    lease.waits = HOUR;
    lease.holder = Arc::new(Holder::new("host", number, LABELS[number as usize % LABELS.len()]));
    lease
}

async fn compare_with_memory(gate: &Gate, delayed: &impl Store, direct: &impl Store, seed: u64) {
    let mut rng = Rng::new(seed);
    let key = format!("key {seed}");
    let mode = rng.pick(&[Mode::Shared, Mode::Permits(NonZeroU32::new(3).unwrap())]);
    let leases: Vec<_> =
        (0..7).map(|number| lease(&key, number, if number == 6 { Mode::Exclusive } else { mode })).collect();

    let memory = MemoryStore::new();
    let mut tokens = std::collections::BTreeMap::new();
    let mut check = async |request, lease: &Lease, (response, token): (String, Option<u64>)| {
        assert_eq!(response, send(&memory, request, lease).await.0, "seed {seed}: {request:?} {lease:?}");
        assert_eq!(
            state(direct, &key).await,
            state(&memory, &key).await,
            "seed {seed}: {request:?} {lease:?}"
        );
        if let Some(token) = token {
            let highest = tokens.values().map(|(_, last)| *last).max();
            let is_new = !tokens.contains_key(&lease.holder.pid);
            let (first, _) =
                *tokens.entry(lease.holder.pid).or_insert((token, token + u64::from(lease.tokens) - 1));
            assert!(
                first == token && (!is_new || Some(token) > highest),
                "seed {seed}: {token} after {highest:?}"
            );
        }
    };

    let mut crashed = lease(&key, 7, mode);
    crashed.ttl = CRASHED_TTL;
    check(Request::Acquire, &leases[0], send(direct, Request::Acquire, &leases[0]).await).await;
    send(direct, Request::Acquire, &crashed).await;
    send(&memory, Request::Acquire, &crashed).await;
    tokio::time::sleep(CRASHED_TTL * 3).await;

    let mut pick = |end: usize| {
        let requests = [Request::Renew, Request::Release(None), Request::Release(Some(HOUR))];
        (requests.get(rng.below(6)).copied().unwrap_or(Request::Acquire), &leases[rng.below(end)])
    };

    for round in 0..6 {
        let (request, lease) = pick(6);
        // A writer's reservation lasts only seconds, so it comes last.
        let others = [pick(6), pick(if round == 5 { 7 } else { 6 })];
        let meanwhile = async {
            for (request, lease) in others {
                check(request, lease, send(direct, request, lease).await).await;
            }
        };
        let (response, _) = gate.delay(send(delayed, request, lease), meanwhile).await;
        check(request, lease, response).await;
    }
}

/// Others join and leave during each request, which still needs only one write per key.
async fn assert_no_conflicts(
    gate: &Gate,
    delayed: &impl Store,
    direct: &impl Store,
    writes_for_two_keys: u32,
) {
    let reader = |key| lease(key, 1, Mode::Shared);
    let churn = async || {
        let mut highest = 0;
        for key in ["a", "b"] {
            let other = reader(key);
            highest = send(direct, Request::Acquire, &other).await.1.unwrap_or(highest);
            direct.release_one(&other, None).await.unwrap();
        }
        highest
    };

    for key in ["a", "b"] {
        send(direct, Request::Acquire, &reader(key)).await;
    }

    let own = reader("a");
    for request in [Request::Acquire, Request::Renew, Request::Release(None)] {
        assert!(gate.delay(send(delayed, request, &own), churn()).await.1.is_some());
        assert_eq!(gate.writes.load(SeqCst), 1, "{request:?}");
    }

    let mut both = [reader("a"), reader("b")];
    both[1].owner = both[0].owner;
    let (granted @ Acquired::Granted { .. }, Some(highest)) =
        gate.delay(async { delayed.acquire_many(&both).await.unwrap() }, churn()).await
    else {
        panic!("the keys were not granted");
    };
    let tokens = granted.tokens();
    assert!(tokens[1].get() > highest && gate.writes.load(SeqCst) == writes_for_two_keys, "{tokens:?}");
    for (lease, token) in both.iter().zip(tokens) {
        assert_eq!(send(direct, Request::Acquire, lease).await.1, Some(token.get()));
    }

    gate.delay(send(delayed, Request::Acquire, &lease("a", 2, Mode::Exclusive)), churn()).await;
    assert_eq!(send(direct, Request::Acquire, &reader("a")).await.0, "Taken");
}

const SEEDS: u64 = 60;

#[tokio::test]
async fn redis() {
    let server = super::redis::server::Server::start_with_port(&[]);
    let gate = Arc::<Gate>::default();
    let address = gate.start(([127, 0, 0, 1], server.port()).into()).await;
    let delayed = RedisStore::connect(&format!("redis://{address}")).await.unwrap();
    let direct = RedisStore::connect(&server.url()).await.unwrap();
    let clients = Clients { gate: &gate, delayed: &delayed, direct: &direct };
    Box::pin(clients.check_conditions()).await;
    clients.check_combined_edits().await;
    clients.a_minimum_hold_stops_a_renewal().await;
    for seed in 0..SEEDS {
        compare_with_memory(&gate, &delayed, &direct, seed).await;
    }
    assert_no_conflicts(&gate, &delayed, &direct, 2).await;
}

#[tokio::test]
async fn postgres() {
    let server = super::postgres::server::Server::start(&["fsync=off"]);
    server.store().await;
    let gate = Arc::<Gate>::default();
    let url = format!(
        "postgres://postgres@{}/postgres?sslmode=disable",
        gate.start(server.0.endpoint.address()).await
    );
    // A store that prepares sends most steps as batches, not as edits.
    let delayed = PostgresStore::connect(&format!("{url}&lockattr_prepare=false")).await.unwrap();
    let batching = PostgresStore::connect(&url).await.unwrap();
    let direct = PostgresStore::connect(&server.url()).await.unwrap();
    let clients = Clients { gate: &gate, delayed: &delayed, direct: &direct };
    Box::pin(clients.check_conditions()).await;
    clients.check_combined_edits().await;
    for seed in 0..SEEDS {
        compare_with_memory(&gate, &delayed, &direct, seed).await;
        compare_with_memory(&gate, &batching, &direct, SEEDS + seed).await;
    }
    assert_no_conflicts(&gate, &delayed, &direct, 1).await;

    // A writer that cannot reserve a locked row still finds the key busy.
    send(&direct, Request::Acquire, &lease("c", 0, Mode::Shared)).await;
    let mut transaction = server.pool().await.begin().await.unwrap();
    sqlx::query("select from lockattr_lock where lock_key = 'c' for update")
        .execute(&mut *transaction)
        .await
        .unwrap();
    assert_eq!(send(&direct, Request::Acquire, &lease("c", 2, Mode::Exclusive)).await.0, "Taken");
}
