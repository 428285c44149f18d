//! The conditions of an edit with several joiners and leaves, on the servers.

use std::sync::atomic::Ordering::SeqCst;

use futures_util::future::join_all;
use lockattr::lease::Mode;
use lockattr::store::custom::Store;
use lockattr::{LockBuilder, Locker};

use super::conditions::{Clients, permits};
use super::{HOUR, LABELS, Request, lease, send};

impl<S: Store + Clone> Clients<'_, S> {
    pub(super) async fn check_combined_edits(&self) {
        self.joins_and_leaves_pass_a_rival().await;
        self.joiners_share_the_last_permits().await;
        self.a_writer_stops_all_joiners().await;
    }

    async fn joins_and_leaves_pass_a_rival(&self) {
        self.start_group("combined", Mode::Shared).await;
        let locker = self.locker();
        let reader = |number: usize| locker.lock("combined").read(true).label(LABELS[number % LABELS.len()]);
        let leaving = join_all((0..3).map(|number| reader(number).acquire())).await;
        let leaves = join_all(leaving.into_iter().map(|guard| guard.unwrap().release()));
        let joins = join_all((0..5).map(|number| reader(number).acquire()));
        let rival = lease("combined", 2, Mode::Shared);
        let ((left, guards), rival) = self
            .together(async { tokio::join!(leaves, joins) }, send(self.direct, Request::Acquire, &rival))
            .await;
        assert_eq!(self.writes(), 1);
        assert!(left.iter().all(Result::is_ok));
        let mut tokens: Vec<_> = guards.iter().map(|guard| guard.as_ref().unwrap().token().get()).collect();
        tokens.sort_unstable();
        assert!(tokens.first().copied() > rival.1 && tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
        let shares = self.direct.inspect("combined").await.unwrap().unwrap().shares;
        assert_eq!(shares.iter().skip(3).map(|share| share.token.get()).collect::<Vec<_>>(), tokens);
        // A dropped guard releases in the background, and the next case would count that write.
        join_all(guards.into_iter().flatten().map(lockattr::Guard::release)).await;
    }

    async fn joiners_share_the_last_permits(&self) {
        // Two holders and a rival leave room for all, for all but one, or for those with the larger count.
        for (key, counts, granted, is_one_write) in [
            ("room", [6, 6, 6], 3, true),
            ("full", [5, 5, 5], 2, false),
            ("mixed", [4, 6, 6], 3, true),
            ("small", [3, 6, 6], 2, false),
        ] {
            self.start_group(key, permits(6)).await;
            let locker = self.locker();
            let joins = join_all(counts.map(|count| locker.lock(key).permits(count).acquire()));
            let (guards, ()) = self.together(joins, self.acquire(&lease(key, 2, permits(6)))).await;
            assert_eq!(
                (guards.iter().flatten().count(), self.writes() == 1),
                (granted, is_one_write),
                "{key}"
            );
            assert_eq!(self.holders(key).await.len(), 3 + granted);
            join_all(guards.into_iter().flatten().map(lockattr::Guard::release)).await;
        }
    }

    async fn a_writer_stops_all_joiners(&self) {
        let [first, second] = self.start_group("all stopped", Mode::Shared).await;
        let locker = self.locker();
        let joins =
            join_all([(); 3].map(|()| locker.lock("all stopped").read(true)).map(LockBuilder::acquire));
        let meanwhile = async {
            self.release(&first).await;
            self.release(&second).await;
            self.acquire(&lease("all stopped", 2, Mode::Exclusive)).await;
        };
        let (guards, ()) = self.together(joins, meanwhile).await;
        assert!(guards.iter().all(|guard| guard.as_ref().is_err_and(lockattr::LockError::is_busy)));
    }

    fn locker(&self) -> Locker {
        Locker::new(self.delayed.clone()).prefix("").unwrap().default_expires(HOUR)
    }

    /// Runs `meanwhile` between the read and the write that `steps` share.
    async fn together<T, U>(
        &self,
        steps: impl Future<Output = T>,
        meanwhile: impl Future<Output = U>,
    ) -> (T, U) {
        self.gate.gathers.store(true, SeqCst);
        let (responses, others) = self.gate.delay(steps, meanwhile).await;
        (responses, others.expect("the steps have written"))
    }
}
