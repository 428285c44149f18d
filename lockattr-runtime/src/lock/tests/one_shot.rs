//! The timeouts and retries of the requests that belong to no held lock.

use super::*;
use crate::lease::FencingToken;
use crate::store::{Fault, FaultStore, Verb};

/// Makes the call that sends `verb`. Returns whether it succeeds, and how many requests of that kind it sends.
async fn call(verb: Verb, faults: &[Fault]) -> (bool, usize) {
    let (locker, store) = faulty_locker();
    for fault in faults {
        store.faults().once(verb, *fault);
    }
    let result = match verb {
        Verb::Inspect => locker.leader("k").await.map(drop),
        Verb::List => locker.list("", None, 1).await.map(drop),
        Verb::Audit => locker.audit().await.map(drop),
        Verb::Reopen => locker.reopen("k").await.map(drop),
        _ => locker.force_release("k", FencingToken::new(1)).await.map(drop),
    };
    (result.is_ok(), store.faults().calls(verb))
}

#[tokio::test(start_paused = true)]
async fn a_read_is_retried_once() {
    for verb in [Verb::Inspect, Verb::List, Verb::Audit] {
        assert_eq!(call(verb, &[Fault::LoseAnswer]).await, (true, 2), "{verb:?}");
        assert_eq!(call(verb, &[Fault::Refuse; 2]).await, (false, 2), "{verb:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_operators_write_is_not_repeated_after_an_unknown_outcome() {
    for verb in [Verb::ForceRelease, Verb::Reopen] {
        assert_eq!(call(verb, &[Fault::LoseAnswer]).await, (false, 1), "{verb:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_listing_may_take_over_a_minute() {
    for verb in [Verb::Inspect, Verb::List, Verb::Audit, Verb::ForceRelease, Verb::Reopen] {
        assert_eq!(call(verb, &[Fault::LateAnswer(59 * SECOND)]).await, (true, 1), "{verb:?}");
        assert_eq!(
            call(verb, &[Fault::LateAnswer(3600 * SECOND)]).await,
            (verb == Verb::List, 1),
            "{verb:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_that_times_out_keeps_the_first_error() {
    let store = FaultStore::new(store());
    store.faults().once(Verb::Inspect, Fault::Refuse);
    store.faults().once(Verb::Inspect, Fault::Hang);
    let error = Locker::simulated(store, &SimMachine::new(1)).inspect("k").await.unwrap_err();
    let text = format!("{error:?}");
    assert!(text.contains("no response within") && text.contains("injected fault"), "{text}");
}
