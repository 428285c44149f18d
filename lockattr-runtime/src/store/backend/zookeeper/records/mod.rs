//! A key's nodes in ZooKeeper: its record, and beside it a mark that ends with a session.
//!
//! Invariant: both change in one step, which ZooKeeper only does if the record is still the one that was seen. All of this
//! runs on the keeper.

mod acl;
pub(crate) mod markers;
pub(crate) mod scan;

use std::sync::Arc;
use std::time::Duration;

use zookeeper_client::{Acl, Acls, Client, CreateMode, Error, MultiWriteResult, MultiWriter, Stat};

use self::markers::Markers;
use self::scan::Rest;
use super::codec::Codec;
use super::connection::{Connection, Marker};
use super::error::{Conflict, conflict, of};
use crate::error::StoreError;
use crate::rt::sync::Mutex;
use crate::store::adapter::cells::Cell;

/// ZooKeeper takes a request of 1,048,575 bytes, and closes the connection of whoever sends a longer one.
const LARGEST: usize = 1_000_000;
/// How often a change starts again because other records of its directory were removed.
const ROUNDS: usize = 16;
/// Stands for a mark that lives by no session.
const NO_SESSION: i64 = 0;
/// ZooKeeper takes this version for any.
const ANY: i32 = -1;

/// What ZooKeeper has of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Revision {
    /// How many records were removed from the same directory. A record that is made again counts its versions anew, so
    /// its version alone does not tell it from the one before.
    pub(super) removals: i32,
    pub(super) record: Option<Node>,
    /// The session by which the mark lives.
    pub(super) mark: Option<i64>,
}

/// By what a record is known again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Node {
    /// The change that made it; 0 if that is not known.
    pub(super) made: i64,
    pub(super) version: i32,
}

impl Node {
    /// Whether it was written, or made, after `other`.
    pub(super) fn is_after(self, other: Self) -> bool {
        let is_same = other.made == 0 || self.made == other.made;
        !is_same || self.version > other.version
    }
}

/// What is to be put under a key.
#[derive(Debug)]
pub(super) struct Write {
    /// None: the record is removed.
    pub(super) bytes: Vec<u8>,
    pub(super) mark: Option<Duration>,
    pub(super) frees: bool,
}

pub(super) struct Records {
    pub(super) connection: Connection,
    pub(super) codec: Codec,
    pub(super) markers: Markers,
    pub(super) rests: Mutex<Vec<Rest>>,
    /// Whose the nodes are.
    acls: Vec<Acl>,
}

/// What was found under a key.
pub(super) fn cell(bytes: Vec<u8>, revision: Revision) -> Cell<Revision> {
    let cell = Cell::new(bytes, revision);
    // A mark that lives by no session does not end with its time.
    if revision.mark == Some(NO_SESSION) { cell.untimed() } else { cell.marked(revision.mark.is_some()) }
}

impl Records {
    /// Makes the nodes for records and marks if they are missing, and checks that this user may write below them.
    pub(super) async fn new(connection: Connection, codec: Codec) -> Result<Self, StoreError> {
        let acls = connection.read(|client| acl::choose(client, &codec)).await?;
        let records = Self { connection, codec, acls, markers: Markers::default(), rests: Mutex::default() };
        records.make(records.codec.marks()).await?;
        records.make(records.codec.records()).await?;
        let acls = Acls::new(&records.acls);
        let never = |client: Client| {
            let paths = [records.codec.marks(), records.codec.records()];
            async move {
                let mut changes = client.new_multi_writer();
                for path in &paths {
                    changes.add_create(
                        // No key has this name.
                        &format!("{path}/.check"),
                        b"",
                        &CreateMode::Ephemeral.with_acls(acls),
                    )?;
                }
                // Nothing has this version, so nothing is changed.
                changes.add_check_version(&paths[0], i32::MAX)?;
                match changes.commit().await.map_err(Error::from) {
                    Err(Error::BadVersion) => Ok(()),
                    done => done.map(drop),
                }
            }
        };
        records.connection.read(never).await?;
        Ok(records)
    }

    pub(super) async fn read(&self, key: &str) -> Result<(Vec<u8>, Revision), StoreError> {
        let paths = [self.codec.directory(key), self.codec.record(key), self.codec.mark(key)];
        let ask = |client: Client| {
            let [directory, record, mark] = paths.clone();
            async move {
                // All are sent at once, and answered in this order. What the member has missed comes with the first.
                let missed = client.sync("/");
                let (directory, record, mark) =
                    (client.check_stat(&directory), client.get_data(&record), client.check_stat(&mark));
                missed.await?;
                let removals = directory.await?.map_or(0, |stat| stat.version);
                let (bytes, record) = found(record.await)?.unzip();
                let mark = mark.await?.map(|stat| stat.ephemeral_owner);
                Ok((bytes.unwrap_or_default(), Revision { removals, record, mark }))
            }
        };
        self.connection.read(ask).await
    }

    /// `None` if the key has been written since it was `seen`.
    pub(super) async fn replace(
        self: &Arc<Self>,
        key: &str,
        mut seen: Revision,
        write: &Write,
    ) -> Result<Option<Revision>, StoreError> {
        if write.bytes.len() > LARGEST {
            return Err(StoreError::refused(
                "the key's record would exceed ZooKeeper's 1 MB limit; use fewer holders per key",
            ));
        }
        // Nobody holds a key for longer than a session can last. This is the end of a minimum hold.
        let is_long = write.mark.is_some_and(|span| span > self.connection.ttl_range().max);
        let span = write.mark.filter(|_| !is_long);
        let marker =
            span.map(|span| Marker { span, path_bytes: self.codec.mark(key).len(), session: seen.mark });
        let client = self.connection.client(marker).await?;
        let mark = write.mark.map(|_| if is_long { NO_SESSION } else { client.session_id().0 });
        for _ in 0..ROUNDS {
            let mut changes = self.changes(&client, key, &seen, write, mark).map_err(|error| of(&error))?;
            let answer = match self.connection.answer(changes.commit()).await {
                Ok(Ok(done)) => {
                    let is_removal = write.bytes.is_empty();
                    let record = done.iter().rev().find_map(written).filter(|_| !is_removal);
                    self.markers.note(self, key, record.unwrap_or_default(), span);
                    let removals = seen.removals.wrapping_add(i32::from(is_removal));
                    return Ok(Some(Revision { removals, record, mark }));
                }
                Ok(Err(error)) => conflict(error),
                Err(error) => Err(error),
            };
            match answer {
                Ok(Conflict::Directory) => {
                    let (_, now) = self.read(key).await?;
                    if now.record != seen.record {
                        return Ok(None);
                    }
                    seen = now;
                }
                Ok(Conflict::Missing) => {
                    self.make(self.codec.directory(key)).await?;
                    self.make(self.codec.marks()).await?;
                    return Ok(None);
                }
                Ok(Conflict::Overtaken) => return Ok(None),
                Err(error) => {
                    if error.is_unknown() {
                        let Node { made, version } = seen.record.unwrap_or_default();
                        self.markers.doubt(self, key, Node { made, version: version.wrapping_add(1) }, span);
                    }
                    return Err(error);
                }
            }
        }
        Ok(None)
    }

    /// The first of the changes is the one that looks at the directory.
    fn changes<'a>(
        &self,
        client: &'a Client,
        key: &str,
        seen: &Revision,
        write: &Write,
        mark: Option<i64>,
    ) -> Result<MultiWriter<'a>, Error> {
        let (directory, record, path) =
            (self.codec.directory(key), self.codec.record(key), self.codec.mark(key));
        let mut changes = client.new_multi_writer();
        if write.bytes.is_empty() {
            changes.add_set_data(&directory, b"", Some(seen.removals))?;
            if let Some(Node { version, .. }) = seen.record {
                changes.add_delete(&record, Some(version))?;
            }
        } else {
            changes.add_check_version(&directory, seen.removals)?;
            let mut version = seen.record.map(|node| node.version);
            if version.is_none() {
                changes.add_create(&record, b"", &CreateMode::Persistent.with_acls(Acls::new(&self.acls)))?;
                version = Some(0);
            } else if version == Some(ANY - 1) {
                // The next version would be the one that stands for any.
                changes.add_set_data(&record, b"", version)?;
                version = Some(ANY);
            }
            changes.add_set_data(&record, &write.bytes, version)?;
        }
        if mark.is_some() && mark == seen.mark && !write.frees {
            changes.add_check_version(&path, ANY)?;
            return Ok(changes);
        }
        // Waiters are told when a mark goes. So it is made anew if it stays though a place is free.
        if seen.mark.is_some() {
            changes.add_delete(&path, None)?;
        }
        if let Some(session) = mark {
            let mode = if session == NO_SESSION { CreateMode::Persistent } else { CreateMode::Ephemeral };
            changes.add_create(&path, b"", &mode.with_acls(Acls::new(&self.acls)))?;
        }
        Ok(changes)
    }

    /// Makes a node, and those above it.
    pub(super) async fn make(&self, path: String) -> Result<(), StoreError> {
        let options = CreateMode::Persistent.with_acls(Acls::new(&self.acls));
        let make = |client: Client| {
            let (path, options) = (path.clone(), options.clone());
            async move { client.mkdir(&path, &options).await }
        };
        self.connection.read(make).await
    }

    /// Removes the mark of a key if it lives by a session of this store, and the record was not written after `last`.
    /// Returns whether that is settled.
    pub(super) async fn unmark(&self, key: &str, last: Node) -> Result<bool, StoreError> {
        let (_, seen) = self.read(key).await?;
        let is_ours = seen.mark.is_some_and(|session| self.connection.has(session));
        let Some(record) = seen.record.filter(|record| is_ours && !record.is_after(last)) else {
            return Ok(true);
        };
        let client = self.connection.client(None).await?;
        let mut changes = client.new_multi_writer();
        changes
            .add_check_version(&self.codec.directory(key), seen.removals)
            .and_then(|()| changes.add_check_version(&self.codec.record(key), record.version))
            .and_then(|()| changes.add_delete(&self.codec.mark(key), None))
            .map_err(|error| of(&error))?;
        match self.connection.answer(changes.commit()).await? {
            Ok(_) => Ok(true),
            Err(error) => Ok(conflict(error)? != Conflict::Directory),
        }
    }
}

/// The record and its bytes, if there is one.
pub(super) fn found(answer: Result<(Vec<u8>, Stat), Error>) -> Result<Option<(Vec<u8>, Node)>, Error> {
    match answer {
        Ok((bytes, stat)) => Ok(Some((bytes, Node { made: stat.czxid, version: stat.version }))),
        Err(Error::NoNode) => Ok(None),
        Err(error) => Err(error),
    }
}

fn written(result: &MultiWriteResult) -> Option<Node> {
    match result {
        MultiWriteResult::SetData { stat } => Some(Node { made: stat.czxid, version: stat.version }),
        _ => None,
    }
}
