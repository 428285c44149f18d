use super::*;
use crate::{LockError, Locker};

fn refusal(result: Result<Quorum, LockError>) -> String {
    match result {
        Err(LockError::Setup { reason }) => reason,
        other => panic!("{other:?}"),
    }
}

#[test]
fn it_takes_an_odd_number_of_at_least_three() {
    for count in [0, 1, 2, 4, 6] {
        let result = Quorum::new((0..count).map(|_| MemoryStore::new()));
        assert!(refusal(result).contains(&format!("but has {count}")));
    }
    for count in [3, 5, 7] {
        assert!(Quorum::new((0..count).map(|_| MemoryStore::new())).is_ok());
    }
}

#[test]
fn a_store_that_cannot_do_its_part_is_refused() {
    for (feature, word) in [(Feature::TokenFloor, "floor"), (Feature::OneStep, "one step")] {
        let stores: [Stand; 3] = std::array::from_fn(|_| FaultStore::new(MemoryStore::new()));
        stores[1].faults().hide(feature);
        let why = refusal(Quorum::new(stores));
        assert!(why.contains("store 2 of the quorum (memory)") && why.contains(word), "{why}");
    }
    let three = || Quorum::new([(); 3].map(|()| MemoryStore::new())).unwrap();
    assert!(refusal(Quorum::new([three(), three(), three()])).contains("one step"));
}

#[test]
fn what_it_can_do_depends_on_all() {
    let stores: [Stand; 3] = std::array::from_fn(|_| FaultStore::new(MemoryStore::new()));
    let quorum = Quorum::new(stores.clone()).unwrap();
    assert!(quorum.supports(Feature::Keep) && quorum.supports(Feature::TokenBlocks));
    assert!(!quorum.supports(Feature::OncePer) && !quorum.supports(Feature::OneStep));
    stores[2].faults().hide(Feature::Keep);
    assert!(!quorum.supports(Feature::Keep));
}

#[tokio::test]
async fn it_is_made_of_a_list_of_urls() {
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
    take(&quorum, &lease("k")).await;
    let audit = quorum.audit().await.unwrap();
    let texts = format!("{:?}", audit.findings);
    assert!(texts.contains("store 2 of the quorum (redis) could not be audited"), "{texts}");
    assert!(!texts.contains("hunter2"), "{texts}");

    let twice = ["memory:", "redis://:hunter2@127.0.0.1:1", "redis://:hunter2@127.0.0.1:1"];
    let why = refusal(Quorum::connect(twice).await);
    assert!(why.contains("number 3") && why.contains("twice") && !why.contains("hunter2"), "{why}");
    let wrong = Quorum::connect(["memory:", "redis://:hunter2@host:port", "memory:"]).await;
    assert!(!refusal(wrong).contains("hunter2"));
}

#[tokio::test]
async fn an_audit_promises_no_more_than_a_majority_can_and_than_its_weakest() {
    let quorum = Quorum::new([(); 3].map(|()| MemoryStore::new())).unwrap();
    assert_eq!(quorum.audit().await.unwrap().level, Level::P1);
}
