//! The checks of the self-test. Each has its own key, so they run concurrently.

use std::time::Duration;

use super::probe::{Grant, Probe, Stop, join_all};
use crate::lease::{Released, Renewed};
use crate::rt::future::Boxed;

pub(super) type Run = for<'a> fn(&'a Probe<'a>) -> Boxed<'a, Result<(), Stop>>;

pub(super) const ALL: [(&str, &str, Run); 6] = [
    ("exclusion", "a held key cannot be acquired", |probe| Box::pin(exclusion(probe))),
    ("race", "a race has one winner", |probe| Box::pin(race(probe))),
    ("ownership", "a wrong owner can neither renew nor release", |probe| Box::pin(ownership(probe))),
    ("renewal", "a renewal extends the lease", |probe| Box::pin(renewal(probe))),
    ("expiry", "an abandoned lease expires, and not early", |probe| Box::pin(expiry(probe))),
    ("tokens", "fencing tokens increase", |probe| Box::pin(tokens(probe))),
];

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long an expired lease may still block its key.
const EXPIRY_SLACK: Duration = Duration::from_secs(2);

/// Repetitions expose intermittent faults. A distant server gets fewer, to keep the test short.
fn rounds(probe: &Probe<'_>, max: usize) -> impl Iterator<Item = usize> {
    let deadline = probe.now() + probe.short_ttl;
    (0..max).take_while(move |&round| round < 2 || probe.now() < deadline)
}

async fn exclusion(probe: &Probe<'_>) -> Result<(), Stop> {
    for round in rounds(probe, 10) {
        let held = acquire_free(probe, round % 2, probe.long_ttl).await?;
        expect_refusal(probe, &held, "a second connection acquired a held key").await?;
        release(probe, &held).await?;
    }
    Ok(())
}

async fn race(probe: &Probe<'_>) -> Result<(), Stop> {
    let mut result = Err(Stop::Inconclusive);
    for _ in rounds(probe, 10) {
        let responses = join_all([0, 1, 0, 1].map(|side| probe.try_acquire(side, probe.long_ttl))).await;
        let winners: Vec<Grant> =
            responses.into_iter().filter_map(Result::transpose).collect::<Result<_, _>>()?;
        match &winners[..] {
            [] if probe.allows_ties() => {}
            [] => return Err(Stop::violation("no contender acquired a free key")),
            [winner] => {
                release(probe, winner).await?;
                result = Ok(());
            }
            [first, ..] => {
                let reason = format!("{} contenders acquired the same key", winners.len());
                return Err(unless_expired(probe, first, &reason));
            }
        }
    }
    result
}

async fn ownership(probe: &Probe<'_>) -> Result<(), Stop> {
    let held = acquire_free(probe, 0, probe.long_ttl).await?;
    let stranger = probe.lease(1, probe.long_ttl);
    if probe.renew(1, &stranger).await? != Renewed::Lost {
        return Err(Stop::violation("the store confirmed a renewal by a wrong owner"));
    }
    if probe.release(1, &stranger).await? != Released::NotHeld {
        return Err(Stop::violation("the store confirmed a release by a wrong owner"));
    }
    expect_refusal(probe, &held, "the key was free after a wrong owner tried to release it").await?;
    release(probe, &held).await
}

async fn renewal(probe: &Probe<'_>) -> Result<(), Stop> {
    let mut held = acquire_free(probe, 0, probe.short_ttl).await?;
    for _ in 0..3 {
        // On a store without a clock, the rival measures the lease from when it first sees the record.
        expect_refusal(probe, &held, "a second connection acquired a key between renewals").await?;
        probe.sleep_until(held.received + probe.short_ttl / 5).await;
        let sent = probe.now();
        if probe.renew(0, &held.lease).await? == Renewed::Lost {
            return Err(unless_expired(probe, &held, "the owner could not renew its lease"));
        }
        (held.sent, held.received) = (sent, probe.now());
    }
    expect_expiry(probe, &held, "renewed").await
}

async fn expiry(probe: &Probe<'_>) -> Result<(), Stop> {
    let held = acquire_free(probe, 0, probe.short_ttl).await?;
    expect_expiry(probe, &held, "granted").await
}

async fn tokens(probe: &Probe<'_>) -> Result<(), Stop> {
    let mut last = acquire_free(probe, 1, probe.long_ttl).await?;
    for round in rounds(probe, 40) {
        release(probe, &last).await?;
        let next = acquire_free(probe, round % 2, probe.long_ttl).await?;
        expect_larger_token(&last, &next)?;
        last = next;
    }
    Ok(())
}

async fn acquire_free(probe: &Probe<'_>, side: usize, ttl: Duration) -> Result<Grant, Stop> {
    match probe.try_acquire(side, ttl).await? {
        Some(grant) => Ok(grant),
        // A slow node of a quorum may still count an earlier attempt.
        None if probe.allows_ties() => Err(Stop::Inconclusive),
        None => Err(Stop::violation("a new or released key could not be acquired")),
    }
}

async fn release(probe: &Probe<'_>, held: &Grant) -> Result<(), Stop> {
    match probe.release(held.side, &held.lease).await? {
        Released::Released | Released::AlreadyReleased => Ok(()),
        Released::NotHeld => Err(unless_expired(probe, held, "the owner could not release its lease")),
    }
}

async fn expect_refusal(probe: &Probe<'_>, held: &Grant, otherwise: &str) -> Result<(), Stop> {
    match probe.try_acquire(1 - held.side, probe.long_ttl).await? {
        Some(_) => Err(unless_expired(probe, held, otherwise)),
        None => Ok(()),
    }
}

/// Polls from the other connection until it takes the key over.
async fn expect_expiry(probe: &Probe<'_>, held: &Grant, event: &str) -> Result<(), Stop> {
    let ttl = held.lease.ttl;
    let (mut first_seen, mut last_rejected) = (None, held.received);
    let successor = loop {
        let sent = probe.now();
        if let Some(successor) = probe.try_acquire(1 - held.side, probe.long_ttl).await? {
            break successor;
        }
        last_rejected = sent;
        let age = sent.since(*first_seen.get_or_insert(probe.now()));
        if age > ttl + EXPIRY_SLACK {
            return Err(Stop::violation(format!(
                "a lease of {ttl:?} was still held {age:.1?} after it was {event}"
            )));
        }
        probe.sleep_until(sent + POLL_INTERVAL).await;
    };
    if is_valid(probe, held) {
        let age = successor.received.since(held.sent);
        return Err(Stop::violation(format!(
            "a lease of {ttl:?} was taken over {age:.1?} after it was {event}"
        )));
    }
    expect_larger_token(held, &successor)?;
    // Only a rejection late in the lease proves that it lasted.
    if last_rejected.since(held.received) < ttl * 2 / 3 { Err(Stop::Inconclusive) } else { Ok(()) }
}

fn expect_larger_token(before: &Grant, after: &Grant) -> Result<(), Stop> {
    if after.token > before.token {
        return Ok(());
    }
    Err(Stop::violation(format!("token {} followed token {}", after.token, before.token)))
}

/// Whether the lease cannot have expired yet, allowing for the drift and rounding that `Store` permits.
fn is_valid(probe: &Probe<'_>, held: &Grant) -> bool {
    probe.now().since(held.sent) + Duration::from_millis(12) < held.lease.ttl * 99 / 100
}

fn unless_expired(probe: &Probe<'_>, held: &Grant, violation: &str) -> Stop {
    if is_valid(probe, held) { Stop::violation(violation) } else { Stop::Inconclusive }
}
