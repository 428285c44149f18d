//! Checks a run, using only its histories.

pub(crate) mod cases;
mod grants;
mod jobs;
mod orphans;
mod takeover;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use crate::Failure;
use crate::history::Outcome;
use crate::mode::LockMode;
use crate::nemesis::Nemesis;
use crate::register::WriteStats;
use crate::rows::{Row, Rule};
use grants::Timeline;

/// How many findings of one rule are shown at most.
const MAX_EXAMPLES: usize = 5;
/// Fewer grants than this prove nothing.
const MIN_GRANTS: usize = 20;

/// The results of a run.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) row: Row,
    pub(crate) grants: usize,
    /// How many grants shared their key with others at the time.
    pub(crate) shared_grants: usize,
    /// How many grants were written together with an earlier one.
    pub(crate) combined_grants: usize,
    pub(crate) write_stats: WriteStats,
    /// Calls that ended as lost.
    pub(crate) losses: usize,
    /// The longest time that a lease had no holder, except after a crash.
    pub(crate) longest_orphan: Duration,
    pub(crate) takeovers: Vec<Duration>,
    /// The times from SIGCONT until a body that had lost its lock was dropped.
    pub(crate) abort_delays: Vec<Duration>,
    /// How many successes could only be recorded after their lease had expired.
    pub(crate) late_successes: usize,
    /// How often each rule was violated, with the first few examples.
    pub(crate) violations: BTreeMap<Rule, (usize, Vec<String>)>,
    /// Why the run could not be completed, such as a server that did not start.
    pub(crate) error: Option<String>,
    /// The longest stall of the machine during the last seed, which is the one that failed if any did.
    pub(crate) stall: Duration,
    /// Whether the run failed during a stall, so that the next report is its rerun.
    pub(crate) was_rerun: bool,
}

impl Report {
    pub(crate) fn new(row: Row) -> Self {
        Self {
            row,
            grants: 0,
            shared_grants: 0,
            combined_grants: 0,
            write_stats: WriteStats::default(),
            losses: 0,
            longest_orphan: Duration::ZERO,
            takeovers: Vec::new(),
            abort_delays: Vec::new(),
            late_successes: 0,
            violations: BTreeMap::new(),
            error: None,
            stall: Duration::ZERO,
            was_rerun: false,
        }
    }

    fn add_violation(&mut self, rule: Rule, text: impl FnOnce() -> String) {
        let (count, examples) = self.violations.entry(rule).or_default();
        *count += 1;
        if examples.len() < MAX_EXAMPLES {
            examples.push(text());
        }
    }

    pub(crate) fn count(&self, rule: Rule) -> usize {
        self.violations.get(&rule).map_or(0, |(count, _)| *count)
    }

    /// Adds the results of another run of the same row.
    pub(crate) fn merge(&mut self, other: Self) {
        (self.error, self.stall) = (other.error, other.stall);
        self.grants += other.grants;
        self.shared_grants += other.shared_grants;
        self.combined_grants += other.combined_grants;
        self.write_stats.add(other.write_stats);
        self.losses += other.losses;
        self.longest_orphan = self.longest_orphan.max(other.longest_orphan);
        self.takeovers.extend(other.takeovers);
        self.abort_delays.extend(other.abort_delays);
        self.late_successes += other.late_successes;
        for (rule, (count, texts)) in other.violations {
            let (all, examples) = self.violations.entry(rule).or_default();
            *all += count;
            examples.extend(texts);
        }
    }

    /// What the run had to show, but did not: the required violations, a takeover after a kill, a success during an
    /// outage, a lost lock, shared and combined grants, and enough grants. A store that is down most of the time needs
    /// longer for them.
    pub(crate) fn missing_evidence(&self) -> Vec<String> {
        let rules = self
            .row
            .required_violations()
            .iter()
            .filter(|rule| self.count(**rule) == 0)
            .map(|rule| format!("{rule:?}"));
        let lacks_takeover = self.row.nemesis == Nemesis::Kill
            && !self.row.is_broken()
            && !self.row.runs_jobs
            && self.takeovers.is_empty();
        let lacks_prompt_takeover = self.row.nemesis == Nemesis::KillTakeover
            && self.takeovers.iter().all(|time| *time > takeover::MAX_RECOVERY_TIME);
        let lacks_late_success = self.row.nemesis == Nemesis::Outage && self.late_successes == 0;
        let lacks_loss = self.row.nemesis == Nemesis::DataLoss && self.losses == 0;
        let lacks_sharing = self.row.is_shared && self.shared_grants == 0;
        let combines_joins = self.row.is_shared && self.row.is_batched && !self.row.has_tenants;
        let lacks_combining = combines_joins && self.combined_grants == 0;

        rules
            .chain(lacks_takeover.then(|| "a takeover".to_owned()))
            .chain(lacks_prompt_takeover.then(|| "a takeover before the expiry".to_owned()))
            .chain(lacks_late_success.then(|| "a success during an outage".to_owned()))
            .chain(lacks_loss.then(|| "a lost lock".to_owned()))
            .chain(lacks_sharing.then(|| "a shared key".to_owned()))
            .chain(lacks_combining.then(|| "two joins in one write".to_owned()))
            .chain((self.grants < MIN_GRANTS).then(|| format!("{MIN_GRANTS} grants")))
            .collect()
    }

    /// Whether a stall of the whole machine could explain all of the run's unexpected violations.
    pub(crate) fn may_be_caused_by_stall(&self) -> bool {
        let allowed = |rule: &Rule| {
            self.row.allowed_violations().contains(rule) || self.row.required_violations().contains(rule)
        };
        self.violations.keys().all(|rule| allowed(rule) || rule.is_timing_sensitive())
    }

    /// Why the run failed: unexpected violations, and signs that it tested too little.
    pub(crate) fn failures(&self) -> Vec<String> {
        let allowed = |rule: &Rule| {
            self.row.allowed_violations().contains(rule) || self.row.required_violations().contains(rule)
        };
        let mut failed = Vec::from_iter(self.error.clone());
        for (rule, (count, examples)) in self.violations.iter().filter(|(rule, _)| !allowed(rule)) {
            failed.push(format!("{rule:?}, {count} times:\n    {}", examples.join("\n    ")));
        }
        if self.grants < MIN_GRANTS && !self.row.allowed_violations().contains(&Rule::Failure) {
            failed.push(format!("only {} grants", self.grants));
        }
        failed
    }
}

pub(crate) fn check_run(
    row: Row,
    directory: &Path,
    effects: WriteStats,
    ttl: Duration,
) -> Result<Report, Failure> {
    let timeline = Timeline::read(directory)?;
    let mut report = Report { grants: timeline.grants.len(), write_stats: effects, ..Report::new(row) };
    check_registers(&mut report);
    timeline.check_overlaps(&mut report);
    timeline.check_tokens(&mut report);
    report.combined_grants = timeline.count_combined_grants();
    timeline.check_outcomes(&mut report, ttl);
    if row.runs_jobs {
        jobs::check(&timeline, &mut report, ttl);
    } else {
        takeover::check(&timeline, &mut report, ttl);
        orphans::check(&timeline, &mut report, ttl);
    }
    for key in &timeline.forgotten {
        report.add_violation(Rule::ForgottenLease, || format!("{key} was granted again after a crash"));
    }
    for text in &timeline.violations {
        report.add_violation(Rule::Undeclared, || text.clone());
    }
    Ok(report)
}

/// The keys that the clients of a run have called.
pub(crate) fn called_keys(directory: &Path) -> Result<Vec<String>, Failure> {
    let calls = Timeline::read(directory)?.calls;
    let keys: BTreeSet<String> = calls.into_values().flat_map(|call| call.keys).collect();
    Ok(keys.into_iter().collect())
}

fn check_registers(report: &mut Report) {
    let effects = report.write_stats.clone();
    for (rule, count) in
        [(Rule::StaleApplied, effects.stale_applied), (Rule::LostUpdate, effects.lost_updates)]
    {
        if count > 0 {
            let count = usize::try_from(count).unwrap_or(usize::MAX);
            report.violations.insert(rule, (count, effects.examples.clone()));
        }
    }
}

impl Timeline {
    /// No two clients may consider a key theirs at the same time, unless their modes are compatible.
    fn check_overlaps(&self, report: &mut Report) {
        for (grant, others, is_compatible) in self.overlapping_grants(|grant| self.hold_end(grant)) {
            let Some(longest) = others.last().filter(|_| !is_compatible) else {
                report.shared_grants += 1;
                continue;
            };
            report.add_violation(Rule::Overlap, || {
                let end = self.hold_end(longest);
                format!(
                    "{} µs: {} and {}",
                    (end - grant.checked_to) / 1000,
                    longest.describe(),
                    grant.describe()
                )
            });
        }
    }

    /// A token is the store's time in microseconds, so a process's shared grants have consecutive ones only within a write.
    fn count_combined_grants(&self) -> usize {
        let shared = self.grants.iter().filter(|grant| self.mode_of(grant) != LockMode::Alone);
        let tokens: BTreeSet<_> = shared.map(|grant| (grant.pid, &grant.key, grant.token)).collect();
        tokens.iter().filter(|(pid, key, token)| tokens.contains(&(*pid, *key, token + 1))).count()
    }

    /// Of two grants of a key the later one has the larger token.
    fn check_tokens(&self, report: &mut Report) {
        // If holds cannot overlap, the body that starts later has the later grant. If they can, or if the key is
        // shared, only a later request proves a later grant.
        let may_overlap = report.row.allowed_violations().contains(&Rule::Overlap);

        let mut seen = BTreeMap::new();
        for grant in &self.grants {
            if let Some(other) = seen.insert((&grant.key, grant.token), grant) {
                report.add_violation(Rule::TokenOrder, || {
                    format!("the same for {} and {}", other.describe(), grant.describe())
                });
            }
        }

        let starts = |grant: &grants::Grant| {
            if may_overlap || self.mode_of(grant) != LockMode::Alone {
                self.calls[&grant.call].requested_at
            } else {
                grant.checked_from
            }
        };
        for grants in self.grants_by_key().values() {
            // A client that finds its lease expired when it resumes may have missed any number of other grants.
            let grants: Vec<_> = grants.iter().copied().filter(|grant| grant.held).collect();
            let mut by_start = grants.clone();
            by_start.sort_by_key(|grant| starts(grant));
            let mut by_end = grants;
            by_end.sort_by_key(|grant| grant.checked_to);

            let (mut earlier, mut largest) = (by_end.iter().peekable(), None::<&grants::Grant>);
            for grant in by_start {
                while let Some(before) = earlier.next_if(|before| before.checked_to < starts(grant)) {
                    if largest.is_none_or(|largest| before.token > largest.token) {
                        largest = Some(before);
                    }
                }
                if let Some(largest) = largest.filter(|largest| largest.token > grant.token) {
                    report.add_violation(Rule::TokenOrder, || {
                        format!("{} before {}", largest.describe(), grant.describe())
                    });
                }
            }
        }
    }

    fn check_outcomes(&self, report: &mut Report, ttl: Duration) {
        for call in self.calls.values() {
            match &call.outcome {
                None if !self.killed.contains_key(&call.pid) => {
                    report.add_violation(Rule::Undeclared, || format!("no end: {}", call.describe()));
                }
                Some(Outcome::Undeclared { text }) => {
                    report.add_violation(Rule::Undeclared, || format!("{text}: {}", call.describe()));
                }
                Some(Outcome::Store { text }) => {
                    report.add_violation(Rule::Failure, || format!("{text}: {}", call.describe()));
                }
                Some(Outcome::Lost { cause }) => {
                    report.losses += 1;
                    let idle = cause == "Expired" && self.stalled_during(call, ttl / 4);
                    if !idle && !self.paused_during(call) {
                        report.add_violation(Rule::FalseLoss, || format!("{cause}: {}", call.describe()));
                    }
                }
                _ => {}
            }
        }

        for (pid, stops) in &self.pauses {
            for (from, continued) in stops {
                let held = self.grants.iter().filter(|grant| grant.pid == *pid && !grant.blocking);
                for grant in held.filter(|grant| grant.checked_from < *from && !grant.finished) {
                    let lost = matches!(self.calls[&grant.call].outcome, Some(Outcome::Lost { .. }));
                    if let Some(left) = grant.left_at.filter(|left| lost && left > continued) {
                        report.abort_delays.push(Duration::from_nanos(left - continued));
                    }
                }
            }
        }
    }
}
