//! Servers that speak the Redis protocol, and imitations of their differences.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockattr::Locker;
use lockattr::store::RedisStore;
use lockattr::store::custom::{Feature, Store as _};
use lockattr_runtime::store::StoreExt as _;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::server::{Server, lease};
use super::sharding_proxy::read_frame;
use crate::servers::kvrocks::Kvrocks;
use crate::servers::redis::Redis;
use crate::servers::{self, proxy};
use crate::stores::common::{call_every_method, must_acquire};

/// Gets a frame and the strings in it, and returns what to forward.
type Rewrite = fn(Vec<u8>, Vec<Vec<u8>>) -> Vec<u8>;
const UNCHANGED: Rewrite = |frame, _| frame;

async fn imitate(server: &Server, requests: Rewrite, responses: Rewrite) -> String {
    async fn relay(from: OwnedReadHalf, mut to: OwnedWriteHalf, rewrite: Rewrite) -> io::Result<()> {
        let mut from = BufReader::new(from);
        loop {
            let (frame, strings) = read_frame(&mut from).await?;
            to.write_all(&rewrite(frame, strings)).await?;
        }
    }
    let forward = move |client: TcpStream, server: TcpStream| async move {
        let (client, server) = (client.into_split(), server.into_split());
        tokio::try_join!(relay(client.0, server.1, requests), relay(server.0, client.1, responses))
    };
    format!("redis://{}", proxy::start(([127, 0, 0, 1], server.port()).into(), forward).await.unwrap())
}

/// Three lockers make calls of every kind, on few keys. Returns their stores.
async fn contend(url: &str, calls_per_task: usize) -> Vec<RedisStore> {
    let rooms = Arc::new([(); 4].map(|()| Semaphore::new(24)));
    let (mut tasks, mut stores) = (JoinSet::new(), Vec::new());
    for _ in 0..3 {
        let store = RedisStore::connect(url).await.unwrap();
        let locker = Locker::new(store.clone());
        stores.push(store);

        for task in 0..8 {
            let (locker, rooms) = (locker.clone(), Arc::clone(&rooms));
            tasks.spawn(async move {
                for call in task..task + calls_per_task {
                    let key = format!("k{}", call % 4);
                    let (request, share) = match call % 16 {
                        0 => (locker.lock(key).read(true), 1),
                        1 => (locker.lock(key).permits(2), 12),
                        2 => (locker.lock_many([&key, "other"]), 24),
                        6 => (locker.lock(key).once_per(Duration::from_millis(1)), 24),
                        _ => (locker.lock(key), 24),
                    };

                    let _guard = request.wait(Duration::from_secs(50)).acquire().await.unwrap();
                    let _room = rooms[call % 4].try_acquire_many(share).expect("too many holders");
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
            });
        }
    }

    tasks.join_all().await;
    stores
}

#[tokio::test]
async fn a_duplicated_response_is_not_the_next_grant() {
    let server = Server::start_with_port(&[]);
    must_acquire(&server.store().await, &lease("held")).await;
    let repeat_first_grant: Rewrite = |frame, _| {
        static FIRST: std::sync::OnceLock<Vec<u8>> = std::sync::OnceLock::new();
        let has_token =
            frame.len() < 40 && frame.windows(16).any(|digits| digits.iter().all(u8::is_ascii_digit));
        if has_token { FIRST.get_or_init(|| frame).clone() } else { FIRST.get().cloned().unwrap_or(frame) }
    };
    let store = RedisStore::connect(&imitate(&server, UNCHANGED, repeat_first_grant).await).await.unwrap();
    must_acquire(&store, &lease("free")).await;
    assert!(store.acquire_one(&lease("held")).await.unwrap_err().is_unknown());
}

/// Like Kvrocks, but without a version that gives it away.
#[tokio::test]
async fn waiters_poll_once_a_message_has_looked_like_a_response() {
    let server = Server::start_with_port(&[]);
    let messages_as_arrays: Rewrite = |mut frame, strings| {
        if frame[0] == b'>' && strings[0] == b"message" {
            frame[0] = b'*';
        }
        frame
    };
    let stores = contend(&imitate(&server, UNCHANGED, messages_as_arrays).await, 16).await;
    assert!(stores.iter().any(|store| !store.supports(Feature::Watch)));
}

#[tokio::test]
#[ignore = "needs Kvrocks; run by ci/full.sh --all"]
async fn kvrocks_keeps_contenders_apart() {
    let server = servers::Server::start(Kvrocks).unwrap();
    call_every_method(&RedisStore::connect(&server.url()).await.unwrap()).await.unwrap();
    let lockers: Vec<_> = contend(&server.url(), 100).await.into_iter().map(Locker::new).collect();
    let report = lockers[0].self_test(&lockers[1]).await.unwrap();
    assert!(report.passed(), "{report}");
}

/// On Dragonfly, `TIME` returns numbers, and Lua 5.4 does not compare strings with numbers.
#[tokio::test]
async fn the_scripts_do_not_rely_on_the_coercions_of_redis() {
    const PRELUDE: &[u8] = b"local function strict(f) return function(...) \
        for _, n in ipairs({...}) do assert(type(n) == 'number') end return f(...) end end \
        local math = setmetatable({min = strict(math.min), max = strict(math.max)}, {__index = math}) \
        local redis = {pcall = redis.pcall, call = function(name, ...) local r = redis.call(name, ...) \
        return name == 'TIME' and {r[1] + 0, r[2] + 0} or r end} ";
    let add_prelude: Rewrite = |_, mut words| {
        if words[0] == b"EVAL" {
            words[1] = [PRELUDE, &words[1]].concat();
        }
        redis::pack_command(&words)
    };
    let server = Server::start_with_port(&[]);
    let url = imitate(&server, add_prelude, UNCHANGED).await;
    call_every_method(&RedisStore::connect(&url).await.unwrap()).await.unwrap();
    contend(&url, 8).await;
}

#[tokio::test]
async fn connecting_to_garnet_warns_of_its_default() {
    let server = Server::start_with_port(&[]);
    let as_garnet: Rewrite =
        |frame, _| String::from_utf8_lossy(&frame).replace("redis_build_id", "garnet_version").into();
    let locker = Locker::connect(&imitate(&server, UNCHANGED, as_garnet).await).await.unwrap();
    assert!(locker.warnings().iter().any(|warning| warning.text.contains("--lua-transaction-mode")));
}

/// Makes the scripts look in vain for a field of `INFO`.
fn hide_from_scripts(mut words: Vec<Vec<u8>>, field: &str) -> Vec<u8> {
    if words[0] == b"EVAL" {
        words[1] = String::from_utf8_lossy(&words[1]).replace(field, "hidden:").into();
    }
    redis::pack_command(&words)
}

/// Like Azure Cache for Redis.
#[tokio::test]
async fn a_promotion_is_noticed_without_master_replid2() {
    const MARKER: &str = "lockattr:\u{1f}server";
    let primary = servers::Server::start(Redis::settled()).unwrap();
    Locker::connect(&primary.url()).await.unwrap().lock("k").run(async |_| ()).await.unwrap();
    let replica = Server::start_with_port(&[]);
    replica.query::<String>(&["REPLICAOF", "127.0.0.1", &primary.endpoint.port.to_string()]);
    while !replica.query::<bool>(&["EXISTS", MARKER]) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    replica.query::<String>(&["REPLICAOF", "NO", "ONE"]);

    let url = imitate(&replica, |_, words| hide_from_scripts(words, "master_replid2:"), UNCHANGED).await;
    // With `replicas`, the event may have been a restart.
    for query in ["", "&replicas=1"] {
        let locker = Locker::connect(&format!("{url}?lockattr_grace=3000{query}")).await.unwrap();
        let error = locker.lock("k").acquire().await.unwrap_err();
        assert!(error.to_string().contains("grace period"), "{error}");
    }
    assert_eq!(replica.query::<u8>(&["HGET", MARKER, "why"]), 2);
}

/// Like Kvrocks.
#[tokio::test]
async fn without_run_id_the_audit_claims_no_protection_from_a_failover() {
    let server = Server::start_with_port(&[]);
    let url = imitate(&server, |_, words| hide_from_scripts(words, "run_id:"), UNCHANGED).await;
    let audit = format!("{:?}", Locker::connect(&url).await.unwrap().audit().await.unwrap());
    assert!(audit.contains("`run_id`") && !audit.contains("cancel holders"), "{audit}");
}

/// Like Azure Cache for Redis.
#[tokio::test]
async fn a_field_that_info_lacks_is_a_finding_but_no_warning() {
    let server = Server::start_with_port(&[]);
    let hide: Rewrite =
        |frame, _| String::from_utf8_lossy(&frame).replace("aof_enabled", "xxx_enabled").into();
    let locker = Locker::connect(&imitate(&server, UNCHANGED, hide).await).await.unwrap();
    assert!(locker.findings().iter().any(|finding| finding.text.contains("`aof_enabled`")));
    assert_eq!(locker.warnings(), []);
}

#[tokio::test]
async fn the_checks_of_several_prefixes_do_not_wait_for_each_other() {
    const PREFIXES: [&str; 3] = ["a:", "b:", "c:"];
    // Keeps back the first check, and all that follows it, until each prefix has sent one.
    let gather: Rewrite = |frame, words| {
        static GATHERED: Mutex<(usize, Vec<u8>)> = Mutex::new((0, Vec::new()));
        let (checks, frames) = &mut *GATHERED.lock().unwrap();
        *checks += usize::from(words.iter().any(|word| word.ends_with(b":\x1fserver")));
        frames.extend(frame);
        if (1..PREFIXES.len()).contains(checks) { Vec::new() } else { std::mem::take(frames) }
    };
    let server = Server::start_with_port(&[]);
    server.query::<String>(&["FLUSHALL"]);
    let locker = Locker::connect(&imitate(&server, gather, UNCHANGED).await).await.unwrap();
    let mut calls = JoinSet::new();
    for prefix in PREFIXES {
        calls.spawn(locker.clone().prefix(prefix).unwrap().lock("k").run(async |_| ()));
    }
    for result in calls.join_all().await {
        result.unwrap();
    }
}
