//! Redis servers for tests.

use std::path::Path;
use std::time::Duration;

use lockattr::store::custom::Lease;
use lockattr::store::{Quorum, QuorumOptions, RedisStore};

use super::access::MIN_PERMISSIONS;
use crate::servers::redis::{NO_GRACE, Redis};
use crate::servers::{self, Program};
use crate::stores::common;

/// A dedicated server for one test.
pub(crate) struct Server(servers::Server);

impl Server {
    /// Starts a server with these extra options. It has no persistence, and listens only on a Unix socket.
    pub(crate) fn start(args: &[&str]) -> Self {
        Self(servers::Server::start_without_port(Redis::with(args)).unwrap())
    }

    /// The same, but it also listens on a port of the loopback interface.
    pub(crate) fn start_with_port(args: &[&str]) -> Self {
        Self(servers::Server::start(Redis::with(args)).unwrap())
    }

    /// The URL for the superuser.
    pub(crate) fn url(&self) -> String {
        url(&self.0.endpoint.directory)
    }

    pub(crate) fn url_as(&self, user: &str, password: &str) -> String {
        format!("{}&user={user}&pass={password}", self.url())
    }

    pub(crate) fn port(&self) -> u16 {
        assert_ne!(self.0.endpoint.port, 0, "this server only has a socket");
        self.0.endpoint.port
    }

    pub(crate) fn client(&self) -> redis::Client {
        redis::Client::open(self.url()).unwrap()
    }

    /// Sends a command as the superuser.
    pub(crate) fn execute(&self, command: &[&str]) -> redis::Value {
        self.try_execute(command).unwrap_or_else(|error| panic!("{command:?}: {error}"))
    }

    pub(crate) fn try_execute(&self, command: &[&str]) -> redis::RedisResult<redis::Value> {
        let mut admin = self.client().get_connection()?;
        redis::cmd(command[0]).arg(&command[1..]).query(&mut admin)
    }

    /// Sends a command, and converts its reply to `T`.
    pub(crate) fn query<T: redis::FromRedisValue>(&self, command: &[&str]) -> T {
        redis::from_redis_value(self.execute(command)).unwrap()
    }

    pub(crate) async fn store(&self) -> RedisStore {
        RedisStore::connect(&self.url()).await.unwrap()
    }

    pub(crate) fn pause(&self) {
        self.0.pause().unwrap();
    }

    pub(crate) fn resume(&self) {
        self.0.resume().unwrap();
    }

    /// Kills the server, as in a crash.
    pub(crate) fn kill(&mut self) {
        self.0.kill().unwrap();
    }

    /// Restarts the killed server with its persisted data.
    pub(crate) fn start_again(&mut self) {
        self.0.restart().unwrap();
    }
}

/// A lease of a key that begins with the store's prefix.
pub(crate) fn lease(key: &str) -> Lease {
    common::lease(&format!("lockattr:{key}"))
}

fn url(directory: &Path) -> String {
    format!("redis+unix://{}{NO_GRACE}", Redis::socket_path(directory).to_str().unwrap())
}

/// Opens a store for the conformance suite, in its own database on the shared server. Its user has only the permissions
/// that the guide lists.
pub(crate) async fn storage(name: String) -> RedisStore {
    let url = database_url("redis", &name);
    create_suite_user(&url, &[]);
    RedisStore::connect(&format!("{url}&user=locks&pass=any")).await.unwrap()
}

/// Creates the conformance suite's user, with the minimal permissions and `more`.
pub(crate) fn create_suite_user(url: &str, more: &[&str]) {
    let mut user = redis::cmd("ACL");
    user.arg(&["SETUSER", "locks", "on", "nopass", "~conformance:*", "resetchannels", "&lockattr:*"]);
    user.arg(&MIN_PERMISSIONS)
        .arg(more)
        .exec(&mut redis::Client::open(url).unwrap().get_connection().unwrap())
        .unwrap();
}

/// Opens a quorum of five servers for the conformance suite.
pub(crate) async fn quorum(name: String) -> Quorum {
    let servers = ["redis-a", "redis-b", "redis-c", "redis-d", "redis-e"];
    let quorum = QuorumOptions::new().node_timeout(Duration::from_secs(1));
    quorum.connect(servers.map(|server| database_url(server, &name))).await.unwrap()
}

/// The URL of the database for `name`, on a server that this process shares with its children.
fn database_url(server: &str, name: &str) -> String {
    let program = || -> Box<dyn Program> { Box::new(Redis::with(&["--databases", "1000"])) };
    let url = url(&servers::Server::shared(server, program).unwrap().directory);
    let number = database_number(&url, name);
    format!("{url}&db={number}")
}

/// The number of the database for `name` on the server at `url`, allocated on first use.
pub(crate) fn database_number(url: &str, name: &str) -> i64 {
    let mut names = redis::Client::open(url).unwrap().get_connection().unwrap();
    let number = "local n = redis.call('HGET', KEYS[1], ARGV[1]) \
         if not n then n = redis.call('HLEN', KEYS[1]) + 1 redis.call('HSET', KEYS[1], ARGV[1], n) end return n";
    let number: redis::Value =
        redis::cmd("EVAL").arg(number).arg(1).arg("names").arg(name).query(&mut names).unwrap();
    redis::from_redis_value(number).unwrap()
}
