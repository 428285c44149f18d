//! A release that grants the key to the first waiter.

mod statements;

use sqlx::Row as _;
use sqlx::postgres::{PgRow, Postgres};

use self::statements::{APPEND, HAND_OFF, NOTIFY, OFFER, READ};
use super::patient;
use crate::error::StoreError;
use crate::lease::{Acquired, Lease, Mode, Released, Waiting};
use crate::store::adapter::waitlist::{self, PLACE_TTL};
use crate::store::adapter::{cas, dispatched};
use crate::store::backend::postgres::error;
use crate::store::backend::postgres::queries::{self, ALONE, text, uuid};
use crate::store::backend::postgres::watch::Session;
use crate::store::contract::waitlist::{PlaceId, WaitlistRequest, WaitlistStatus};
use crate::store::dispatch::Priority;
use crate::store::support::batch;
use crate::store::support::sql::{Dialect as _, Failed, Reply, Setup, SqlStore, micros};

/// A plan that is kept must not scan a table that was small when it was last analyzed.
const BY_INDEX: &str = "set local enable_seqscan = off; ";
const UNSYNCED: &str = "set local synchronous_commit = off; ";

impl SqlStore<Postgres> {
    pub(super) fn hands_off(&self) -> bool {
        self.state.notify != Some(false) && self.state.offers.session() != Session::Unavailable
    }

    pub(super) async fn join_or_withdraw(&self, lease: &Lease, waiting: Waiting) -> Reply<Acquired> {
        let (priority, lease) = (Priority::Acquisition(lease.owner), lease.clone());
        let join = |store: Self| async move {
            store.state.offers.joined(waiting.watch);
            if waiting.stays.is_zero() {
                store.withdraw(&lease).await?;
            }
            let acquired = cas::acquire(&store, &lease).await?;
            if let Acquired::Granted { token, .. } = acquired {
                store.state.offers.granted(lease.owner, token);
            }
            Ok(acquired)
        };
        dispatched::run(self, priority, join).await
    }

    /// Takes a place and makes an offer, as far as `request` calls for them, in the message that reads the waitlist.
    pub(super) async fn enqueue(&self, lease: &Lease, request: WaitlistRequest) -> Reply<WaitlistStatus> {
        if request.is_contended || request.arrival.is_some() {
            self.state.expect_rejection(&lease.key, true);
        }
        let (table, list, id) = (&self.table, waitlist::key_of(&lease.key), format!("{:016x}", request.id.0));
        let is_prepared = self.is_direct();
        // Losing these writes in a crash costs only order.
        let mut message = patient() + BY_INDEX + UNSYNCED;
        if request.is_contended && request.arrival.is_none() {
            let ttl = micros(request.remaining.min(PLACE_TTL)).to_string();
            let is_shared = text(if lease.mode == Mode::Exclusive { "0" } else { "1" });
            message += &APPEND.call(table, is_prepared, [text(&list), text(&id), ttl, is_shared]);
        }
        let offer = request.offer.filter(|_| self.hands_off());
        let session = offer.and_then(|waiting| self.state.offers.register(lease, request.id, waiting.watch));
        if let Some((waiting, session)) = offer.zip(session) {
            let arguments = [
                text(&format!("{list}:{}", &id[2..8])),
                uuid(lease.owner),
                lease.tokens.max(1).to_string(),
                micros(lease.ttl).to_string(),
                micros(waiting.stays).to_string(),
                text(&format!("{id}{session:016x}{:016x}{}", waiting.asked.as_nanos(), lease.holder.host)),
                lease.holder.pid.to_string(),
                text(&lease.holder.label),
                session.to_string(),
            ];
            message += &OFFER.call(table, is_prepared, arguments);
        }
        message += &READ.call(table, is_prepared, [text(&lease.key), text(&list)]);
        let rows = match self.execute(is_prepared, message).await {
            Ok(rows) => rows,
            Err(failed) => return Err(Postgres::explain(self, failed).await),
        };
        let is_offered = has_column(&rows, "offered");
        if let Some(session) = session.filter(|_| !is_offered) {
            self.state.offers.replace_session(session);
        }
        let seen = rows[rows.len().saturating_sub(2)..].iter().map(Self::seen).collect::<Reply<_>>()?;
        Ok(WaitlistStatus { is_offered, ..waitlist::update(self, lease, request, seen).await? })
    }

    /// Releases an exclusive lease, or withdraws its offer. Returns `None` if the record has to be read.
    pub(super) async fn release_to_waiter(&self, lease: &Lease) -> Reply<Option<Released>> {
        if self.state.offers.is_granted(lease.owner).is_none() {
            return batch::release(self, lease).await;
        }
        self.withdraw(lease).await?;
        Ok(self.hand_off(lease).await?.then_some(Released::Released))
    }

    /// Returns whether the lease was this owner's. Most keys have no waiters, and get by with a much simpler statement.
    pub(super) async fn release_unbatched(&self, lease: &Lease) -> Reply<bool> {
        let list = self.hands_off().then(|| waitlist::key_of(&lease.key));
        let statement = queries::give_back(&self.table, lease, list.as_deref(), self.state.notifies());
        Ok(!self.run(statement).await?.is_empty() || list.is_some() && self.hand_off(lease).await?)
    }

    async fn hand_off(&self, lease: &Lease) -> Reply<bool> {
        let (table, list, is_prepared) = (&self.table, text(&waitlist::key_of(&lease.key)), self.is_direct());
        let digest = text(&format!("{:08x}", PlaceId::digest(lease.owner)));
        let arguments =
            [text(&lease.key), list.clone(), uuid(lease.owner), digest, self.state.notifies().to_string()];
        let message = format!(
            "{ALONE}{BY_INDEX}start transaction; {}commit; {ALONE}{BY_INDEX}{UNSYNCED}{}",
            HAND_OFF.call(table, is_prepared, arguments),
            NOTIFY.call(table, is_prepared, [list]),
        );
        match self.execute(is_prepared, message).await {
            Ok(rows) => Ok(has_column(&rows, "done")),
            // The role may lack a privilege that only a handoff needs.
            Err(failed) if error::is_forbidden(&failed) => {
                let statement = queries::give_back(&self.table, lease, None, self.state.notifies());
                let is_released = !self.run(statement).await?.is_empty();
                self.state.offers.set_session(Session::Unavailable);
                // The failure may have come after the commit.
                is_released
                    .then_some(true)
                    .ok_or_else(|| StoreError::unknown("the role may not notify waiters"))
            }
            Err(failed) => Err(Postgres::explain(self, failed).await),
        }
    }

    /// Whether the listening session shows that no pooler is in between.
    fn is_direct(&self) -> bool {
        matches!(self.state.offers.session(), Session::Listening(_))
    }

    async fn execute(&self, is_prepared: bool, message: String) -> Result<Vec<PgRow>, Failed> {
        let store = self.clone();
        let setup = is_prepared.then(|| -> Setup { Box::new(move || statements::prepare_all(&store.table)) });
        self.pool.send_after(setup, || Some(message)).await
    }

    /// Once this has returned, a handoff to `lease` has either committed or cannot happen.
    async fn withdraw(&self, lease: &Lease) -> Reply<()> {
        if self.state.offers.is_granted(lease.owner) != Some(false) {
            return Ok(());
        }
        let statement = format!(
            "{ALONE}{UNSYNCED}update {} set window_until = null \
             where lock_key > {list} and lock_key < {list} || ';' and last_owner = {}",
            self.table.quoted(),
            uuid(lease.owner),
            list = text(&waitlist::key_of(&lease.key)),
        );
        self.run(statement).await.map(drop)
    }
}

fn has_column(rows: &[PgRow], name: &str) -> bool {
    rows.iter().any(|row| row.try_column(name).is_ok())
}
