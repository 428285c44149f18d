//! What the server reports about itself: whether the store can use it, and what it guarantees.

use std::collections::HashMap;

use redis::{RedisError, Value};

use super::link::NodeConnection;
use crate::store::backend::redis::error::is_unsupported_command;

/// A synthetic field that is set if the fields came from `HELLO` instead of `INFO`. It cannot collide with a real
/// field, because those have no colon in their names.
const FROM_HELLO_MARKER_FIELD: &str = ":hello";

/// A synthetic field with the name that the server gives in `HELLO`.
const SERVER_NAME_FIELD: &str = ":server";

/// The fields of `INFO`.
#[derive(Debug)]
pub(crate) struct ServerInfo(HashMap<String, String>);

fn is_command_denied_or_unsupported(error: &RedisError) -> bool {
    error.code() == Some("NOPERM") || is_unsupported_command(error)
}

impl ServerInfo {
    /// Queries the server. If `INFO` is forbidden or disabled, falls back to `HELLO`, which reports less.
    pub(crate) async fn fetch(connection: &NodeConnection) -> Result<Self, RedisError> {
        let mut responses = connection.send_pipeline(redis::pipe().cmd("INFO").cmd("HELLO").arg(3)).await?;
        let hello = Self::from_hello(responses.pop().unwrap_or(Value::Nil));
        let mut server = match responses.pop().unwrap_or(Value::Nil).extract_error() {
            Err(error) if is_command_denied_or_unsupported(&error) => return Ok(hello),
            info => Self::parse(&redis::from_redis_value::<String>(info?)?),
        };
        server.0.insert(SERVER_NAME_FIELD.to_owned(), hello.field_or_empty(SERVER_NAME_FIELD).to_owned());
        Ok(server)
    }

    fn parse(info: &str) -> Self {
        let fields = info.lines().filter_map(|line| line.split_once(':'));
        Self(fields.map(|(name, value)| (name.to_owned(), value.trim_end().to_owned())).collect())
    }

    /// Parses the response to `HELLO`, which has other names for some of the fields.
    fn from_hello(response: Value) -> Self {
        let fields = response.into_map_iter().into_iter().flatten();
        let text = |value| redis::from_redis_value::<String>(value).unwrap_or_default();
        let hello: HashMap<_, _> = fields.map(|(name, value)| (text(name), text(value))).collect();
        let field = |name: &str| hello.get(name).map_or("", String::as_str);
        let role = if field("role") == "replica" { "slave" } else { "master" };
        let cluster = if field("mode") == "cluster" { "1" } else { "0" };
        let fields = [
            ("server_mode", field("mode")),
            ("role", role),
            ("cluster_enabled", cluster),
            (FROM_HELLO_MARKER_FIELD, "1"),
            (SERVER_NAME_FIELD, field("server")),
            ("redis_version", field("version")),
        ];
        Self(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).into())
    }

    pub(crate) fn field_or_empty(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(crate) fn is_field_enabled(&self, name: &str) -> bool {
        !matches!(self.field_or_empty(name), "" | "0")
    }

    pub(crate) fn key_count(&self, database: i64) -> Option<u64> {
        self.field_or_empty(&format!("db{database}")).strip_prefix("keys=")?.split(',').next()?.parse().ok()
    }

    pub(crate) fn is_from_hello(&self) -> bool {
        self.is_field_enabled(FROM_HELLO_MARKER_FIELD)
    }

    pub(crate) fn is_cluster(&self) -> bool {
        self.is_field_enabled("cluster_enabled")
    }

    /// Whether this may be a proxy that routes a script by its first key, and so misplaces the others without an error.
    /// `INFO` cannot tell, because a proxy may forward it.
    pub(crate) fn may_be_sharding_proxy(&self) -> bool {
        !matches!(self.field_or_empty(SERVER_NAME_FIELD), "redis" | "valkey")
    }

    /// Why a marker cannot show this server's restarts and failovers, if that is known without trying.
    pub(crate) fn no_marker_reason(&self) -> Option<&'static str> {
        self.may_be_sharding_proxy()
            .then_some("the server may be a proxy, and a marker would cover only one of its shards")
    }

    /// Whether the server claims a version from before RESP3. Kvrocks does, and sends pub/sub messages as ordinary arrays.
    pub(crate) fn lacks_push_messages(&self) -> bool {
        matches!(self.field_or_empty("redis_version").as_bytes(), [b'2'..=b'5', b'.', ..])
    }

    pub(crate) fn is_replica(&self) -> bool {
        self.field_or_empty("role") == "slave"
    }

    /// Why the reported policy may evict held locks. `None` if it cannot, or if the server reports no policy.
    pub(crate) fn eviction_risk(&self) -> Option<String> {
        let policy = self.field_or_empty("maxmemory_policy");
        let why = match (policy, self.field_or_empty("maxmemory")) {
            ("" | "noeviction", _) => return None,
            _ if policy.starts_with("volatile-") => return None,
            // A server with nonstandard policies may also have its own limits, regardless of `maxmemory`.
            _ if !policy.starts_with("allkeys-") => ", which lockattr does not know",
            (_, "0") => return None,
            (_, "") => " and it does not report its memory limit",
            _ => " and it has a memory limit",
        };
        Some(format!("the server's `maxmemory-policy` is `{policy}`{why}, so it may evict held locks"))
    }

    /// Whether the eviction policy may single out keys that have a TTL, so that setting one could get a record evicted.
    pub(crate) fn may_evict_keys_with_ttl(&self) -> bool {
        let policy = self.field_or_empty("maxmemory_policy");
        policy != "noeviction" && !policy.starts_with("allkeys-")
    }

    /// Why the store must not use the server; `None` if it may.
    pub(crate) fn unusable_role_reason(&self) -> Option<String> {
        // Valkey reports the mode as `server_mode`, and Redis as `redis_mode`.
        if [self.field_or_empty("redis_mode"), self.field_or_empty("server_mode")].contains(&"sentinel") {
            return Some("the server is a Sentinel; use `redis+sentinel://host:26379/mymaster`".to_owned());
        }
        if self.is_replica() && self.field_or_empty("master_host").is_empty() {
            return Some("the server is a read-only replica; connect to the primary".to_owned());
        }
        if self.is_replica() {
            return Some(format!(
                "the server is a read-only replica of {}:{}; connect to the primary",
                self.field_or_empty("master_host"),
                self.field_or_empty("master_port")
            ));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DURABLE_INFO: &str = "# Server\r\nredis_mode:standalone\r\nrole:master\r\nmaxmemory:0\r\n\
         maxmemory_policy:noeviction\r\naof_enabled:1\r\naof_last_write_status:ok\r\nconnected_slaves:0\r\n\
         cluster_enabled:0\r\n";

    impl ServerInfo {
        /// A single server that keeps its data, with these fields changed.
        pub(crate) fn durable(changes: &[(&str, &str)]) -> Self {
            let mut server = Self::parse(DURABLE_INFO);
            server.0.extend(changes.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
            server
        }
    }

    #[test]
    fn hello_fallback_detects_the_role_and_assumes_eviction() {
        let text = |text: &str| Value::SimpleString(text.to_owned());
        let greeted = |mode, role| {
            ServerInfo::from_hello(Value::Map(vec![
                (text("mode"), text(mode)),
                (text("role"), text(role)),
                (text("modules"), Value::Array(Vec::new())),
            ]))
        };
        let primary = greeted("standalone", "master");
        assert_eq!((primary.unusable_role_reason(), primary.is_cluster()), (None, false));
        assert!(primary.may_evict_keys_with_ttl());
        assert!(greeted("cluster", "master").is_cluster());
        assert!(
            greeted("standalone", "replica")
                .unusable_role_reason()
                .is_some_and(|why| why.contains("replica"))
        );
        assert!(
            greeted("sentinel", "master").unusable_role_reason().is_some_and(|why| why.contains("Sentinel"))
        );
    }

    #[test]
    fn only_policies_that_may_evict_held_locks_are_rejected() {
        let policy =
            |policy, limit| ServerInfo::durable(&[("maxmemory", limit), ("maxmemory_policy", policy)]);
        for (name, limit) in
            [("allkeys-lru", "1"), ("allkeys-lru", ""), ("optimistic-volatile", "1"), ("eviction", "0")]
        {
            assert!(
                policy(name, limit).eviction_risk().is_some_and(|why| why.contains(name)),
                "{name} {limit}"
            );
        }
        for (name, limit) in [("allkeys-lru", "0"), ("volatile-lru", "1"), ("noeviction", ""), ("", "")] {
            assert_eq!(policy(name, limit).eviction_risk(), None);
        }
        assert!(policy("optimistic-volatile", "1").may_evict_keys_with_ttl());
        for mode in ["redis_mode", "server_mode"] {
            assert!(ServerInfo::durable(&[(mode, "sentinel")]).unusable_role_reason().is_some());
        }
        assert!(ServerInfo::durable(&[("role", "slave")]).unusable_role_reason().is_some());
    }
}
