//! A key's znodes: its record, and a liveness marker that expires with a session.
//!
//! Invariant: both change in one transaction, which succeeds only if the record is unchanged since it was read. All of
//! this runs on the keeper.

mod acl;
pub(crate) mod markers;
pub(crate) mod scan;

use std::sync::Arc;
use std::time::Duration;

use zookeeper_client::{Acl, Acls, Client, CreateMode, Error, MultiWriteResult, MultiWriter, Stat};

use self::markers::MarkerExpiryScheduler;
use self::scan::ScanCursor;
use super::codec::PathCodec;
use super::connection::{Connection, MarkerSessionRequirements};
use super::error::{Conflict, classify_conflict, request_error};
use crate::error::StoreError;
use crate::rt::sync::Mutex;
use crate::store::adapter::cells::Cell;

/// ZooKeeper accepts requests of up to 1,048,575 bytes, and closes the connection after a longer one.
const MAX_RECORD_BYTES: usize = 1_000_000;
/// How many times a write is attempted. It conflicts, and is retried, whenever another record in the same directory
/// znode was removed since the key was read.
const MAX_WRITE_ATTEMPTS: usize = 16;
/// The session ID of a persistent marker, which belongs to no session.
const PERSISTENT_MARKER_SESSION: i64 = 0;
/// ZooKeeper's wildcard, which matches any version.
const ANY_VERSION: i32 = -1;

/// The version of a key's record and marker in ZooKeeper.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Revision {
    /// How many records were ever removed from the key's directory znode, which counts them in its own version. A
    /// recreated record's version restarts at zero, so this count is needed to distinguish it from the removed record.
    pub(super) directory_removals: i32,
    pub(super) record: Option<NodeVersion>,
    /// The ID of the session that owns the key's marker, or `None` if the key has no marker.
    pub(super) marker_session: Option<i64>,
}

/// Identifies one version of a record's znode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeVersion {
    /// The ID of the ZooKeeper transaction that created the znode; 0 if unknown.
    pub(super) created_zxid: i64,
    pub(super) version: i32,
}

impl NodeVersion {
    /// Whether `self` is a later version than `other`. A version of a recreated znode always counts as later.
    pub(super) fn is_later_or_recreated(self, other: Self) -> bool {
        let is_same = other.created_zxid == 0 || self.created_zxid == other.created_zxid;
        !is_same || self.version > other.version
    }
}

/// The new contents of a key.
#[derive(Debug)]
pub(super) struct Write {
    /// The record's new contents. If they are empty, the record is removed.
    pub(super) bytes: Vec<u8>,
    pub(super) marker_ttl: Option<Duration>,
    pub(super) wakes_waiters: bool,
}

pub(super) struct ZooKeeperCells {
    pub(super) connection: Connection,
    pub(super) codec: PathCodec,
    pub(super) markers: MarkerExpiryScheduler,
    pub(super) cursors: Mutex<Vec<ScanCursor>>,
    /// The ACL of new znodes.
    acls: Vec<Acl>,
}

/// Builds a cell from the bytes of a key's record and the revision that was read with them.
pub(super) fn to_cell(bytes: Vec<u8>, revision: Revision) -> Cell<Revision> {
    let cell = Cell::new(bytes, revision);
    // A persistent marker never expires, so its presence does not show whether the lease is still valid.
    if revision.marker_session == Some(PERSISTENT_MARKER_SESSION) {
        cell.with_server_timing_lost()
    } else {
        cell.marked(revision.marker_session.is_some())
    }
}

impl ZooKeeperCells {
    /// Creates the parent znodes of records and markers if they are missing, and checks that this user may write below
    /// them.
    pub(super) async fn create_paths_and_check_permissions(
        connection: Connection,
        codec: PathCodec,
    ) -> Result<Self, StoreError> {
        let acls =
            connection.send_idempotent(|client| acl::choose_acl_and_create_parents(client, &codec)).await?;
        let records = Self {
            connection,
            codec,
            acls,
            markers: MarkerExpiryScheduler::default(),
            cursors: Mutex::default(),
        };

        records.create_path(records.codec.markers_path()).await?;
        records.create_path(records.codec.records_path()).await?;

        let acls = Acls::new(&records.acls);
        let check_permissions = |client: Client| {
            let paths = [records.codec.markers_path(), records.codec.records_path()];
            async move {
                let mut changes = client.new_multi_writer();
                for path in &paths {
                    changes.add_create(
                        // No key is encoded as `.check`, because `encode_key` escapes a leading dot.
                        &format!("{path}/.check"),
                        b"",
                        &CreateMode::Ephemeral.with_acls(acls),
                    )?;
                }

                // This version check always fails, so ZooKeeper checks the permissions for the creations above but does
                // not apply them.
                changes.add_check_version(&paths[0], i32::MAX)?;
                match changes.commit().await.map_err(Error::from) {
                    Err(Error::BadVersion) => Ok(()),
                    done => done.map(drop),
                }
            }
        };

        records.connection.send_idempotent(check_permissions).await?;
        Ok(records)
    }

    pub(super) async fn read(&self, key: &str) -> Result<(Vec<u8>, Revision), StoreError> {
        let paths =
            [self.codec.record_directory_path(key), self.codec.record_path(key), self.codec.marker_path(key)];
        let request = |client: Client| {
            let [directory, record, mark] = paths.clone();
            async move {
                // The requests are pipelined and handled in order. `sync` first makes the connected server catch up
                // with the leader, so that the reads are not stale.
                let synced = client.sync("/");
                let (directory, record, mark) =
                    (client.check_stat(&directory), client.get_data(&record), client.check_stat(&mark));
                synced.await?;
                let removals = directory.await?.map_or(0, |stat| stat.version);
                let (bytes, record) = record_from_response(record.await)?.unzip();
                let mark = mark.await?.map(|stat| stat.ephemeral_owner);
                Ok((
                    bytes.unwrap_or_default(),
                    Revision { directory_removals: removals, record, marker_session: mark },
                ))
            }
        };
        self.connection.send_idempotent(request).await
    }

    /// Writes the key's record and marker, and returns the new revision. Returns `None` on a conflict, such as when the
    /// key has been written since the revision `seen`.
    pub(super) async fn replace(
        self: &Arc<Self>,
        key: &str,
        mut seen: Revision,
        write: &Write,
    ) -> Result<Option<Revision>, StoreError> {
        if write.bytes.len() > MAX_RECORD_BYTES {
            return Err(StoreError::refused(
                "the key's record would exceed ZooKeeper's 1 MB limit; use fewer holders per key",
            ));
        }

        // A lease's TTL never exceeds `ttl_range().max`, so a longer marker TTL must be a minimum hold. No session is
        // guaranteed to last that long, so it gets a persistent marker.
        let is_persistent = write.marker_ttl.is_some_and(|span| span > self.connection.ttl_range().max);
        let span = write.marker_ttl.filter(|_| !is_persistent);
        let marker = span.map(|span| MarkerSessionRequirements {
            ttl: span,
            path_bytes: self.codec.marker_path(key).len(),
            session: seen.marker_session,
        });
        let client = self.connection.get_or_open_connected_client(marker).await?;
        let mark = write
            .marker_ttl
            .map(|_| if is_persistent { PERSISTENT_MARKER_SESSION } else { client.session_id().0 });

        for _ in 0..MAX_WRITE_ATTEMPTS {
            let mut changes = self
                .build_transaction(&client, key, &seen, write, mark)
                .map_err(|error| request_error(&error))?;
            let response = match self.connection.with_response_timeout(changes.commit()).await {
                Ok(Ok(done)) => {
                    let is_removal = write.bytes.is_empty();
                    let record = done.iter().rev().find_map(written_version).filter(|_| !is_removal);
                    self.markers.reschedule_or_cancel_after_write(
                        self,
                        key,
                        record.unwrap_or_default(),
                        span,
                    );
                    let removals = seen.directory_removals.wrapping_add(i32::from(is_removal));
                    return Ok(Some(Revision { directory_removals: removals, record, marker_session: mark }));
                }
                Ok(Err(error)) => classify_conflict(error),
                Err(error) => Err(error),
            };

            match response {
                Ok(Conflict::DirectoryChanged) => {
                    let (_, now) = self.read(key).await?;
                    if now.record != seen.record {
                        return Ok(None);
                    }
                    seen = now;
                }
                Ok(Conflict::NodeMissing) => {
                    self.create_path(self.codec.record_directory_path(key)).await?;
                    self.create_path(self.codec.markers_path()).await?;
                    return Ok(None);
                }
                Ok(Conflict::RecordChanged) => return Ok(None),
                Err(error) => {
                    if error.is_unknown() {
                        let NodeVersion { created_zxid: made, version } = seen.record.unwrap_or_default();
                        self.markers.extend_expiry_after_uncertain_write(
                            self,
                            key,
                            NodeVersion { created_zxid: made, version: version.wrapping_add(1) },
                            span,
                        );
                    }
                    return Err(error);
                }
            }
        }

        Ok(None)
    }

    /// Builds the transaction for a write. Its first operation checks the directory's version.
    fn build_transaction<'a>(
        &self,
        client: &'a Client,
        key: &str,
        seen: &Revision,
        write: &Write,
        mark: Option<i64>,
    ) -> Result<MultiWriter<'a>, Error> {
        let (directory, record, path) =
            (self.codec.record_directory_path(key), self.codec.record_path(key), self.codec.marker_path(key));
        let mut changes = client.new_multi_writer();

        if write.bytes.is_empty() {
            changes.add_set_data(&directory, b"", Some(seen.directory_removals))?;
            if let Some(NodeVersion { version, .. }) = seen.record {
                changes.add_delete(&record, Some(version))?;
            }
        } else {
            changes.add_check_version(&directory, seen.directory_removals)?;
            let mut version = seen.record.map(|node| node.version);
            if version.is_none() {
                changes.add_create(&record, b"", &CreateMode::Persistent.with_acls(Acls::new(&self.acls)))?;
                version = Some(0);
            } else if version == Some(ANY_VERSION - 1) {
                // The next version would be -1, which ZooKeeper treats as "any version" in a conditional write. Skip it
                // with an extra write.
                changes.add_set_data(&record, b"", version)?;
                version = Some(ANY_VERSION);
            }
            changes.add_set_data(&record, &write.bytes, version)?;
        }

        if mark.is_some() && mark == seen.marker_session && !write.wakes_waiters {
            changes.add_check_version(&path, ANY_VERSION)?;
            return Ok(changes);
        }

        // Waiters are only notified when a marker is deleted. So if a write may let a waiter in but the key still needs
        // a marker, as when one of several permits is released, the marker is deleted and recreated.
        if seen.marker_session.is_some() {
            changes.add_delete(&path, None)?;
        }
        if let Some(session) = mark {
            let mode = if session == PERSISTENT_MARKER_SESSION {
                CreateMode::Persistent
            } else {
                CreateMode::Ephemeral
            };
            changes.add_create(&path, b"", &mode.with_acls(Acls::new(&self.acls)))?;
        }

        Ok(changes)
    }

    /// Creates a znode and its ancestors.
    pub(super) async fn create_path(&self, path: String) -> Result<(), StoreError> {
        let options = CreateMode::Persistent.with_acls(Acls::new(&self.acls));
        let make = |client: Client| {
            let (path, options) = (path.clone(), options.clone());
            async move { client.mkdir(&path, &options).await }
        };
        self.connection.send_idempotent(make).await
    }

    /// Deletes a key's marker if a session of this store owns it, and the record was not written after `last`. Returns
    /// `true` if the marker was deleted or need not be, and `false` if the call has to be retried.
    pub(super) async fn try_delete_marker(&self, key: &str, last: NodeVersion) -> Result<bool, StoreError> {
        let (_, seen) = self.read(key).await?;
        let is_ours =
            seen.marker_session.is_some_and(|session| self.connection.is_recent_own_session(session));
        let Some(record) = seen.record.filter(|record| is_ours && !record.is_later_or_recreated(last)) else {
            return Ok(true);
        };
        let client = self.connection.get_or_open_connected_client(None).await?;
        let mut changes = client.new_multi_writer();
        changes
            .add_check_version(&self.codec.record_directory_path(key), seen.directory_removals)
            .and_then(|()| changes.add_check_version(&self.codec.record_path(key), record.version))
            .and_then(|()| changes.add_delete(&self.codec.marker_path(key), None))
            .map_err(|error| request_error(&error))?;
        match self.connection.with_response_timeout(changes.commit()).await? {
            Ok(_) => Ok(true),
            Err(error) => Ok(classify_conflict(error)? != Conflict::DirectoryChanged),
        }
    }
}

/// Converts a `get_data` response into the record's bytes and version, or `None` if the znode does not exist.
pub(super) fn record_from_response(
    response: Result<(Vec<u8>, Stat), Error>,
) -> Result<Option<(Vec<u8>, NodeVersion)>, Error> {
    match response {
        Ok((bytes, stat)) => {
            Ok(Some((bytes, NodeVersion { created_zxid: stat.czxid, version: stat.version })))
        }
        Err(Error::NoNode) => Ok(None),
        Err(error) => Err(error),
    }
}

fn written_version(result: &MultiWriteResult) -> Option<NodeVersion> {
    match result {
        MultiWriteResult::SetData { stat } => {
            Some(NodeVersion { created_zxid: stat.czxid, version: stat.version })
        }
        _ => None,
    }
}
