//! Votes, tokens, and what happens to a grant by too few nodes.

use std::pin::pin;

use super::*;
use crate::lease::TakenReason;

#[tokio::test(start_paused = true)]
async fn all_nodes_hold_the_lease_with_one_token_until_it_is_released() {
    let fixture = FiveNodes::with_clocks([0, 3, 1, 0, 2]);
    let (quorum, lease) = (fixture.quorum(), lease("k"));
    let token = expect_grant(&quorum, &lease).await;
    assert_eq!(fixture.nodes_holding("k").await, [0, 1, 2, 3, 4]);
    for node in 0..NODES {
        assert_eq!(fixture.token(node, "k").await, token);
    }
    assert_eq!(expect_grant(&quorum, &lease).await, token, "a repeat gives the same");
    assert!(is_held(&quorum, "k").await);
    assert_eq!(quorum.release_one(&lease, None).await.unwrap(), Released::Released);
    assert_eq!(quorum.release_one(&lease, None).await.unwrap(), Released::AlreadyReleased);
    assert_eq!(fixture.nodes_holding("k").await, [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn tokens_grow_from_one_majority_to_another() {
    // The first node's clock is an hour ahead, so its tokens are the largest. Later this node is gone.
    let fixture = FiveNodes::with_clocks([3600, 0, 1, 2, 3]);
    let (quorum, first) = (fixture.quorum(), lease("k"));
    fixture.inject_fault(&[3, 4], Fault::Refuse);
    let token = expect_grant(&quorum, &first).await;
    quorum.release_one(&first, None).await.unwrap();
    fixture.heal();
    fixture.inject_fault(&[0], Fault::Refuse);
    // A node that did not see the first grant gives a smaller token by itself.
    assert!(expect_grant(fixture.nodes[3].inner(), &lease("other")).await < token);
    let next = expect_grant(&quorum, &lease("k")).await;
    assert!(next > token, "{next} after {token}");
}

#[tokio::test(start_paused = true)]
async fn a_token_that_did_not_get_to_a_majority_is_not_given_out() {
    let fixture = FiveNodes::with_clocks([3600, 1, 2, 3, 4]);
    let (quorum, first) = (fixture.quorum(), lease("k"));
    for node in &fixture.nodes[2..] {
        node.faults().once(Verb::Renew, Fault::LoseRequest);
    }
    let error = quorum.acquire_one(&first).await.expect_err("two have its token");
    assert!(error.is_unknown());
    assert_eq!(fixture.nodes_holding("k").await, [0; 0], "it was given back");
    expect_grant(&quorum, &lease("k")).await;
}

#[tokio::test(start_paused = true)]
async fn a_repeated_acquire_does_not_extend_the_lease() {
    let fixture = FiveNodes::with_clocks([9, 3, 0, 1, 2]);
    let (quorum, lease) = (fixture.quorum(), lease("k"));
    expect_grant(&quorum, &lease).await;
    tokio::time::sleep(LONG_TTL / 2).await;
    let longer = Lease { ttl: LONG_TTL * 10, ..lease.clone() };
    let Ok(Acquired::Granted { remaining, .. }) = quorum.acquire_one(&longer).await else {
        panic!("it is live")
    };
    assert!(remaining <= LONG_TTL / 2);
    tokio::time::sleep(LONG_TTL / 2).await;
    assert_eq!(fixture.nodes_holding("k").await, [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn request_latency_is_subtracted_from_the_remaining_time() {
    let fixture = FiveNodes::new();
    fixture.inject_fault(&[0, 1], Fault::Hang);
    fixture.nodes[2].faults().once(Verb::Renew, Fault::LateAnswer(STRAGGLER_TIMEOUT / 2));
    let Ok(Acquired::Granted { remaining, .. }) = fixture.quorum().acquire_one(&lease("k")).await else {
        panic!("three are enough")
    };
    assert!(remaining + STRAGGLER_TIMEOUT / 2 <= LONG_TTL, "{remaining:?}");
}

#[tokio::test(start_paused = true)]
async fn a_minority_grant_is_released_and_its_owner_is_spent() {
    let fixture = FiveNodes::with_clocks([1, 2, 3, 4, 5]);
    let quorum = fixture.quorum();
    // Two other owners have two nodes each, as can happen when their requests race.
    for (node, owner) in [(0, "a"), (1, "a"), (2, "b"), (3, "b")] {
        let mut other = lease("k");
        other.holder = Arc::new(crate::lease::Holder::new("host", 1, owner));
        expect_grant(fixture.nodes[node].inner(), &other).await;
    }
    let mine = lease("k");
    assert!(matches!(quorum.acquire_one(&mine).await, Ok(Acquired::Taken { .. })));
    assert_eq!(fixture.nodes_holding("k").await, [0, 1, 2, 3]);
    assert_eq!(quorum.acquire_one(&mine).await.unwrap(), Acquired::Spent);
    assert_eq!(quorum.inspect("k").await.unwrap().expect("there are records").state, RecordState::Free);
}

#[tokio::test(start_paused = true)]
async fn force_release_frees_nodes_that_missed_the_write_back() {
    let fixture = FiveNodes::with_clocks([3600, 1, 2, 3, 4]);
    let (quorum, stuck) = (fixture.quorum(), lease("k"));
    fixture.nodes[4].faults().once(Verb::Renew, Fault::LoseRequest);
    let token = expect_grant(&quorum, &stuck).await;
    assert!(fixture.token(4, "k").await < token);
    for wrong in [token.get() - 1, token.get() + 1] {
        let response = quorum.force_release("k", FencingToken::new(wrong)).await.unwrap();
        assert_eq!(response, Forced::StaleToken);
    }
    assert_eq!(fixture.nodes_holding("k").await.len(), NODES);
    fixture.inject_fault(&[3], Fault::Refuse);
    assert_eq!(quorum.force_release("k", token).await.unwrap(), Forced::Released);
    assert_eq!(fixture.nodes_holding("k").await, [3]);
    fixture.heal();
    assert_eq!(quorum.renew(&stuck).await.unwrap(), Renewed::Lost);
    assert!(expect_grant(&quorum, &lease("k")).await > token);
}

#[tokio::test(start_paused = true)]
async fn list_returns_only_keys_held_on_a_majority() {
    let fixture = FiveNodes::new();
    let quorum = fixture.quorum();
    for number in 0..7 {
        expect_grant(&quorum, &lease(&format!("k{number}"))).await;
        expect_grant(fixture.nodes[number % NODES].inner(), &lease(&format!("k{number}-orphan"))).await;
    }
    fixture.inject_fault(&[1, 3], Fault::Refuse);
    let mut after = None;
    for wanted in [vec!["k0", "k1", "k2"], vec!["k3", "k4", "k5"], vec!["k6"]] {
        let page = quorum.list(ListRequest::new("k", after.as_deref(), 3)).await.unwrap();
        let keys: Vec<_> = page.iter().map(|record| &*record.key).collect();
        assert_eq!(keys, wanted);
        after = keys.last().map(ToString::to_string);
    }
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_acquisition_is_rolled_back_without_writing_its_token() {
    let fixture = FiveNodes::with_clocks([0, 3, 1, 0, 2]);
    let (quorum, lease) = (fixture.quorum(), lease("k"));
    let request = AcquireRequest::new([lease.clone()]);
    request.abandonment.abandon(false);
    assert!(!quorum.acquire(&request).await.unwrap_err().is_unknown());
    assert_eq!(fixture.nodes[0].faults().calls(Verb::Acquire), 0);

    fixture.inject_fault(&[0, 1, 2, 3, 4], Fault::LateAnswer(STRAGGLER_TIMEOUT / 5));
    let request = AcquireRequest::new([lease]);
    let mut acquisition = pin!(quorum.acquire(&request));
    tokio::time::timeout(STRAGGLER_TIMEOUT / 10, &mut acquisition).await.unwrap_err();
    request.abandonment.abandon(false);
    assert!(!acquisition.await.unwrap_err().is_unknown());
    assert_eq!([Verb::Renew, Verb::Release].map(|verb| fixture.nodes[0].faults().calls(verb)), [0, 1]);
    assert_eq!(fixture.nodes_holding("k").await, [0; 0]);
}

#[tokio::test]
async fn a_quorum_finishes_cancelled_requests_only_if_all_its_nodes_do() {
    let two_nodes = || QuorumOptions::new().store(MemoryStore::new()).store(MemoryStore::new());
    assert!(two_nodes().store(MemoryStore::new()).open().unwrap().supports(Feature::FinishCancelled));
    assert!(
        !two_nodes()
            .store(FaultStore::new(MemoryStore::new()))
            .open()
            .unwrap()
            .supports(Feature::FinishCancelled)
    );
}

#[tokio::test(start_paused = true)]
async fn a_minimum_hold_is_reported_only_if_a_majority_shows_it() {
    for (nodes_missing_release, expected) in [(2, TakenReason::MinHold), (3, TakenReason::Busy)] {
        let five = FiveNodes::new();
        let (quorum, first, second) = (five.quorum(), lease("k"), lease("k"));
        expect_grant(&quorum, &first).await;
        for node in &five.nodes[nodes_missing_release..] {
            node.inner().release_one(&first, Some(LONG_TTL / 2)).await.expect("it answers");
        }
        let response = quorum.acquire_one(&second).await.unwrap();
        assert!(matches!(&response, Acquired::Taken { reason, .. } if *reason == expected), "{response:?}");
    }
}
