//! The checks of the self-test. Each has its own key, so they run concurrently.

use std::time::Duration;

use futures_util::future::join_all;

use super::probe::{CheckError, KeyProbe, ProbeLease};
use crate::lease::{Released, Renewed};
use crate::rt::future::BoxFuture;

pub(super) type CheckFn = for<'a> fn(&'a KeyProbe<'a>) -> BoxFuture<'a, Result<(), CheckError>>;

pub(super) const ALL_CHECKS: [(&str, &str, CheckFn); 6] = [
    ("exclusion", "a held key cannot be acquired", |probe| Box::pin(check_exclusion(probe))),
    ("race", "a race has one winner", |probe| Box::pin(check_race_has_one_winner(probe))),
    ("ownership", "a wrong owner can neither renew nor release", |probe| {
        Box::pin(check_wrong_owner_is_rejected(probe))
    }),
    ("renewal", "a renewal extends the lease", |probe| Box::pin(check_renewal_extends_lease(probe))),
    ("expiry", "an abandoned lease expires, and not early", |probe| {
        Box::pin(check_abandoned_lease_expires(probe))
    }),
    ("tokens", "fencing tokens increase", |probe| Box::pin(check_tokens_increase(probe))),
];

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long an expired lease may still block its key.
const MAX_EXPIRY_DELAY: Duration = Duration::from_secs(2);

/// Yields the round numbers of a repeated check; repetition exposes intermittent faults. There are at most `max`
/// rounds. A slow server gets fewer, but at least two, to keep the test short.
fn time_limited_rounds(probe: &KeyProbe<'_>, max: usize) -> impl Iterator<Item = usize> {
    let deadline = probe.now() + probe.short_ttl;
    (0..max).take_while(move |&round| round < 2 || probe.now() < deadline)
}

async fn check_exclusion(probe: &KeyProbe<'_>) -> Result<(), CheckError> {
    for round in time_limited_rounds(probe, 10) {
        let held = acquire_free_key(probe, round % 2, probe.long_ttl).await?;
        expect_other_locker_is_rejected(probe, &held, "a second connection acquired a held key").await?;
        expect_release_succeeds(probe, &held).await?;
    }
    Ok(())
}

async fn check_race_has_one_winner(probe: &KeyProbe<'_>) -> Result<(), CheckError> {
    let mut result = Err(CheckError::Inconclusive);
    for _ in time_limited_rounds(probe, 10) {
        let responses =
            join_all([0, 1, 0, 1].map(|locker_index| probe.try_acquire(locker_index, probe.long_ttl))).await;
        let winners: Vec<ProbeLease> =
            responses.into_iter().filter_map(Result::transpose).collect::<Result<_, _>>()?;
        match &winners[..] {
            [] if probe.race_may_have_no_winner() => {}
            [] => return Err(CheckError::violation("no contender acquired a free key")),
            [winner] => {
                expect_release_succeeds(probe, winner).await?;
                result = Ok(());
            }
            [first, ..] => {
                let reason = format!("{} contenders acquired the same key", winners.len());
                return Err(violation_unless_expired(probe, first, &reason));
            }
        }
    }
    result
}

async fn check_wrong_owner_is_rejected(probe: &KeyProbe<'_>) -> Result<(), CheckError> {
    let held = acquire_free_key(probe, 0, probe.long_ttl).await?;
    let stranger = probe.new_lease_request(1, probe.long_ttl);
    if probe.renew(1, &stranger).await? != Renewed::Lost {
        return Err(CheckError::violation("the store confirmed a renewal by a wrong owner"));
    }
    if probe.release(1, &stranger).await? != Released::NotHeld {
        return Err(CheckError::violation("the store confirmed a release by a wrong owner"));
    }
    expect_other_locker_is_rejected(probe, &held, "the key was free after a wrong owner tried to release it")
        .await?;
    expect_release_succeeds(probe, &held).await
}

async fn check_renewal_extends_lease(probe: &KeyProbe<'_>) -> Result<(), CheckError> {
    let mut held = acquire_free_key(probe, 0, probe.short_ttl).await?;
    for _ in 0..3 {
        // Besides testing exclusion, this shows the record to the other connection. On a store without a clock, a
        // contender measures the lease's age from when it first sees the record.
        expect_other_locker_is_rejected(probe, &held, "a second connection acquired a key between renewals")
            .await?;
        probe.sleep_until(held.received + probe.short_ttl / 5).await;
        let sent = probe.now();
        if probe.renew(0, &held.lease).await? == Renewed::Lost {
            return Err(violation_unless_expired(probe, &held, "the owner could not renew its lease"));
        }
        held.sent = sent;
        held.received = probe.now();
    }
    expect_expiry_on_time(probe, &held, "renewed").await
}

async fn check_abandoned_lease_expires(probe: &KeyProbe<'_>) -> Result<(), CheckError> {
    let held = acquire_free_key(probe, 0, probe.short_ttl).await?;
    expect_expiry_on_time(probe, &held, "granted").await
}

async fn check_tokens_increase(probe: &KeyProbe<'_>) -> Result<(), CheckError> {
    let mut last = acquire_free_key(probe, 1, probe.long_ttl).await?;
    for round in time_limited_rounds(probe, 40) {
        expect_release_succeeds(probe, &last).await?;
        let next = acquire_free_key(probe, round % 2, probe.long_ttl).await?;
        expect_larger_token(&last, &next)?;
        last = next;
    }
    Ok(())
}

async fn acquire_free_key(
    probe: &KeyProbe<'_>,
    locker_index: usize,
    ttl: Duration,
) -> Result<ProbeLease, CheckError> {
    match probe.try_acquire(locker_index, ttl).await? {
        Some(grant) => Ok(grant),
        // In a quorum, a slow node may still hold the key for an earlier attempt, so a rejection is no proof of a
        // fault.
        None if probe.race_may_have_no_winner() => Err(CheckError::Inconclusive),
        None => Err(CheckError::violation("a new or released key could not be acquired")),
    }
}

async fn expect_release_succeeds(probe: &KeyProbe<'_>, held: &ProbeLease) -> Result<(), CheckError> {
    match probe.release(held.locker_index, &held.lease).await? {
        Released::Released | Released::AlreadyReleased => Ok(()),
        Released::NotHeld => {
            Err(violation_unless_expired(probe, held, "the owner could not release its lease"))
        }
    }
}

async fn expect_other_locker_is_rejected(
    probe: &KeyProbe<'_>,
    held: &ProbeLease,
    violation: &str,
) -> Result<(), CheckError> {
    match probe.try_acquire(1 - held.locker_index, probe.long_ttl).await? {
        Some(_) => Err(violation_unless_expired(probe, held, violation)),
        None => Ok(()),
    }
}

/// Checks that `held` expires neither early nor late, by polling from the other connection until that one acquires the
/// key. `event` is "granted" or "renewed", for the message.
async fn expect_expiry_on_time(
    probe: &KeyProbe<'_>,
    held: &ProbeLease,
    event: &str,
) -> Result<(), CheckError> {
    let ttl = held.lease.ttl;
    let mut first_seen = None;
    let mut last_rejected = held.received;

    let successor = loop {
        let sent = probe.now();
        if let Some(successor) = probe.try_acquire(1 - held.locker_index, probe.long_ttl).await? {
            break successor;
        }

        last_rejected = sent;
        let age = sent.since(*first_seen.get_or_insert(probe.now()));
        if age > ttl + MAX_EXPIRY_DELAY {
            return Err(CheckError::violation(format!(
                "a lease of {ttl:?} was still held {age:.1?} after it was {event}"
            )));
        }

        probe.sleep_until(sent + POLL_INTERVAL).await;
    };

    if cannot_have_expired(probe, held) {
        let age = successor.received.since(held.sent);
        return Err(CheckError::violation(format!(
            "a lease of {ttl:?} was taken over {age:.1?} after it was {event}"
        )));
    }
    expect_larger_token(held, &successor)?;

    // The check passes only if an attempt was rejected in the last third of the TTL. Otherwise the lease may have
    // expired early without being noticed.
    if last_rejected.since(held.received) < ttl * 2 / 3 { Err(CheckError::Inconclusive) } else { Ok(()) }
}

fn expect_larger_token(before: &ProbeLease, after: &ProbeLease) -> Result<(), CheckError> {
    if after.token > before.token {
        return Ok(());
    }
    Err(CheckError::violation(format!("token {} followed token {}", after.token, before.token)))
}

/// Whether the lease cannot have expired yet, allowing for the drift and rounding that `Store` permits.
fn cannot_have_expired(probe: &KeyProbe<'_>, held: &ProbeLease) -> bool {
    probe.now().since(held.sent) + Duration::from_millis(12) < held.lease.ttl * 99 / 100
}

fn violation_unless_expired(probe: &KeyProbe<'_>, held: &ProbeLease, violation: &str) -> CheckError {
    if cannot_have_expired(probe, held) { CheckError::violation(violation) } else { CheckError::Inconclusive }
}
