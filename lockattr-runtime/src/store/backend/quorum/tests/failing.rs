//! Nodes that are dead, slow or late, or have lost their data.

use super::lease as another;
use super::*;

#[tokio::test(start_paused = true)]
async fn all_operations_survive_any_fault_of_a_minority() {
    for (fault, waits) in
        [(Fault::Refuse, 0), (Fault::LoseRequest, 0), (Fault::Hang, 1), (Fault::LateAnswer(LATE_DELAY), 1)]
    {
        let fixture = FiveNodes::with_clocks([2, 4, 1, 0, 3]);
        fixture.inject_fault(&[0, 3], fault);
        let (quorum, lease, started) = (fixture.quorum(), lease("k"), tokio::time::Instant::now());
        expect_grant(&quorum, &lease).await;
        // Only the first round waits for the nodes that hang.
        assert!(
            started.elapsed() <= STRAGGLER_TIMEOUT * waits + Duration::from_millis(2),
            "{fault:?}: {:?}",
            started.elapsed()
        );
        assert!(is_held(&quorum, "k").await, "{fault:?}");
        assert!(matches!(quorum.renew(&lease).await, Ok(Renewed::Renewed { .. })), "{fault:?}");
        let record = quorum.inspect("k").await.unwrap().expect("it is held");
        assert!(matches!(record.state, RecordState::Held { .. }), "{fault:?}");
        assert_eq!(quorum.list(ListRequest::new("", None, 9)).await.unwrap().len(), 1, "{fault:?}");
        assert_eq!(quorum.release_one(&lease, None).await.unwrap(), Released::Released, "{fault:?}");
        let next = another("k");
        let token = expect_grant(&quorum, &next).await;
        assert_eq!(quorum.force_release("k", token).await.unwrap(), Forced::Released, "{fault:?}");
        assert_eq!(quorum.collect(Duration::ZERO, 9).await.unwrap(), 1, "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_everything_fails_and_nothing_is_acquired_or_lost() {
    for fault in [Fault::Refuse, Fault::LoseRequest, Fault::Hang, Fault::LateAnswer(LATE_DELAY)] {
        let fixture = FiveNodes::new();
        let (quorum, held) = (fixture.quorum(), lease("held"));
        expect_grant(&quorum, &held).await;
        fixture.inject_fault(&[0, 2, 4], fault);
        assert!(quorum.acquire_one(&lease("k")).await.is_err(), "{fault:?}");
        assert!(quorum.acquire_one(&lease("held")).await.is_err(), "{fault:?}");
        assert!(quorum.renew(&held).await.is_err(), "{fault:?}");
        assert!(quorum.inspect("k").await.is_err() || fault == Fault::LateAnswer(LATE_DELAY), "{fault:?}");
        assert!(quorum.release_one(&lease("k"), None).await.is_err(), "{fault:?}");
        tokio::time::sleep(LATE_DELAY * 4).await;
        assert_eq!(fixture.nodes_holding("k").await, [0; 0], "{fault:?}");
        assert_eq!(fixture.nodes_holding("held").await, [0, 1, 2, 3, 4], "{fault:?}");
        fixture.heal();
        assert!(matches!(quorum.renew(&held).await, Ok(Renewed::Renewed { .. })), "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_failure_says_which_nodes_failed_and_why() {
    let fixture = FiveNodes::new();
    fixture.inject_fault(&[1], Fault::Refuse);
    fixture.inject_fault(&[2, 3], Fault::Hang);
    let error = fixture.quorum().acquire_one(&lease("secret-key")).await.expect_err("two are too few");
    let text = format!("{error}: {}", error.cause_message());
    for part in [
        "3 of the 5 stores must grant the lock",
        "store 2 (memory): injected fault: the request was rejected",
        "store 3 (memory): no response within 2.25s",
        "store 4",
    ] {
        assert!(text.contains(part), "{text}");
    }
    assert!(!text.contains("store 1") && !text.contains("store 5") && !text.contains("secret"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn a_rejection_by_all_nodes_is_reported_as_having_no_effect() {
    let fixture = FiveNodes::new();
    fixture.inject_fault(&[0, 1, 2, 3, 4], Fault::Refuse);
    let (quorum, lease) = (fixture.quorum(), lease("k"));
    assert!(!quorum.acquire_one(&lease).await.expect_err("all refuse").is_unknown());
    fixture.heal();
    expect_grant(&quorum, &lease).await;
}

#[tokio::test(start_paused = true)]
async fn grants_that_arrive_after_the_timeout_are_released() {
    for fault in [Fault::LateRequest(LATE_DELAY), Fault::LateAnswer(LATE_DELAY)] {
        let fixture = FiveNodes::new();
        for node in &fixture.nodes[1..4] {
            node.faults().once(Verb::Acquire, fault);
        }
        let (quorum, first) = (fixture.quorum(), lease("k"));
        assert!(quorum.acquire_one(&first).await.expect_err("two are too few").is_unknown());
        tokio::time::sleep(LATE_DELAY * 2).await;
        assert_eq!(fixture.nodes_holding("k").await, [0; 0], "{fault:?}");
        expect_grant(&quorum, &lease("k")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_grant_on_one_node_does_not_outlive_the_release() {
    let fixture = FiveNodes::new();
    fixture.nodes[4].faults().once(Verb::Acquire, Fault::LateRequest(LATE_DELAY));
    let (quorum, lease) = (fixture.quorum(), lease("k"));
    let token = expect_grant(&quorum, &lease).await;
    // Released now, because the late grant must not stay on its node when nobody would release it any more.
    quorum.release_one(&lease, None).await.unwrap();
    tokio::time::sleep(LATE_DELAY * 2).await;
    assert_eq!(fixture.nodes_holding("k").await, [0; 0]);
    assert!(expect_grant(&quorum, &another("k")).await > token);
}

#[tokio::test(start_paused = true)]
async fn grants_in_flight_are_released_when_the_caller_cancels() {
    let fixture = FiveNodes::new();
    for node in &fixture.nodes {
        node.faults().once(Verb::Acquire, Fault::LateRequest(LATE_DELAY));
    }
    let (quorum, first) = (fixture.quorum(), lease("k"));
    assert!(tokio::time::timeout(STRAGGLER_TIMEOUT / 2, quorum.acquire_one(&first)).await.is_err());
    tokio::time::sleep(LATE_DELAY * 2).await;
    for node in &fixture.nodes {
        assert!(node.inspect("k").await.unwrap().is_some(), "the request has not arrived");
    }
    assert_eq!(fixture.nodes_holding("k").await, [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_release_reaches_a_slow_node_although_nobody_waits_for_it() {
    let fixture = FiveNodes::new();
    let (quorum, lease) = (fixture.quorum(), lease("k"));
    expect_grant(&quorum, &lease).await;
    fixture.nodes[0].faults().once(Verb::Release, Fault::LateRequest(LATE_DELAY));
    assert_eq!(quorum.release_one(&lease, None).await.unwrap(), Released::Released);
    assert_eq!(fixture.nodes_holding("k").await, [0]);
    tokio::time::sleep(LATE_DELAY * 2).await;
    assert_eq!(fixture.nodes_holding("k").await, [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_lease_survives_a_minority_that_restarted_empty() {
    let fixture = FiveNodes::new();
    let (quorum, lease) = (fixture.quorum(), lease("k"));
    let token = expect_grant(&quorum, &lease).await;
    fixture.nodes[1].inner().forget_all();
    fixture.nodes[2].inner().forget_all();
    assert!(is_held(&quorum, "k").await);
    assert!(matches!(quorum.renew(&lease).await, Ok(Renewed::Renewed { .. })));
    assert_eq!(fixture.nodes_holding("k").await, [0, 3, 4], "a renewal makes no record");
    assert_eq!(quorum.release_one(&lease, None).await.unwrap(), Released::Released);
    assert!(expect_grant(&quorum, &another("k")).await > token);
}

#[tokio::test(start_paused = true)]
async fn a_majority_that_restarted_empty_is_a_loss_and_tokens_still_grow() {
    let fixture = FiveNodes::new();
    let (quorum, lease) = (fixture.quorum(), lease("k"));
    let token = expect_grant(&quorum, &lease).await;
    for node in &fixture.nodes[..3] {
        node.inner().forget_all();
    }
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert!(expect_grant(&quorum, &another("k")).await > token);
    assert_eq!(quorum.renew(&lease).await.unwrap(), Renewed::Lost);
}

#[tokio::test(start_paused = true)]
async fn a_renewal_with_too_few_responses_is_not_a_loss() {
    let fixture = FiveNodes::new();
    let (quorum, lease) = (fixture.quorum(), lease("k"));
    expect_grant(&quorum, &lease).await;
    fixture.nodes[0].inner().forget_all();
    fixture.nodes[1].inner().forget_all();
    fixture.nodes[2].faults().once(Verb::Renew, Fault::LoseRequest);
    assert!(quorum.renew(&lease).await.expect_err("two renewed it, two lost it").is_unknown());
    assert!(matches!(quorum.renew(&lease).await, Ok(Renewed::Renewed { .. })));
}

#[tokio::test(start_paused = true)]
async fn nodes_with_similar_high_latency_all_get_the_lease() {
    let fixture = FiveNodes::with_clocks([2, 4, 1, 0, 3]);
    fixture.inject_fault(&[0, 1, 2], Fault::LateAnswer(Duration::from_millis(400)));
    fixture.inject_fault(&[3, 4], Fault::LateAnswer(Duration::from_millis(500)));
    expect_grant(&fixture.quorum(), &lease("k")).await;
    tokio::time::sleep(LATE_DELAY).await;
    assert_eq!(fixture.nodes_holding("k").await, [0, 1, 2, 3, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_renewal_waits_for_the_deciding_vote() {
    let fixture = FiveNodes::new();
    let (quorum, lease) = (fixture.quorum(), lease("k"));
    expect_grant(&quorum, &lease).await;
    fixture.nodes[0].inner().forget_all();
    fixture.inject_fault(&[3, 4], Fault::LateAnswer(Duration::from_millis(400)));
    assert!(matches!(quorum.renew(&lease).await, Ok(Renewed::Renewed { .. })));
}
