//! A body that has finished keeps its result unless another holder may have run beside it: every kind of lock, with every
//! event that makes its lease end early or its release ambiguous.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use lockattr::{LockBuilder, Locker};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::servers::{Server, etcd::Etcd, postgres::Postgres, redis::Redis};

/// The lease of a body that is to outlast it.
const SHORT: Duration = Duration::from_secs(3);
const PATIENT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Plain,
    Keys,
    Reader,
    Permit,
    MinHold,
    Job,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    /// The store applies the release, but its response is lost.
    LostResponse,
    /// The lease expires while its release is in flight.
    SlowRelease,
    Overrun,
    Break,
    /// The store loses the key's record.
    Forgotten,
}

/// When a second caller asks for the key.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rival {
    Never,
    After,
    Beside,
}

const CASES: [(Event, Rival); 9] = [
    (Event::LostResponse, Rival::Never),
    (Event::LostResponse, Rival::After),
    (Event::SlowRelease, Rival::After),
    (Event::Overrun, Rival::Never),
    (Event::Overrun, Rival::Beside),
    (Event::Break, Rival::Never),
    (Event::Break, Rival::Beside),
    (Event::Forgotten, Rival::Never),
    (Event::Forgotten, Rival::Beside),
];

const FORWARD: u8 = 0;
const LOSE_NEXT_RESPONSE: u8 = 1;
const DELAY_NEXT_REQUEST: u8 = 2;

/// Starts a proxy to `port` that obeys `mode`, and returns its own port.
async fn proxy(port: u16, mode: Arc<AtomicU8>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let own = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let server = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            tokio::spawn(forward(client, server, Arc::clone(&mode)));
        }
    });
    own
}

async fn forward(mut client: TcpStream, mut server: TcpStream, mode: Arc<AtomicU8>) -> Option<()> {
    client.set_nodelay(true).and(server.set_nodelay(true)).ok()?;
    let (mut up, mut down, mut is_doomed) = (vec![0; 65_536], vec![0; 65_536], false);
    loop {
        tokio::select! {
            read = client.read(&mut up) => {
                let length = read.ok().filter(|length| *length > 0)?;
                // Anything shorter is a ping.
                match if length > 60 { mode.swap(FORWARD, SeqCst) } else { FORWARD } {
                    LOSE_NEXT_RESPONSE => is_doomed = true,
                    DELAY_NEXT_REQUEST => sleep(SHORT).await,
                    _ => {}
                }
                server.write_all(&up[..length]).await.ok()?;
            }
            read = server.read(&mut down) => {
                let length = read.ok().filter(|length| *length > 0)?;
                if is_doomed {
                    // The successor gets the key before any retry of the release.
                    sleep(Duration::from_millis(600)).await;
                    return None;
                }
                client.write_all(&down[..length]).await.ok()?;
            }
        }
    }
}

/// Returns the store's URL, given the ports of its servers.
type Url = Box<dyn Fn(&[u16]) -> String + Send + Sync>;
/// Deletes the records whose keys start with its argument.
type Forget = Box<dyn Fn(&str) + Send + Sync>;

struct Fixture {
    ports: Vec<u16>,
    url: Url,
    forget: Option<Forget>,
}

fn request(locker: &Locker, kind: Kind, key: &str) -> LockBuilder {
    let one = locker.lock(key);
    match kind {
        Kind::Plain => one,
        Kind::Keys => locker.lock_many([key.to_owned(), format!("{key}-2")]),
        Kind::Reader => one.read(true),
        Kind::Permit => one.permits(1),
        Kind::MinHold => one.min_hold(Duration::from_millis(300)),
        Kind::Job => one.once_per(Duration::from_secs(86_400)).rerun_failed(true),
    }
}

/// Returns whether the call has reported an overlap.
async fn run_case(fixture: Arc<Fixture>, other: Locker, kind: Kind, event: Event, rival: Rival) -> bool {
    let modes: Vec<Arc<AtomicU8>> = fixture.ports.iter().map(|_| Arc::default()).collect();
    let ports =
        join_all(fixture.ports.iter().zip(&modes).map(|(port, mode)| proxy(*port, Arc::clone(mode)))).await;
    let here = Locker::connect(&(fixture.url)(&ports)).await.unwrap();
    let key = format!("{kind:?}-{event:?}-{rival:?}");
    let warm_up = request(&here, kind, &format!("warm-{key}")).wait(PATIENT);
    warm_up.run_fallible(async |_| Ok::<_, ()>(())).await.unwrap().unwrap();

    let second =
        if kind == Kind::Permit { other.lock(&key).permits(1) } else { other.lock(&key) }.wait(PATIENT);
    let mut ours = request(&here, kind, &key).wait(PATIENT);
    if matches!(event, Event::Overrun | Event::SlowRelease) {
        ours = ours.expires(SHORT).renew(false);
    }

    let work = async {
        match event {
            Event::Overrun => sleep(SHORT * 3 / 2).await,
            Event::Break => {
                let token = other.inspect(&key).await.unwrap().unwrap().token;
                other.force_release(&key, token).await.unwrap();
            }
            Event::Forgotten => fixture.forget.as_ref().unwrap()(&key),
            Event::LostResponse | Event::SlowRelease => {}
        }
        match rival {
            Rival::Never => {}
            Rival::After => drop(tokio::spawn(second.run(async |_| sleep(SHORT).await))),
            Rival::Beside => second.run(async |_| ()).await.unwrap(),
        }
        match event {
            Event::LostResponse => modes.iter().for_each(|mode| mode.store(LOSE_NEXT_RESPONSE, SeqCst)),
            Event::SlowRelease => modes.iter().for_each(|mode| mode.store(DELAY_NEXT_REQUEST, SeqCst)),
            _ => {}
        }
        Ok::<_, ()>(())
    };
    // The body never yields, so no loss can cancel it. The work is a task's, or the rival would count as nested.
    let runtime = tokio::runtime::Handle::current();
    let block = || std::thread::scope(|scope| scope.spawn(|| runtime.block_on(work)).join().unwrap());
    let result = ours.run_fallible(async |_| block_in_place(block)).await;
    assert!(result.as_ref().err().is_none_or(lockattr::LockError::has_finished), "{key}: {result:?}");
    result.is_err()
}

async fn assert_only_overlaps_are_lost(fixture: Fixture) {
    let other = Locker::connect(&(fixture.url)(&fixture.ports)).await.unwrap();
    let fixture = Arc::new(fixture);
    let mut calls = Vec::new();
    for (event, rival) in CASES {
        let applies = match event {
            Event::LostResponse | Event::SlowRelease => !fixture.ports.is_empty(),
            Event::Forgotten => fixture.forget.is_some(),
            Event::Overrun | Event::Break => true,
        };
        for kind in [Kind::Plain, Kind::Keys, Kind::Reader, Kind::Permit, Kind::MinHold, Kind::Job] {
            // A `break` of a shared key raises its token, as a later grant would.
            let is_ambiguous =
                event == Event::Break && rival == Rival::Never && matches!(kind, Kind::Reader | Kind::Permit);
            let probe = request(&other, kind, &format!("probe-{kind:?}"))
                .run_fallible(async |_| Ok::<_, ()>(()))
                .await;
            if applies && !is_ambiguous && !matches!(probe, Err(lockattr::LockError::Unsupported { .. })) {
                let call = run_case(Arc::clone(&fixture), other.clone(), kind, event, rival);
                calls.push(((kind, event, rival), tokio::spawn(call)));
            }
        }
    }
    assert!(calls.len() >= 12, "{}", calls.len());
    let mut wrong = Vec::new();
    for (case, call) in calls {
        if call.await.unwrap() != (case.2 == Rival::Beside) {
            wrong.push(case);
        }
    }
    assert_eq!(wrong, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn on_redis() {
    let server = Server::start(Redis::with(&[])).unwrap();
    let client = redis::Client::open(server.url()).unwrap();
    let forget = move |key: &str| {
        let mut connection = client.get_connection().unwrap();
        let keys: Vec<String> =
            redis::cmd("KEYS").arg(format!("lockattr:{key}*")).query(&mut connection).unwrap();
        redis::cmd("DEL").arg(keys).exec(&mut connection).unwrap();
    };
    let url = Box::new(|ports: &[u16]| format!("redis://127.0.0.1:{}", ports[0]));
    assert_only_overlaps_are_lost(Fixture {
        ports: vec![server.endpoint.port],
        url,
        forget: Some(Box::new(forget)),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_quorum() {
    let servers = [(); 3].map(|()| Server::start(Redis::with(&[])).unwrap());
    let node = |port: &u16| format!("redis://127.0.0.1:{port}");
    let url = Box::new(move |ports: &[u16]| {
        format!("quorum:{}", ports.iter().map(node).collect::<Vec<_>>().join(" "))
    });
    assert_only_overlaps_are_lost(Fixture {
        ports: servers.iter().map(|server| server.endpoint.port).collect(),
        url,
        forget: None,
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_postgres() {
    let server = Server::start(Postgres::with(&["fsync=off", "max_connections=300"])).unwrap();
    let url = Box::new(|ports: &[u16]| {
        format!("postgres://postgres@127.0.0.1:{}/postgres?lockattr_migrate=true&sslmode=disable", ports[0])
    });
    assert_only_overlaps_are_lost(Fixture { ports: vec![server.endpoint.port], url, forget: None }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_etcd() {
    let server = Server::start(Etcd::standalone().unwrap()).unwrap();
    let url = Box::new(|ports: &[u16]| format!("etcd://127.0.0.1:{}", ports[0]));
    assert_only_overlaps_are_lost(Fixture { ports: vec![server.endpoint.port], url, forget: None }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_sqlite() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("sqlite://{}/locks.db", directory.path().display());
    let url = Box::new(move |_: &[u16]| url.clone());
    assert_only_overlaps_are_lost(Fixture { ports: Vec::new(), url, forget: None }).await;
}
