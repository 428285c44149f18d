use super::*;
use crate::{LockError, Locker};

fn setup_error(result: Result<Quorum, LockError>) -> String {
    match result {
        Err(LockError::Setup { reason }) => reason,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_quorum_needs_an_odd_number_of_at_least_three_stores() {
    for count in [0, 1, 2, 4, 6] {
        let result = Quorum::new((0..count).map(|_| MemoryStore::new()));
        assert!(setup_error(result).contains(&format!("but has {count}")));
    }
    for count in [3, 5, 7] {
        assert!(Quorum::new((0..count).map(|_| MemoryStore::new())).is_ok());
    }
}

#[test]
fn a_store_that_lacks_a_required_feature_is_rejected() {
    for (feature, word) in [(Feature::TokenFloor, "floor"), (Feature::OneStep, "one step")] {
        let stores: [FaultyNode; 3] = std::array::from_fn(|_| FaultStore::new(MemoryStore::new()));
        stores[1].faults().hide(feature);
        let why = setup_error(Quorum::new(stores));
        assert!(why.contains("store 2 of the quorum (memory)") && why.contains(word), "{why}");
    }
    let three = || Quorum::new([(); 3].map(|()| MemoryStore::new())).unwrap();
    assert!(setup_error(Quorum::new([three(), three(), three()])).contains("one step"));
}

#[test]
fn a_feature_is_supported_only_if_all_nodes_support_it() {
    let stores: [FaultyNode; 3] = std::array::from_fn(|_| FaultStore::new(MemoryStore::new()));
    let quorum = Quorum::new(stores.clone()).unwrap();
    assert!(quorum.supports(Feature::Keep) && quorum.supports(Feature::TokenBlocks));
    assert!(!quorum.supports(Feature::OncePer) && !quorum.supports(Feature::OneStep));
    stores[2].faults().hide(Feature::Keep);
    assert!(!quorum.supports(Feature::Keep));
}

#[tokio::test]
async fn a_quorum_connects_from_a_list_of_urls() {
    let locker = Locker::connect("quorum:memory: memory:\n memory:").await.unwrap();
    assert!(locker.lock("k").acquire().await.unwrap().is_held());
    assert!(Quorum::connect(["memory:"; 3]).await.is_ok());

    for (url, word) in [
        ("quorum:", "but has 0"),
        ("quorum:memory:", "but has 1"),
        ("quorum:memory: memory: quorum:memory:", "cannot be nested"),
        ("quorum:memory: memory: nothing://:hunter2@host", "unknown URL scheme `nothing:`"),
        ("quorum:memory:,memory:,memory:", "takes no path"),
    ] {
        let error = Locker::connect(url).await.expect_err(url).to_string();
        assert!(error.contains(word) && !error.contains("hunter2"), "{url}: {error}");
    }
}

#[cfg(feature = "redis")]
#[tokio::test]
async fn a_server_that_is_down_does_not_keep_the_others_from_being_used() {
    // Nothing listens on port 1.
    let quorum = Quorum::connect(["memory:", "redis://:hunter2@127.0.0.1:1", "memory:"]).await.unwrap();
    expect_grant(&quorum, &lease("k")).await;
    let audit = quorum.audit().await.unwrap();
    let texts = format!("{:?}", audit.findings);
    assert!(texts.contains("store 2 of the quorum (redis) could not be audited"), "{texts}");
    assert!(!texts.contains("hunter2"), "{texts}");

    let twice = ["memory:", "redis://:hunter2@127.0.0.1:1", "redis://:hunter2@127.0.0.1:1"];
    let why = setup_error(Quorum::connect(twice).await);
    assert!(why.contains("number 3") && why.contains("twice") && !why.contains("hunter2"), "{why}");
    let wrong = Quorum::connect(["memory:", "redis://:hunter2@host:port", "memory:"]).await;
    assert!(!setup_error(wrong).contains("hunter2"));
}

#[tokio::test]
async fn the_audit_level_is_capped_at_p1() {
    let quorum = Quorum::new([(); 3].map(|()| MemoryStore::new())).unwrap();
    assert_eq!(quorum.audit().await.unwrap().level, Level::P1);
}
