//! Denies each permission that a store's page lists, before connecting and while locks are held.
//!
//! There must be no second holder, no key may outlast its lease once the permission has returned, and no job's recorded
//! outcome may be false. A call that fails for good must name what is missing.

mod ledger;
mod redis;
mod workload;

mod release_check {
    use super::{Effect, Logins, check};

    mod dynamodb;
    mod etcd;
    mod kubernetes;
    mod mongodb;
    mod nats;
    mod s3;
    mod sql;
    mod zookeeper;
}

/// A user with the documented permissions, and an administrator of the same locks.
struct Logins {
    user: String,
    admin: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum When {
    BeforeConnecting,
    WhileHeld,
}

/// What a process notices if it starts without a permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// No request fails.
    None,
    /// Some request fails, and each permanent error contains this text.
    Names(&'static str),
}

/// Plays the denial of one permission at both times. `deny` removes the permission, or restores it.
async fn check(logins: &Logins, permission: &str, effect: Effect, deny: impl AsyncFn(bool)) {
    for when in [When::BeforeConnecting, When::WhileHeld] {
        let faults = workload::play(logins, when, effect, &deny).await;
        assert!(faults.is_empty(), "without {permission}, {when:?}:\n{}", faults.join("\n"));
    }
}
