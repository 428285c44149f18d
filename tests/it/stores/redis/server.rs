//! The tests' Redis servers, and how to ask them.

use std::path::Path;
use std::time::Duration;

use lockattr::lease::Lease;
use lockattr::store::{Quorum, QuorumOptions, RedisStore};

use super::access::LEAST;
use crate::servers::{self, Program, redis::Redis};
use crate::stores::common;

/// A running server for one test alone.
pub(crate) struct Server(servers::Server);

impl Server {
    /// A server with these extra options. It keeps nothing over a restart, and only listens on a socket.
    pub(crate) fn start(args: &[&str]) -> Self {
        Self(servers::Server::start_without_port(Redis::with(args)).unwrap())
    }

    /// The same, but it also listens on a port of the loopback interface.
    pub(crate) fn start_with_port(args: &[&str]) -> Self {
        Self(servers::Server::start(Redis::with(args)).unwrap())
    }

    /// The URL for the user who may do everything.
    pub(crate) fn url(&self) -> String {
        url(&self.0.place.directory)
    }

    pub(crate) fn url_as(&self, user: &str, password: &str) -> String {
        format!("{}?user={user}&pass={password}", self.url())
    }

    pub(crate) fn port(&self) -> u16 {
        assert_ne!(self.0.place.port, 0, "this server only has a socket");
        self.0.place.port
    }

    pub(crate) fn client(&self) -> redis::Client {
        redis::Client::open(self.url()).unwrap()
    }

    /// Sends a command as the user who may do everything.
    pub(crate) fn tell(&self, command: &[&str]) -> redis::Value {
        self.try_tell(command).unwrap_or_else(|error| panic!("{command:?}: {error}"))
    }

    pub(crate) fn try_tell(&self, command: &[&str]) -> redis::RedisResult<redis::Value> {
        let mut admin = self.client().get_connection()?;
        redis::cmd(command[0]).arg(&command[1..]).query(&mut admin)
    }

    /// A command's answer, converted to the type that the caller wants.
    pub(crate) fn ask<T: redis::FromRedisValue>(&self, command: &[&str]) -> T {
        redis::from_redis_value(self.tell(command)).unwrap()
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

    /// Ends the server like a crash.
    pub(crate) fn kill(&mut self) {
        self.0.kill().unwrap();
    }

    /// Starts the killed server again, with the data that it has left.
    pub(crate) fn start_again(&mut self) {
        self.0.start_again().unwrap();
    }
}

/// A lease of a key that begins with the store's prefix.
pub(crate) fn lease(key: &str) -> Lease {
    common::lease(&format!("lockattr:{key}"))
}

fn url(directory: &Path) -> String {
    format!("redis+unix://{}", Redis::socket(directory).to_str().unwrap())
}

/// A storage of the conformance suite: a database on a server that all storages share. The store's user has only the rights
/// that the guide names.
pub(crate) async fn storage(name: String) -> RedisStore {
    let url = database("redis", &name);
    make_user(&url, &[]);
    RedisStore::connect(&format!("{url}&user=locks&pass=any")).await.unwrap()
}

/// Makes the suite's user, with the least rights and these besides.
pub(crate) fn make_user(url: &str, more: &[&str]) {
    let mut user = redis::cmd("ACL");
    user.arg(&["SETUSER", "locks", "on", "nopass", "~conformance:*", "resetchannels", "&lockattr:*"]);
    user.arg(&LEAST)
        .arg(more)
        .exec(&mut redis::Client::open(url).unwrap().get_connection().unwrap())
        .unwrap();
}

/// A storage of the suite that consists of five servers.
pub(crate) async fn quorum(name: String) -> Quorum {
    let servers = ["redis-a", "redis-b", "redis-c", "redis-d", "redis-e"];
    let quorum = QuorumOptions::new().node_timeout(Duration::from_secs(1));
    quorum.connect(servers.map(|server| database(server, &name))).await.unwrap()
}

/// The URL of the storage's database, on a server that this process shares with the processes that it starts.
fn database(server: &str, name: &str) -> String {
    let program = || -> Box<dyn Program> { Box::new(Redis::with(&["--databases", "1000"])) };
    let url = url(&servers::Server::shared(server, program).unwrap().directory);
    let number = number(&url, name);
    format!("{url}?db={number}")
}

/// The number of the storage's database on the server with this URL.
pub(crate) fn number(url: &str, name: &str) -> i64 {
    let mut names = redis::Client::open(url).unwrap().get_connection().unwrap();
    let number = "local n = redis.call('HGET', KEYS[1], ARGV[1]) \
         if not n then n = redis.call('HLEN', KEYS[1]) + 1 redis.call('HSET', KEYS[1], ARGV[1], n) end return n";
    let number: redis::Value =
        redis::cmd("EVAL").arg(number).arg(1).arg("names").arg(name).query(&mut names).unwrap();
    redis::from_redis_value(number).unwrap()
}
