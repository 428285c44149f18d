//! A request for each path through the scripts that writes, and the states in which it may leave its keys.

use std::num::NonZeroU32;
use std::time::Duration;

use lockattr::lease::Mode;
use lockattr::store::custom::Lease;

use crate::stores::common::owner_with_version;
use crate::stores::redis::server::lease;

pub(super) const HOUR: Duration = Duration::from_secs(3600);
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
/// The UUID versions of the owners that record a job's outcome.
const PROVISIONAL: u8 = 8;
const REPORTING: u8 = 9;

#[derive(Clone, Debug)]
pub(super) enum Request {
    Acquire(Vec<Lease>),
    /// A request for several keys that is rejected, so that it frees those that its owner holds.
    Rejected(Vec<Lease>),
    /// Concurrent requests, which share a batch.
    AcquireEach(Vec<Lease>),
    /// Joins the queue of a held key, as a process that listens or one that has gone.
    Wait {
        lease: Lease,
        listens: bool,
    },
    /// Leaves the queue with a last attempt.
    GiveUp(Lease),
    Renew(Lease),
    Release(Vec<Lease>, Option<Duration>),
    ReleaseEach(Vec<Lease>, Option<Duration>),
    Break,
    Pause(Duration),
    Reopen,
    /// Removes the records of all free keys.
    Collect,
    /// Lets the key's lease expire.
    Expire,
    /// Leaves the record of a free key with a few seconds of its retention.
    Age,
}

pub(super) struct Case {
    pub(super) name: &'static str,
    pub(super) before: Vec<Request>,
    pub(super) request: Request,
    /// The state of each key once the request has succeeded. Where there are several, the first is the usual one.
    pub(super) ends: &'static [&'static str],
}

fn case(name: &'static str, before: &[Request], request: Request, ends: &'static [&'static str]) -> Case {
    Case { name, before: before.to_vec(), request, ends }
}

fn acquire(lease: &Lease) -> Request {
    Request::Acquire(vec![lease.clone()])
}

fn release(lease: &Lease, min_hold: Option<Duration>) -> Request {
    Request::Release(vec![lease.clone()], min_hold)
}

/// The requests that leave a free key whose record is about to expire.
fn used() -> [Request; 3] {
    let earlier = lease("a");
    [acquire(&earlier), release(&earlier, None), Request::Age]
}

pub(super) fn locks() -> Vec<Case> {
    let holder = lease("a");
    let held = [acquire(&holder)];
    let pair = vec![lease("a"), lease("b")];
    let both_held = [Request::Acquire(pair.clone())];
    let second_spent = [Request::Acquire(pair.clone()), release(&pair[1], None)];
    let many = ["a", "b", "c", "d"].map(lease).to_vec();
    let all_held = [Request::AcquireEach(many.clone())];
    let wait = |listens| Request::Wait { lease: lease("a"), listens };
    let waiter = lease("a");
    let queued = [acquire(&holder), Request::Wait { lease: waiter.clone(), listens: true }];
    let mut reader = lease("a");
    reader.mode = Mode::Shared;

    vec![
        case("grant of a new key", &[], acquire(&holder), &["held"]),
        case("grant of a used key", &used(), acquire(&holder), &["held"]),
        case(
            "grant of an expired key",
            &[acquire(&lease("a")), Request::Expire],
            acquire(&holder),
            &["held"],
        ),
        case("grant of two keys", &used(), Request::Acquire(pair.clone()), &["held"]),
        case("rejection of two keys", &second_spent, Request::Rejected(pair.clone()), &["free"]),
        case("batch of grants", &used(), Request::AcquireEach(many.clone()), &["held"]),
        case("renewal", &held, Request::Renew(holder.clone()), &["held"]),
        case("waiting", &held, wait(true), &["held"]),
        case("waiting outside the queue", &held, Request::Wait { lease: reader, listens: true }, &["held"]),
        case("last attempt of a waiter", &queued, Request::GiveUp(waiter.clone()), &["held"]),
        case("release of a waiter", &queued, release(&waiter, None), &["held"]),
        case("release", &held, release(&holder, None), &["free"]),
        case("minimum hold", &held, release(&holder, Some(HOUR)), &["kept"]),
        case("release of two keys", &both_held, Request::Release(pair.clone(), None), &["free"]),
        case("minimum hold of two keys", &both_held, Request::Release(pair, Some(HOUR)), &["kept"]),
        case("batch of releases", &all_held, Request::ReleaseEach(many.clone(), None), &["free"]),
        case("batch of minimum holds", &all_held, Request::ReleaseEach(many, Some(HOUR)), &["kept"]),
        case("queue grant", &[acquire(&holder), wait(true)], release(&holder, None), &["held", "free"]),
        case("waiter that has gone", &[acquire(&holder), wait(false)], release(&holder, None), &["free"]),
        case("forced release", &held, Request::Break, &["free"]),
        // A record that it cannot read stays.
        case("collection", &second_spent, Request::Collect, &["held", "absent", "free"]),
    ]
}

pub(super) fn shared_keys() -> Vec<Case> {
    let mut cases = Vec::new();
    for mode in [Mode::Shared, Mode::Permits(NonZeroU32::new(2).unwrap())] {
        let [first, second] = [(); 2].map(|()| {
            let mut member = lease("a");
            member.mode = mode;
            member
        });
        let one = [acquire(&first)];
        let two = [acquire(&first), acquire(&second)];

        cases.extend([
            case("first member", &used(), acquire(&first), &["shared by 1"]),
            case("second member", &one, acquire(&second), &["shared by 2"]),
            case("renewal of a member", &two, Request::Renew(first.clone()), &["shared by 2"]),
            case("leave of one member", &two, release(&first, None), &["shared by 1"]),
            case("leave of the last member", &one, release(&first, None), &["free"]),
            case("minimum hold of the last member", &one, release(&first, Some(HOUR)), &["kept"]),
        ]);
    }
    cases
}

/// A job's lease, and the same for the release of its success and of its failure.
fn job(version: u8) -> [Lease; 3] {
    let mut run = lease("a");
    run.owner = owner_with_version(version);
    run.once_per = Some(YEAR);

    let mut success = run.clone();
    success.is_success = true;
    let mut failure = run.clone();
    failure.is_unused = version == PROVISIONAL;
    [run, success, failure]
}

pub(super) fn jobs() -> Vec<Case> {
    let mut cases = Vec::new();
    for version in [PROVISIONAL, REPORTING] {
        let [run, success, failure] = job(version);
        let running = [acquire(&run)];
        let succeeded = [acquire(&run), release(&success, None)];
        let crashed = [acquire(&run), Request::Expire];
        let paused = [acquire(&run), release(&success, None), Request::Pause(YEAR)];
        let paused_crash: &[&str] =
            if version == PROVISIONAL { &["paused, Failed"] } else { &["paused, ForceReleased"] };

        cases.extend([
            case("start of a job", &[], acquire(&run), &["held, Running"]),
            case("success", &running, release(&success, None), &["free, Succeeded"]),
            case("failure", &running, release(&failure, None), &["free, Failed"]),
            case("success with a hold", &running, release(&success, Some(HOUR)), &["kept, Succeeded"]),
            case("failure with a hold", &running, release(&failure, Some(HOUR)), &["kept, Failed"]),
            case("late success", &crashed, release(&success, None), &["free, Succeeded"]),
            case("forced release of a job", &running, Request::Break, &["free, ForceReleased"]),
            case("pause after a success", &succeeded, Request::Pause(HOUR), &["paused, Succeeded"]),
            case("pause after a crash", &crashed, Request::Pause(HOUR), paused_crash),
            case("shorter pause", &paused, Request::Pause(HOUR), &["paused, Succeeded"]),
            case("resume", &paused, Request::Pause(Duration::ZERO), &["free, Succeeded"]),
            case("reopening", &succeeded, Request::Reopen, &["free, Unknown"]),
        ]);
    }
    cases
}
