//! The way of a request to the server. The first one makes the client, on the keeper.
//!
//! Invariant: everything that the driver does for the store's own client runs on the keeper. A request that was sent
//! goes on to its end even if its caller has stopped waiting, and no request waits for ever.

pub(crate) mod client;

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use mongodb::bson::Document;
use mongodb::options::{Acknowledgment, CollectionOptions, ReadPreference, SelectionCriteria, WriteConcern};
use mongodb::{Client, Collection};
use tokio::sync::{Semaphore, SemaphorePermit};

use self::client::ClientCache;
use super::error;
use crate::error::StoreError;
use crate::rt::fork::Process;
use crate::rt::keeper::Keeper;
use crate::store::adapter::cas::Lines;
use crate::store::support::batch::Batcher;
use crate::store::support::priority::{Acquisitions, Urgency};
use crate::store::support::task::{Inherited, Pending, check_fork, unless_cancelled};
use crate::time::Moment;

/// How long an answer may take. It is more than the core's own five seconds and more than
/// [`MAX_TIME`](super::MAX_TIME).
const ANSWER: Duration = Duration::from_secs(8);
/// How many acquisitions, and other requests that can wait, are on their way at once. The driver makes ten
/// connections by default. A renewal waits behind a few of them at most.
const SHARED: usize = 8;
/// How often a request is tried while the replica set elects a primary. Each time the driver waits for one, so that this
/// takes nearly the five seconds that the core gives to an attempt.
const TRIES: u32 = 5;

pub(super) struct Connection {
    clients: ClientCache,
    database: String,
    collection: String,
    pending: Pending,
    /// Bounds the driver's own queue, in which requests cannot be cancelled.
    all: Semaphore,
    shared: Semaphore,
    /// The same for releases: thousands of locks may be given back at once.
    ending: Semaphore,
    pub(super) groups: Lines,
    pub(super) batcher: Batcher,
    acquiring: Acquisitions,
    process: Process,
}

impl Connection {
    /// Connects nothing yet. A client of the application may be connected already.
    pub(super) fn new(clients: ClientCache, database: String, collection: String) -> Self {
        let acquiring = Acquisitions::default();
        Self {
            // Requests that hang on a former primary must leave room for those to the new one, which has its own pool.
            all: Semaphore::new(
                clients.pool_size().saturating_mul(4).clamp(4 * SHARED, Semaphore::MAX_PERMITS),
            ),
            pending: Pending::default(),
            clients,
            database,
            collection,
            shared: Semaphore::new(SHARED),
            ending: Semaphore::new(SHARED),
            groups: Lines::default(),
            batcher: Batcher::new(SHARED, acquiring.clone()),
            acquiring,
            process: Process::this(),
        }
    }

    pub(super) fn hosts(&self) -> Vec<String> {
        self.clients.hosts()
    }

    pub(super) fn is_unverified(&self) -> bool {
        self.clients.is_unverified()
    }

    pub(super) fn location(&self) -> String {
        format!("mongodb://{}/{} (collection {})", self.hosts().join(","), self.database, self.collection)
    }

    /// Servers, database and collection, for error messages.
    pub(super) fn place(&self) -> String {
        let hosts = self.hosts();
        // The servers of the application's own client are unknown.
        let of = if hosts.is_empty() { String::new() } else { format!("{}, ", hosts.join(",")) };
        format!("{of}collection {}.{}", self.database, self.collection)
    }

    pub(super) fn is_forked(&self) -> bool {
        self.process.is_forked()
    }

    /// Runs `work` on the keeper when it is its turn, and again if the replica set has no primary. What may have been
    /// done is only repeated for acquisitions and renewals: a second release would find nothing to release. If the
    /// caller drops this future, the request on its way still goes on.
    pub(super) async fn ask<T, W>(
        self: &Arc<Self>,
        urgency: Urgency,
        work: impl FnOnce(Collection<Document>) -> W + Clone + Send + 'static,
    ) -> Result<T, StoreError>
    where
        T: Send + 'static,
        W: Future<Output = Result<T, StoreError>> + Send + 'static,
    {
        let may_repeat = |error: &StoreError| {
            !error.is_unknown() || matches!(urgency, Urgency::First | Urgency::Acquire(_))
        };
        let (answer, _) = until_elected(move || self.ask_once(urgency, work.clone()), may_repeat).await?;
        Ok(answer)
    }

    pub(super) async fn ask_once<T, W>(
        self: &Arc<Self>,
        urgency: Urgency,
        work: impl FnOnce(Collection<Document>) -> W + Clone + Send + 'static,
    ) -> Result<T, StoreError>
    where
        T: Send + 'static,
        W: Future<Output = Result<T, StoreError>> + Send + 'static,
    {
        check_fork(self.is_forked(), Inherited::Store).map_err(StoreError::refused)?;
        let keeper = Keeper::get().map_err(StoreError::refused)?;
        let this = Arc::clone(self);
        let acquiring = self.acquiring.begin(urgency);
        let answer = async move {
            let answer = this.answer(urgency, work).await;
            drop(acquiring);
            answer
        };
        let lost = |_| StoreError::unknown("the MongoDB background thread has stopped");
        self.pending
            .spawn(&keeper, urgency.kind(), answer)
            .map_err(StoreError::refused)?
            .await
            .map_err(lost)?
    }

    async fn answer<T, W>(
        &self,
        urgency: Urgency,
        work: impl FnOnce(Collection<Document>) -> W + Clone,
    ) -> Result<T, StoreError>
    where
        W: Future<Output = Result<T, StoreError>>,
    {
        let _in_line = match urgency {
            Urgency::First => None,
            Urgency::Release(owner) => {
                self.acquiring.until_ended(owner).await;
                Some(permit(&self.ending).await?)
            }
            Urgency::InLine | Urgency::Acquire(_) => Some(permit(&self.shared).await?),
        };
        let _permit = permit(&self.all).await?;
        let in_time = async |work: W| {
            tokio::time::timeout(ANSWER, work).await.unwrap_or_else(|_| {
                Err(StoreError::unknown(format!("MongoDB did not respond within {ANSWER:?}")))
            })
        };
        let sent = Moment::now();
        let made = self.clients.get().await?;
        let request = in_time(work.clone()(self.collection_of(&made.client)));
        let answer = made.stalls.watch(request, || self.clients.discard(&made)).await;
        match answer.as_ref().err().and_then(error::of_login) {
            Some(why) if self.clients.replace(&made, why, sent).await? => {
                in_time(work(self.collection().await?)).await
            }
            _ => answer,
        }
    }

    pub(super) async fn collection(&self) -> Result<Collection<Document>, StoreError> {
        Ok(self.collection_of(&self.clients.get().await?.client))
    }

    fn collection_of(&self, client: &Client) -> Collection<Document> {
        let concern = WriteConcern::builder()
            .w(Acknowledgment::Majority)
            .journal(true)
            .w_timeout(super::MAX_TIME)
            .build();
        let options = CollectionOptions::builder()
            .write_concern(concern)
            .selection_criteria(SelectionCriteria::ReadPreference(ReadPreference::Primary))
            .build();
        client.database(&self.database).collection_with_options(&self.collection, options)
    }
}

async fn permit(semaphore: &Semaphore) -> Result<SemaphorePermit<'_>, StoreError> {
    let permit = unless_cancelled(tokio::time::timeout(ANSWER, semaphore.acquire())).await;
    permit.map_err(StoreError::refused)?.ok().and_then(Result::ok).ok_or_else(|| {
        StoreError::refused(
            "timed out behind earlier requests to MongoDB; check whether the server is blocked or \
             overloaded",
        )
    })
}

/// Asks again while the replica set elects a primary, after errors that `may_repeat` allows. The answer comes with whether
/// an earlier try may have had an effect.
pub(super) async fn until_elected<T, W>(
    ask: impl Fn() -> W,
    may_repeat: impl Fn(&StoreError) -> bool,
) -> Result<(T, bool), StoreError>
where
    W: Future<Output = Result<T, StoreError>>,
{
    let (mut tries, mut unknown) = (1, false);
    loop {
        match ask().await {
            Ok(answer) => return Ok((answer, unknown)),
            Err(error) if tries < TRIES && may_repeat(&error) && error::is_of_an_election(&error) => {
                tries += 1;
                unknown |= error.is_unknown();
            }
            Err(error) => return Err(if unknown { error::after_unknown(error) } else { error }),
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.is_forked() {
            self.clients.forget();
        }
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The driver's options contain the password.
        f.debug_struct("Connection").field("place", &self.place()).finish_non_exhaustive()
    }
}
