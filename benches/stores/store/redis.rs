//! The Redis baselines: the store's own scripts, and a conventional `SET NX PX` lock.

use ::redis::aio::MultiplexedConnection;
use ::redis::{Client, IntoConnectionInfo as _, ProtocolVersion, Script, Value, from_redis_value_ref};
use lockattr::lease::Lease;

use super::Baseline;

const TTL: u64 = 60_000;
const RETENTION: u64 = 7 * 24 * 60 * 60 * 1000;
const CHANNEL: &str = "lockattr:freed:0";
const COMPARE_AND_DELETE: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";

/// A script of the store, put together from its parts.
macro_rules! script {
    ($($part:literal)+) => {
        concat!($(include_str!(concat!("../../../lockattr-runtime/src/store/backend/redis/queries/lua/", $part, ".lua"))),+)
    };
}

#[derive(Clone)]
pub(crate) struct Redis {
    connection: MultiplexedConnection,
    /// `None` means `SET NX PX` and a compare-and-delete. These have no token and no holder, do not notify waiters,
    /// and use a key that Redis may evict.
    acquire: Option<&'static str>,
    release: &'static str,
}

/// Connects with the store's protocol and socket options. The connection's task is on the caller's runtime.
pub(crate) async fn connect(url: &str, is_plain: bool) -> Redis {
    let info = url.into_connection_info().expect("the URL is valid");
    let tcp = info.tcp_settings().clone().set_nodelay(true);
    let settings = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP3);
    let client = Client::open(info.set_tcp_settings(tcp).set_redis_settings(settings))
        .expect("the settings are valid");
    let mut connection = client.get_multiplexed_async_connection().await.expect("the server runs");
    if is_plain {
        let release = load_script(&mut connection, COMPARE_AND_DELETE).await;
        return Redis { connection, acquire: None, release };
    }
    let acquire =
        Some(load_script(&mut connection, script!("now" "quick_acquire" "keep" "free" "acquire")).await);
    let release = load_script(
        &mut connection,
        script!("quick_release" "now" "put" "keep" "free" "cut" "hand" "release"),
    )
    .await;
    Redis { connection, acquire, release }
}

/// Loads a script, and returns the hash to call it by.
async fn load_script(connection: &mut MultiplexedConnection, text: &str) -> &'static str {
    let hash = Script::new(text).prepare_invoke().load_async(connection).await.expect("the script is valid");
    Box::leak(hash.into_boxed_str())
}

fn owner(lease: &Lease) -> String {
    lease.owner.as_uuid().simple().to_string()
}

/// The key of a plain lock, which must not be a record of the store.
fn plain_key(lease: &Lease) -> String {
    format!("plain:{}", lease.key)
}

impl Baseline for Redis {
    async fn acquire(&self, lease: &Lease) {
        let mut connection = self.connection.clone();
        let Some(script) = self.acquire else {
            let mut set = ::redis::cmd("SET");
            set.arg(plain_key(lease)).arg(owner(lease)).arg("NX").arg("PX").arg(TTL);
            let reply = connection.send_packed_command(&set).await.expect("the server answers");
            return assert_eq!(reply, Value::Okay);
        };
        let holder = format!("{}\n{}\n{}", "host", 4711, lease.key);
        let mut acquire = ::redis::cmd("EVALSHA");
        acquire.arg(script).arg(1).arg(&*lease.key).arg(RETENTION).arg(CHANNEL).arg(owner(lease));
        acquire.arg(TTL * 1000).arg(holder).arg("");
        let reply = connection.send_packed_command(&acquire).await.expect("the server answers");
        assert!(from_redis_value_ref::<u64>(&reply).is_ok_and(|token| token > 0), "{reply:?}");
    }

    async fn release(&self, lease: &Lease) {
        let mut release = ::redis::cmd("EVALSHA");
        release.arg(self.release).arg(1);
        if self.acquire.is_some() {
            release.arg(&*lease.key).arg(RETENTION).arg(CHANNEL).arg(0);
        } else {
            release.arg(plain_key(lease));
        }
        release.arg(owner(lease));
        if self.acquire.is_some() {
            release.arg(1);
        }
        let reply = self.connection.clone().send_packed_command(&release).await.expect("the server answers");
        assert_eq!(from_redis_value_ref(&reply).ok(), Some(1), "{reply:?}");
    }
}
