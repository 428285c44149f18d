//! Queries the settings of the servers and the collection, and determines which guarantees they provide.

use mongodb::Collection;
use mongodb::bson::{Bson, Document, doc};
use mongodb::error::Error;

use super::error;
use crate::store::contract::{Audit, Finding, Level};

/// The results of the audit's commands. `None` means that the command was denied or is unsupported.
#[derive(Debug, Default)]
pub(super) struct Server {
    pub(super) hello: Document,
    pub(super) build: Option<Document>,
    /// The options of the collection; empty if it does not exist.
    pub(super) options: Option<Document>,
    /// The fields with a TTL index.
    pub(super) expiring: Option<Vec<String>>,
    /// The commands whose response had an unknown shape.
    pub(super) unreadable: Vec<&'static str>,
    /// The host names, which identify some services that are not MongoDB.
    pub(super) hosts: Vec<String>,
}

/// Services that emulate MongoDB, by the suffix of their host names.
const OTHERS: [(&str, &str); 4] = [
    (".docdb.amazonaws.com", "Amazon DocumentDB"),
    (".mongo.cosmos.azure.com", "Azure Cosmos DB"),
    (".docdb-elastic.amazonaws.com", "Amazon DocumentDB"),
    (".mongocluster.cosmos.azure.com", "Azure Cosmos DB"),
];

/// Queries the server's settings, and skips commands that the user may not run.
pub(super) async fn ask(collection: &Collection<Document>, hosts: &[String]) -> Result<Server, Error> {
    let admin = collection.client().database("admin");
    let database = collection.client().database(&collection.namespace().db);
    let hello = match allowed(admin.run_command(doc! {"hello": 1}).await)? {
        Some(hello) => hello,
        None => allowed(admin.run_command(doc! {"isMaster": 1}).await)?.unwrap_or_default(),
    };
    let build = allowed(admin.run_command(doc! {"buildInfo": 1}).await)?;
    let name = collection.name();
    let filter = doc! {"name": name};
    let found = allowed(database.run_command(doc! {"listCollections": 1, "filter": filter}).await)?;
    let mut server = Server { hello, build, hosts: hosts.to_vec(), ..Server::default() };
    server.options = found.map(|found| server.read("listCollections", options(&found)));
    server.expiring = match database.run_command(doc! {"listIndexes": name}).await {
        Err(error) if error::is_absent(&error) => Some(Vec::new()),
        response => allowed(response)?.map(|found| server.read("listIndexes", expiring(&found))),
    };
    Ok(server)
}

/// Returns `None` if the user may not run the command, or the server does not know it.
fn allowed(response: Result<Document, Error>) -> Result<Option<Document>, Error> {
    match response {
        Ok(response) => Ok(Some(response)),
        Err(error) if error::is_forbidden(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// One batch is enough: it holds more indexes than a collection can have.
fn first_batch(response: &Document) -> Option<Vec<&Document>> {
    let batch = response.get_document("cursor").and_then(|cursor| cursor.get_array("firstBatch"));
    batch.ok()?.iter().map(Bson::as_document).collect()
}

fn options(response: &Document) -> Option<Document> {
    match first_batch(response)?.first() {
        Some(collection) => collection.get_document("options").ok().cloned(),
        None => Some(Document::new()),
    }
}

fn expiring(response: &Document) -> Option<Vec<String>> {
    let indexes = first_batch(response)?.into_iter().filter(|index| index.contains_key("expireAfterSeconds"));
    indexes.map(|index| index.get_document("key").ok()?.keys().next().cloned()).collect()
}

impl Server {
    /// Unwraps the decoded response to `command`, or records the command as unreadable.
    fn read<T: Default>(&mut self, command: &'static str, decoded: Option<T>) -> T {
        self.unreadable.extend(decoded.is_none().then_some(command));
        decoded.unwrap_or_default()
    }

    pub(super) fn audit(&self) -> Audit {
        let mut findings = Vec::new();
        let mut add_finding = |level, text: String| findings.push(Finding::new(level, text));
        if let Some(other) = self.other() {
            add_finding(
                Level::None,
                format!(
                    "this is {other}, not MongoDB, and is not known to keep locks across a crash or \
                     failover"
                ),
            );
        }
        for command in &self.unreadable {
            let text = format!(
                "the response to `{command}` has an unknown format, so the collection may remove held locks; check that it \
                 is not capped and has no TTL index"
            );
            add_finding(Level::None, text);
        }
        // The documented minimum permissions do not include these commands, so they leave the level as it is.
        for (is_forbidden, command, question) in [
            (self.build.is_none(), "buildInfo", "the server is MongoDB itself"),
            (self.options.is_none(), "listCollections", "the collection is capped or has a collation"),
            (self.expiring.is_none(), "listIndexes", "the collection has a TTL index"),
        ] {
            if is_forbidden {
                add_finding(
                    Level::P2,
                    format!(
                        "not checked whether {question}: `{command}` is forbidden or unsupported; allow it"
                    ),
                );
            }
        }
        for field in self.expiring.iter().flatten() {
            add_finding(
                Level::None,
                format!(
                    "the TTL index on `{field}` can delete held locks and fencing tokens; drop it, since \
                     lockattr deletes old records itself"
                ),
            );
        }
        let options = self.options.clone().unwrap_or_default();
        if !matches!(options.get("capped"), None | Some(Bson::Boolean(false))) {
            add_finding(
                Level::None,
                "the collection is capped, so it deletes held locks when full; use a dedicated collection"
                    .to_owned(),
            );
        }
        if options.contains_key("collation") {
            add_finding(
                Level::None,
                "the collection has a collation, which merges distinct keys; use a dedicated collection"
                    .to_owned(),
            );
        }
        if self.hello.get_str("msg").is_ok_and(|message| message == "isdbgrid") {
            add_finding(
                Level::P1,
                "the cluster is sharded, so each router's clock decides expiry; set `lock_delay` above \
                 their clock skew, about one second. Shard the collection by `_id` or not at all, or two \
                 shards can both grant a new key"
                    .to_owned(),
            );
        } else if self.hello.is_empty() {
            add_finding(Level::P1, "not checked whether the cluster is sharded; allow `hello`".to_owned());
        } else if self.hello.get_array("arbiters").is_ok_and(|arbiters| !arbiters.is_empty()) {
            add_finding(
                Level::P2,
                "the replica set has an arbiter, which cannot acknowledge writes, so losing one data-bearing \
                 member can stop all locking; replace the arbiter with a secondary"
                    .to_owned(),
            );
        } else if !self.hello.contains_key("setName") {
            add_finding(
                Level::P2,
                "the server is standalone, so locking stops while it is down and all locks are lost with \
                 its disk; use a replica set"
                    .to_owned(),
            );
        }
        add_finding(
            Level::P2,
            "leases expire early if the primary's clock jumps forward or a new primary's clock is ahead; \
             set `lock_delay` above the clock skew"
                .to_owned(),
        );
        let level = findings.iter().map(|finding| finding.level).min().unwrap_or(Level::P2);
        Audit::new(level, findings)
    }

    /// The name of the server if it is not MongoDB.
    fn other(&self) -> Option<String> {
        for (suffix, name) in OTHERS {
            if self.hosts.iter().any(|host| host.split(':').next().is_some_and(|host| host.ends_with(suffix)))
            {
                return Some(name.to_owned());
            }
        }
        // MongoDB names the commit from which it was built, or says that it was built from an archive. Other servers
        // have an extra field with their own version.
        let build = self.build.as_ref()?;
        // FerretDB reports a commit too.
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

    fn server() -> Server {
        Server {
            hello: doc! {"setName": "rs0", "isWritablePrimary": true},
            build: Some(doc! {"version": "8.0.4", "gitVersion": "bc35ab4305d9920d9d0491c1c9ef9b72383d31f9"}),
            options: Some(Document::new()),
            expiring: Some(Vec::new()),
            unreadable: Vec::new(),
            hosts: vec!["db.internal:27017".to_owned()],
        }
    }

    #[test]
    fn a_replica_set_reaches_all() {
        let audit = server().audit();
        assert_eq!((audit.level, audit.findings.len()), (Level::P2, 1), "{audit:?}");
        let packaged = Server { build: Some(doc! {"gitVersion": "nogitversion"}), ..server() };
        assert_eq!(packaged.audit().level, Level::P2, "conda-forge builds it so");
        let standalone = Server { hello: doc! {"isWritablePrimary": true}, ..server() };
        assert_eq!((standalone.audit().level, standalone.audit().findings.len()), (Level::P2, 2));
    }

    #[test]
    fn a_response_of_an_unknown_shape_is_not_safe() {
        for response in [doc! {"ok": 1}, doc! {"cursor": {"firstBatch": [{"expireAfterSeconds": 1}]}}] {
            let mut server = server();
            server.read("listCollections", options(&response));
            server.read("listIndexes", expiring(&response));
            assert_eq!((server.audit().level, server.unreadable.len()), (Level::None, 2), "{response}");
        }
    }

    #[test]
    fn what_may_forget_reaches_nothing_and_is_named() {
        let built = |build| Server { build: Some(build), ..server() };
        let sharded = Server { hello: doc! {"msg": "isdbgrid"}, ..server() };
        let documentdb =
            Server { hosts: vec!["c.cluster-x.eu-west-1.docdb.amazonaws.com:27017".to_owned()], ..server() };
        for (server, level, word) in [
            (
                Server { expiring: Some(vec!["expires_at".to_owned()]), ..server() },
                Level::None,
                "`expires_at`",
            ),
            (Server { options: Some(doc! {"capped": true}), ..server() }, Level::None, "capped"),
            (
                Server { options: Some(doc! {"collation": {"locale": "en"}}), ..server() },
                Level::None,
                "collation",
            ),
            (sharded, Level::P1, "sharded"),
            (documentdb, Level::None, "Amazon"),
            (built(doc! {"gitVersion": "0".repeat(40), "fooVersion": "1"}), Level::None, "`foo`"),
            (built(doc! {"version": "5.0.0"}), Level::None, "protocol"),
            (Server { expiring: None, ..server() }, Level::P2, "listIndexes"),
            (Server { options: None, ..server() }, Level::P2, "listCollections"),
            (Server { build: None, ..server() }, Level::P2, "buildInfo"),
            (Server { options: Some(doc! {"capped": 1}), ..server() }, Level::None, "capped"),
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
