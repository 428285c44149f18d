//! Queries the settings of the servers and the collection, and determines which guarantees they provide.

use mongodb::Collection;
use mongodb::bson::{Bson, Document, doc};
use mongodb::error::Error;

use super::error;
use crate::store::contract::{Audit, Finding, Level};

/// The results of the audit's commands. `None` means that the command was denied or is unsupported.
#[derive(Debug, Default)]
pub(super) struct ServerSettings {
    pub(super) hello_response: Document,
    pub(super) build_info: Option<Document>,
    /// The options of the collection; empty if it does not exist.
    pub(super) collection_options: Option<Document>,
    /// The fields with a TTL index.
    pub(super) ttl_index_fields: Option<Vec<String>>,
    /// The commands whose response had an unknown shape.
    pub(super) unreadable_commands: Vec<&'static str>,
    /// The servers' host names, from which some services that only emulate MongoDB can be recognized.
    pub(super) hosts: Vec<String>,
}

/// Services that emulate MongoDB, by the suffix of their host names.
const EMULATOR_HOST_SUFFIXES: [(&str, &str); 4] = [
    (".docdb.amazonaws.com", "Amazon DocumentDB"),
    (".mongo.cosmos.azure.com", "Azure Cosmos DB"),
    (".docdb-elastic.amazonaws.com", "Amazon DocumentDB"),
    (".mongocluster.cosmos.azure.com", "Azure Cosmos DB"),
];

/// Queries the server's settings, and skips commands that the user may not run.
pub(super) async fn query_settings(
    collection: &Collection<Document>,
    hosts: &[String],
) -> Result<ServerSettings, Error> {
    let admin = collection.client().database("admin");
    let database = collection.client().database(&collection.namespace().db);

    let hello = match none_if_denied_or_unsupported(admin.run_command(doc! {"hello": 1}).await)? {
        Some(hello) => hello,
        None => {
            none_if_denied_or_unsupported(admin.run_command(doc! {"isMaster": 1}).await)?.unwrap_or_default()
        }
    };
    let build = none_if_denied_or_unsupported(admin.run_command(doc! {"buildInfo": 1}).await)?;

    let name = collection.name();
    let filter = doc! {"name": name};
    let found = none_if_denied_or_unsupported(
        database.run_command(doc! {"listCollections": 1, "filter": filter}).await,
    )?;

    let mut server = ServerSettings {
        hello_response: hello,
        build_info: build,
        hosts: hosts.to_vec(),
        ..ServerSettings::default()
    };
    server.collection_options = found.map(|found| {
        server.unwrap_or_record_unreadable("listCollections", decode_collection_options(&found))
    });
    server.ttl_index_fields = match database.run_command(doc! {"listIndexes": name}).await {
        Err(error) if error::is_collection_missing(&error) => Some(Vec::new()),
        response => none_if_denied_or_unsupported(response)?
            .map(|found| server.unwrap_or_record_unreadable("listIndexes", decode_ttl_index_fields(&found))),
    };

    Ok(server)
}

/// Returns `None` if the user may not run the command, or the server does not know it.
fn none_if_denied_or_unsupported(response: Result<Document, Error>) -> Result<Option<Document>, Error> {
    match response {
        Ok(response) => Ok(Some(response)),
        Err(error) if error::is_denied_or_unsupported(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The documents in the first batch of a cursor response. Later batches are never needed, because one batch holds more
/// indexes than a collection can have.
fn first_cursor_batch(response: &Document) -> Option<Vec<&Document>> {
    let batch = response.get_document("cursor").and_then(|cursor| cursor.get_array("firstBatch"));
    batch.ok()?.iter().map(Bson::as_document).collect()
}

fn decode_collection_options(response: &Document) -> Option<Document> {
    match first_cursor_batch(response)?.first() {
        Some(collection) => collection.get_document("options").ok().cloned(),
        None => Some(Document::new()),
    }
}

fn decode_ttl_index_fields(response: &Document) -> Option<Vec<String>> {
    let indexes =
        first_cursor_batch(response)?.into_iter().filter(|index| index.contains_key("expireAfterSeconds"));
    indexes.map(|index| index.get_document("key").ok()?.keys().next().cloned()).collect()
}

impl ServerSettings {
    /// Unwraps the decoded response to `command`, or records the command as unreadable.
    fn unwrap_or_record_unreadable<T: Default>(&mut self, command: &'static str, decoded: Option<T>) -> T {
        self.unreadable_commands.extend(decoded.is_none().then_some(command));
        decoded.unwrap_or_default()
    }

    pub(super) fn audit(&self) -> Audit {
        let mut findings = Vec::new();
        let mut add_finding = |level, text: &str| findings.push(Finding::new(level, text));

        if let Some(other) = self.emulator_name() {
            add_finding(
                Level::None,
                &format!(
                    "this is {other}, not MongoDB, and is not known to keep locks across a crash or \
                     failover"
                ),
            );
        }

        for command in &self.unreadable_commands {
            let text = format!(
                "the response to `{command}` has an unknown format, so the collection may remove held locks; check that it \
                 is not capped and has no TTL index"
            );
            add_finding(Level::None, &text);
        }

        // The documented minimum permissions do not include these commands, so being denied one does not lower the
        // audit's level.
        for (is_forbidden, command, question) in [
            (self.build_info.is_none(), "buildInfo", "the server is MongoDB itself"),
            (
                self.collection_options.is_none(),
                "listCollections",
                "the collection is capped or has a collation",
            ),
            (self.ttl_index_fields.is_none(), "listIndexes", "the collection has a TTL index"),
        ] {
            if is_forbidden {
                add_finding(
                    Level::P2,
                    &format!(
                        "not checked whether {question}: `{command}` is forbidden or unsupported; allow it"
                    ),
                );
            }
        }

        for field in self.ttl_index_fields.iter().flatten() {
            add_finding(
                Level::None,
                &format!(
                    "the TTL index on `{field}` can delete held locks and fencing tokens; drop it, since \
                     lockattr deletes old records itself"
                ),
            );
        }

        let options = self.collection_options.clone().unwrap_or_default();
        if !matches!(options.get("capped"), None | Some(Bson::Boolean(false))) {
            add_finding(
                Level::None,
                "the collection is capped, so it deletes held locks when full; use a dedicated collection",
            );
        }
        if options.contains_key("collation") {
            add_finding(
                Level::None,
                "the collection has a collation, which merges distinct keys; use a dedicated collection",
            );
        }

        if self.hello_response.get_str("msg").is_ok_and(|message| message == "isdbgrid") {
            add_finding(
                Level::P1,
                "the cluster is sharded, so each router's clock decides expiry; set `lock_delay` above \
                 their clock skew, about one second. Avoid sharding the collection: by `_id`, one shard's \
                 outage loses locks on the others; by any other key, two shards can both grant a new key",
            );
        } else if self.hello_response.is_empty() {
            add_finding(Level::P1, "not checked whether the cluster is sharded; allow `hello`");
        } else if self.hello_response.get_array("arbiters").is_ok_and(|arbiters| !arbiters.is_empty()) {
            add_finding(
                Level::P2,
                "the replica set has an arbiter, which cannot acknowledge writes, so losing one data-bearing \
                 member can stop all locking; replace the arbiter with a secondary",
            );
        } else if !self.hello_response.contains_key("setName") {
            add_finding(
                Level::P2,
                "the server is standalone, so locking stops while it is down and all locks are lost with \
                 its disk; use a replica set",
            );
        }

        add_finding(
            Level::P2,
            "leases expire early if the primary's clock jumps forward or a new primary's clock is ahead; \
             set `lock_delay` above the clock skew",
        );

        Audit::from_findings(findings)
    }

    /// The name of the server if it is not MongoDB.
    fn emulator_name(&self) -> Option<String> {
        for (suffix, name) in EMULATOR_HOST_SUFFIXES {
            if self.hosts.iter().any(|host| host.split(':').next().is_some_and(|host| host.ends_with(suffix)))
            {
                return Some(name.to_owned());
            }
        }

        // In `gitVersion`, real MongoDB reports the commit from which it was built, or `nogitversion` if it was built
        // from an archive. Emulators have an extra field with their own version.
        let build = self.build_info.as_ref()?;
        // FerretDB also reports a commit in `gitVersion`, so check for FerretDB first.
        if build.keys().any(|name| name.starts_with("ferretdb")) {
            return Some("FerretDB".to_owned());
        }
        let is_commit = |text: &str| text.len() == 40 && text.bytes().any(|byte| byte != b'0');
        if build.get_str("gitVersion").is_ok_and(|text| is_commit(text) || text == "nogitversion") {
            return None;
        }

        let product =
            build.keys().filter_map(|name| name.strip_suffix("Version")).find(|name| *name != "git");
        let is_word = |name: &&str| name.len() <= 32 && name.bytes().all(|byte| byte.is_ascii_alphanumeric());
        Some(
            product
                .filter(is_word)
                .map_or_else(|| "a server that speaks its protocol".to_owned(), |name| format!("`{name}`")),
        )
    }
}

#[cfg(test)]
mod tests {
    use mongodb::bson::doc;

    use super::*;

    fn replica_set_settings() -> ServerSettings {
        ServerSettings {
            hello_response: doc! {"setName": "rs0", "isWritablePrimary": true},
            build_info: Some(
                doc! {"version": "8.0.4", "gitVersion": "bc35ab4305d9920d9d0491c1c9ef9b72383d31f9"},
            ),
            collection_options: Some(Document::new()),
            ttl_index_fields: Some(Vec::new()),
            unreadable_commands: Vec::new(),
            hosts: vec!["db.internal:27017".to_owned()],
        }
    }

    #[test]
    fn a_replica_set_or_standalone_server_is_rated_p2() {
        let audit = replica_set_settings().audit();
        assert_eq!((audit.level, audit.findings.len()), (Level::P2, 1), "{audit:?}");
        let packaged = ServerSettings {
            build_info: Some(doc! {"gitVersion": "nogitversion"}),
            ..replica_set_settings()
        };
        assert_eq!(packaged.audit().level, Level::P2, "conda-forge builds it so");
        let standalone =
            ServerSettings { hello_response: doc! {"isWritablePrimary": true}, ..replica_set_settings() };
        assert_eq!((standalone.audit().level, standalone.audit().findings.len()), (Level::P2, 2));
    }

    #[test]
    fn an_unreadable_response_lowers_the_audit_level_to_none() {
        for response in [doc! {"ok": 1}, doc! {"cursor": {"firstBatch": [{"expireAfterSeconds": 1}]}}] {
            let mut server = replica_set_settings();
            server.unwrap_or_record_unreadable("listCollections", decode_collection_options(&response));
            server.unwrap_or_record_unreadable("listIndexes", decode_ttl_index_fields(&response));
            assert_eq!(
                (server.audit().level, server.unreadable_commands.len()),
                (Level::None, 2),
                "{response}"
            );
        }
    }

    #[test]
    fn each_risky_setting_is_reported_with_its_level() {
        let built = |build| ServerSettings { build_info: Some(build), ..replica_set_settings() };
        let sharded = ServerSettings { hello_response: doc! {"msg": "isdbgrid"}, ..replica_set_settings() };
        let documentdb = ServerSettings {
            hosts: vec!["c.cluster-x.eu-west-1.docdb.amazonaws.com:27017".to_owned()],
            ..replica_set_settings()
        };

        for (server, level, word) in [
            (
                ServerSettings {
                    ttl_index_fields: Some(vec!["expires_at".to_owned()]),
                    ..replica_set_settings()
                },
                Level::None,
                "`expires_at`",
            ),
            (
                ServerSettings { collection_options: Some(doc! {"capped": true}), ..replica_set_settings() },
                Level::None,
                "capped",
            ),
            (
                ServerSettings {
                    collection_options: Some(doc! {"collation": {"locale": "en"}}),
                    ..replica_set_settings()
                },
                Level::None,
                "collation",
            ),
            (sharded, Level::P1, "sharded"),
            (documentdb, Level::None, "Amazon"),
            (built(doc! {"gitVersion": "0".repeat(40), "fooVersion": "1"}), Level::None, "`foo`"),
            (built(doc! {"version": "5.0.0"}), Level::None, "protocol"),
            (ServerSettings { ttl_index_fields: None, ..replica_set_settings() }, Level::P2, "listIndexes"),
            (
                ServerSettings { collection_options: None, ..replica_set_settings() },
                Level::P2,
                "listCollections",
            ),
            (ServerSettings { build_info: None, ..replica_set_settings() }, Level::P2, "buildInfo"),
            (
                ServerSettings { collection_options: Some(doc! {"capped": 1}), ..replica_set_settings() },
                Level::None,
                "capped",
            ),
            (built(doc! {"gitVersion": "a".repeat(40), "ferretdb": {}}), Level::None, "FerretDB"),
        ] {
            let audit = server.audit();
            assert_eq!(audit.level, level, "{audit:?}");
            assert!(
                audit.findings.iter().any(|found| found.level == level && found.text.contains(word)),
                "{audit:?}"
            );
        }
    }
}
