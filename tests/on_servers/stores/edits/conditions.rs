//! Breaks each condition of a `group::Edit` between a request's read and its write. The other conditions still hold,
//! so a server that skips the check applies the edit, and fails the case.
//!
//! Invariant: no case depends on time. The gate orders the requests, and leases last for hours.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use lockattr::lease::{Forced, Holder, Mode, RecordState};
use lockattr::store::RedisStore;
use lockattr::store::custom::{Lease, Owner, Released, Store};
use lockattr::uuid::Uuid;
use lockattr_runtime::store::StoreExt as _;

use super::{Gate, HOUR, Request, lease, send, state};
use crate::stores::common::error_cause;

const MAX_TOKEN: u64 = (1 << 53) - 1;

/// Two clients of one server. Only `delayed` connects through the gate.
pub(super) struct Clients<'a, S> {
    pub(super) gate: &'a Gate,
    pub(super) delayed: &'a S,
    pub(super) direct: &'a S,
}

impl<S: Store> Clients<'_, S> {
    /// Runs the cases in the order of the conditions.
    pub(super) async fn check_conditions(&self) {
        self.a_forced_release_stops_a_renewal().await;
        self.a_writer_stops_a_join().await;
        self.another_mode_stops_a_join().await;
        self.a_renewal_preserves_a_reservation().await;
        self.a_release_stops_a_renewal().await;
        self.a_release_removes_a_renewed_member().await;
        self.a_member_does_not_join_twice().await;
        self.a_former_member_does_not_rejoin().await;
        self.a_join_gets_the_last_token().await;
        self.a_join_does_not_exceed_the_last_token().await;
        self.the_last_release_frees_the_record().await;
        self.a_join_gets_the_last_permit().await;
        self.a_join_does_not_exceed_the_permits().await;
        self.a_join_applies_its_own_permit_count().await;
    }

    async fn a_forced_release_stops_a_renewal(&self) {
        let [own, _] = self.start_group("forced", Mode::Shared).await;
        // The record keeps the group's label.
        let force = async {
            let token = self.direct.inspect(&own.key).await.unwrap().unwrap().token;
            assert_eq!(self.direct.force_release(&own.key, token).await.unwrap(), Forced::Released);
        };
        assert_eq!(self.delay(Request::Renew, &own, force).await, "Lost");
        self.assert_free(&own.key).await;
    }

    async fn a_join_applies_its_own_permit_count(&self) {
        for (key, stored, own, expected) in [("shrunk", 5, 3, "Taken"), ("grown", 2, 4, "Granted")] {
            let [first, _] = self.start_group(key, permits(stored)).await;
            let other = lease(&first.key, 2, permits(5));
            let own = lease(&first.key, 3, permits(own));
            assert_eq!(self.delay(Request::Acquire, &own, self.acquire(&other)).await, expected);
        }
    }

    async fn a_writer_stops_a_join(&self) {
        let [first, second] = self.start_group("writer", Mode::Shared).await;
        // Any other label would also break the second condition.
        let head = format!("lockattr group {} 0 0", group_owner(&first).as_uuid().simple());
        let mut writer = lease(&first.key, 2, Mode::Exclusive);
        writer.holder = Arc::new(Holder::new("host", 2, head));
        let own = lease(&first.key, 3, Mode::Shared);
        let meanwhile = async {
            self.release(&first).await;
            self.release(&second).await;
            self.acquire(&writer).await;
        };
        assert_eq!(self.delay(Request::Acquire, &own, meanwhile).await, "Taken");
    }

    async fn another_mode_stops_a_join(&self) {
        let [first, second] = self.start_group("mode", Mode::Shared).await;
        let other = lease(&first.key, 2, permits(3));
        let own = lease(&first.key, 3, Mode::Shared);
        // The group keeps its owner when it changes its mode.
        let meanwhile = async {
            self.release(&first).await;
            self.release(&second).await;
            self.acquire(&other).await;
        };
        assert_eq!(self.delay(Request::Acquire, &own, meanwhile).await, "OtherMode");
        assert_eq!(self.holders(&own.key).await, [2]);
    }

    async fn a_renewal_preserves_a_reservation(&self) {
        let [mut own, _] = self.start_group("reserved", Mode::Shared).await;
        own.ttl += HOUR;
        let writer = lease(&own.key, 2, Mode::Exclusive);
        let reserve = async { assert_eq!(send(self.direct, Request::Acquire, &writer).await.0, "Taken") };
        assert_eq!(self.delay(Request::Renew, &own, reserve).await, "Renewed");
        // A reservation lasts only seconds, so a slow machine could not observe it by a rejected reader.
        assert_eq!(self.writes(), 2, "the first edit would erase the reservation");
    }

    async fn a_release_stops_a_renewal(&self) {
        let [own, _] = self.start_group("released", Mode::Shared).await;
        assert_eq!(self.delay(Request::Renew, &own, self.release(&own)).await, "Lost");
        assert_eq!(self.holders(&own.key).await, [1]);
    }

    async fn a_release_removes_a_renewed_member(&self) {
        let [mut own, _] = self.start_group("renewed", Mode::Shared).await;
        own.ttl += HOUR;
        let renew = async { assert_eq!(send(self.direct, Request::Renew, &own).await.0, "Renewed") };
        assert_eq!(self.delay(Request::Release(None), &own, renew).await, "Released");
        assert_eq!(self.holders(&own.key).await, [1]);
    }

    async fn a_member_does_not_join_twice(&self) {
        self.start_group("member", Mode::Shared).await;
        let own = lease("member", 2, Mode::Shared);
        assert_eq!(self.delay(Request::Acquire, &own, self.acquire(&own)).await, "Granted");
        assert_eq!(self.holders(&own.key).await, [0, 1, 2]);
    }

    async fn a_former_member_does_not_rejoin(&self) {
        self.start_group("former", Mode::Shared).await;
        let own = lease("former", 2, Mode::Shared);
        let meanwhile = async {
            self.acquire(&own).await;
            self.release(&own).await;
        };
        assert_eq!(self.delay(Request::Acquire, &own, meanwhile).await, "Spent");
        assert_eq!(self.holders(&own.key).await, [0, 1]);
    }

    async fn a_join_gets_the_last_token(&self) {
        self.start_group("last token", Mode::Shared).await;
        let mut other = lease("last token", 2, Mode::Shared);
        other.token_floor = Some(MAX_TOKEN - 1);
        let own = lease("last token", 3, Mode::Shared);
        let ((_, token), _) =
            self.gate.delay(send(self.delayed, Request::Acquire, &own), self.acquire(&other)).await;
        assert_eq!(token, Some(MAX_TOKEN));
        assert_eq!(self.writes(), 1);
    }

    async fn a_join_does_not_exceed_the_last_token(&self) {
        self.start_group("no token", Mode::Shared).await;
        let mut other = lease("no token", 2, Mode::Shared);
        other.token_floor = Some(MAX_TOKEN);
        let own = lease("no token", 3, Mode::Shared);
        let (response, _) = self.gate.delay(self.delayed.acquire_one(&own), self.acquire(&other)).await;
        let error = response.unwrap_err();
        assert!(error_cause(&error).contains("2^53"), "{error:?}");
        // The client also rejects a token that the server has issued, so the error alone proves nothing.
        assert_eq!(self.holders(&own.key).await, [0, 1, 2]);
    }

    async fn the_last_release_frees_the_record(&self) {
        let [own, other] = self.start_group("empty", Mode::Shared).await;
        assert_eq!(self.delay(Request::Release(None), &own, self.release(&other)).await, "Released");
        assert_eq!(self.writes(), 2, "only a compare-and-swap frees a record");
        self.assert_free(&own.key).await;
    }

    async fn a_join_gets_the_last_permit(&self) {
        self.start_group("last permit", permits(4)).await;
        let other = lease("last permit", 2, permits(4));
        let own = lease("last permit", 3, permits(4));
        assert_eq!(self.delay(Request::Acquire, &own, self.acquire(&other)).await, "Granted");
        assert_eq!(self.writes(), 1);
    }

    async fn a_join_does_not_exceed_the_permits(&self) {
        self.start_group("no permit", permits(3)).await;
        let other = lease("no permit", 2, permits(3));
        let own = lease("no permit", 3, permits(3));
        assert_eq!(self.delay(Request::Acquire, &own, self.acquire(&other)).await, "Taken");
        assert_eq!(self.holders(&own.key).await, [0, 1, 2]);
    }

    /// Grants `key` to the holders 0 and 1. This also loads Redis's scripts, so that no write is sent again for that.
    pub(super) async fn start_group(&self, key: &str, mode: Mode) -> [Lease; 2] {
        let members = [0, 1].map(|number| lease(key, number, mode));
        for member in &members {
            self.acquire(member).await;
        }
        members
    }

    /// Runs `meanwhile` between the read and the write of `request`, and returns the kind of the response.
    async fn delay(&self, request: Request, lease: &Lease, meanwhile: impl Future<Output = ()>) -> String {
        let ((response, _), ran) = self.gate.delay(send(self.delayed, request, lease), meanwhile).await;
        assert!(ran.is_some(), "{}: {request:?} wrote nothing", lease.key);
        response
    }

    /// How many writes the last delayed request has sent, including those that the server has refused.
    pub(super) fn writes(&self) -> u32 {
        self.gate.writes.load(SeqCst)
    }

    pub(super) async fn acquire(&self, lease: &Lease) {
        assert_eq!(send(self.direct, Request::Acquire, lease).await.0, "Granted", "{}", lease.key);
    }

    pub(super) async fn release(&self, lease: &Lease) {
        assert_eq!(self.direct.release_one(lease, None).await.unwrap(), Released::Released, "{}", lease.key);
    }

    pub(super) async fn holders(&self, key: &str) -> Vec<u32> {
        state(self.direct, key).await.0.into_iter().map(|(number, _)| number).collect()
    }

    async fn assert_free(&self, key: &str) {
        let record = self.direct.inspect(key).await.unwrap().unwrap();
        assert!(matches!(record.state, RecordState::Free), "{record:?}");
    }
}

impl Clients<'_, RedisStore> {
    /// Only on Redis does a record in a minimum hold keep its `owner` field. It has no `holder` instead.
    pub(super) async fn a_minimum_hold_stops_a_renewal(&self) {
        let [own, _] = self.start_group("kept", Mode::Shared).await;
        let group = Lease::new("kept", group_owner(&own), HOUR);
        let keep = async {
            assert_eq!(self.direct.release_one(&group, Some(HOUR)).await.unwrap(), Released::Released);
        };
        assert_eq!(self.delay(Request::Renew, &own, keep).await, "Lost");
    }
}

pub(super) fn permits(count: u32) -> Mode {
    Mode::Permits(NonZeroU32::new(count).unwrap())
}

/// The synthetic owner of the group that `first` has started.
fn group_owner(first: &Lease) -> Owner {
    Owner::from_uuid(Uuid::from_u128(!first.owner.as_uuid().as_u128()))
}
