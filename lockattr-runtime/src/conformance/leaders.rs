//! Leader election: one leader at a time, whom followers can identify and who hands over at shutdown.

use std::future::pending;

use tokio::sync::mpsc::unbounded_channel;

use super::fixture::{Bench, WAIT_TIMEOUT};
use super::locker::locker;
use crate::store::Store;

pub(super) async fn a_successor_leads_after_a_shutdown<S: Store>(bench: &Bench<S>) {
    let candidates = [locker(bench).await, locker(bench).await];
    let (terms, mut elected) = unbounded_channel();
    for (number, candidate) in candidates.iter().enumerate() {
        let (terms, election) = (terms.clone(), candidate.lock("k").label(number.to_string()));
        tokio::spawn(election.expires(bench.lease("k").ttl).lead(async move |leader| {
            terms.send((number, leader.token())).unwrap();
            pending::<()>().await;
        }));
    }
    drop(terms);
    let (first, token) = elected.recv().await.unwrap();
    let follower = &candidates[1 - first];
    assert_eq!(follower.leader("k").await.unwrap().unwrap().label, first.to_string());
    assert!(elected.is_empty(), "two candidates lead");

    assert!(candidates[first].shutdown(WAIT_TIMEOUT).await.is_empty());
    let (second, next_token) = tokio::time::timeout(WAIT_TIMEOUT, elected.recv()).await.unwrap().unwrap();
    assert!(second != first && next_token > token);
    assert!(follower.shutdown(WAIT_TIMEOUT).await.is_empty());
}
