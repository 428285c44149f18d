//! Checks a run, using only its histories.

mod grants;
mod orphans;
mod takeover;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use crate::Failure;
use crate::history::Outcome;
use crate::nemesis::Nemesis;
use crate::register::Effects;
use crate::rows::{Row, Rule};
use crate::share::Share;
use grants::Story;

/// How many findings of one rule are shown at most.
const SHOWN: usize = 5;
/// Fewer grants than this prove nothing.
const MIN_GRANTS: usize = 20;

/// The results of a run.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) row: Row,
    pub(crate) grants: usize,
    /// How many grants shared their key with others at the time.
    pub(crate) together: usize,
    pub(crate) effects: Effects,
    /// Calls that ended as lost.
    pub(crate) losses: usize,
    /// The longest time that a lease had no holder, except after a crash.
    pub(crate) longest_orphan: Duration,
    pub(crate) takeovers: Vec<Duration>,
    /// The times from SIGCONT until a body that had lost its lock was dropped.
    pub(crate) stopped_after: Vec<Duration>,
    /// How often each rule was violated, with the first few examples.
    pub(crate) broken: BTreeMap<Rule, (usize, Vec<String>)>,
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
            together: 0,
            effects: Effects::default(),
            losses: 0,
            longest_orphan: Duration::ZERO,
            takeovers: Vec::new(),
            stopped_after: Vec::new(),
            broken: BTreeMap::new(),
            error: None,
            stall: Duration::ZERO,
            was_rerun: false,
        }
    }

    fn add(&mut self, rule: Rule, text: impl FnOnce() -> String) {
        let (count, examples) = self.broken.entry(rule).or_default();
        *count += 1;
        if examples.len() < SHOWN {
            examples.push(text());
        }
    }

    pub(crate) fn count(&self, rule: Rule) -> usize {
        self.broken.get(&rule).map_or(0, |(count, _)| *count)
    }

    /// Adds the results of another run of the same row.
    pub(crate) fn merge(&mut self, other: Self) {
        (self.error, self.stall) = (other.error, other.stall);
        self.grants += other.grants;
        self.together += other.together;
        self.effects.add(other.effects);
        self.losses += other.losses;
        self.longest_orphan = self.longest_orphan.max(other.longest_orphan);
        self.takeovers.extend(other.takeovers);
        self.stopped_after.extend(other.stopped_after);
        for (rule, (count, texts)) in other.broken {
            let (all, examples) = self.broken.entry(rule).or_default();
            *all += count;
            examples.extend(texts);
        }
    }

    /// What the run had to show, but did not: the required violations, a takeover after a kill, and enough grants, for
    /// which a store that is unreachable most of the time needs longer.
    pub(crate) fn missing(&self) -> Vec<String> {
        let rules =
            self.row.must().iter().filter(|rule| self.count(**rule) == 0).map(|rule| format!("{rule:?}"));
        let lacks_takeover =
            self.row.nemesis == Nemesis::Kill && !self.row.is_broken() && self.takeovers.is_empty();
        rules
            .chain(lacks_takeover.then(|| "a takeover".to_owned()))
            .chain((self.grants < MIN_GRANTS).then(|| format!("{MIN_GRANTS} grants")))
            .collect()
    }

    /// Whether a stall of the whole machine could explain all of the run's unexpected violations.
    pub(crate) fn may_be_chance(&self) -> bool {
        let allowed = |rule: &Rule| self.row.may().contains(rule) || self.row.must().contains(rule);
        self.broken.keys().all(|rule| allowed(rule) || rule.is_of_time())
    }

    /// Why the run failed: unexpected violations, and signs that it tested too little.
    pub(crate) fn failed(&self) -> Vec<String> {
        let allowed = |rule: &Rule| self.row.may().contains(rule) || self.row.must().contains(rule);
        let mut failed = Vec::from_iter(self.error.clone());
        for (rule, (count, examples)) in self.broken.iter().filter(|(rule, _)| !allowed(rule)) {
            failed.push(format!("{rule:?}, {count} times:\n    {}", examples.join("\n    ")));
        }
        if self.grants < MIN_GRANTS && !self.row.may().contains(&Rule::Failure) {
            failed.push(format!("only {} grants", self.grants));
        }
        if self.row.shares && self.together == 0 {
            failed.push("no client shared a key".to_owned());
        }
        failed
    }
}

pub(crate) fn judge(row: Row, directory: &Path, effects: Effects, ttl: Duration) -> Result<Report, Failure> {
    let timeline = Story::read(directory)?;
    let mut report = Report { grants: timeline.grants.len(), effects, ..Report::new(row) };
    registers(&mut report);
    timeline.overlaps(&mut report);
    timeline.tokens(&mut report);
    timeline.outcomes(&mut report, ttl);
    takeover::check(&timeline, &mut report, ttl);
    orphans::check(&timeline, &mut report, ttl);
    for text in &timeline.wrong {
        report.add(Rule::Undeclared, || text.clone());
    }
    Ok(report)
}

fn registers(report: &mut Report) {
    let effects = report.effects.clone();
    for (rule, count) in
        [(Rule::StaleApplied, effects.stale_applied), (Rule::LostUpdate, effects.lost_updates)]
    {
        if count > 0 {
            let count = usize::try_from(count).unwrap_or(usize::MAX);
            report.broken.insert(rule, (count, effects.examples.clone()));
        }
    }
}

impl Story {
    /// No two clients may consider a key theirs at the same time, unless their modes are compatible.
    fn overlaps(&self, report: &mut Report) {
        for (grant, others, is_compatible) in self.beside_others(|grant| self.belief_ends(grant)) {
            let Some(longest) = others.last().filter(|_| !is_compatible) else {
                report.together += 1;
                continue;
            };
            report.add(Rule::Overlap, || {
                let end = self.belief_ends(longest);
                format!("{} µs: {} and {}", (end - grant.to) / 1000, longest.show(), grant.show())
            });
        }
    }

    /// Of two grants of a key the later one has the larger token.
    fn tokens(&self, report: &mut Report) {
        // If holds cannot overlap, the body that starts later has the later grant. If they can, or if the key is
        // shared, only a later request proves a later grant.
        let may_overlap = report.row.may().contains(&Rule::Overlap);
        let mut seen = BTreeMap::new();
        for grant in &self.grants {
            if let Some(other) = seen.insert((&grant.key, grant.token), grant) {
                report
                    .add(Rule::TokenOrder, || format!("the same for {} and {}", other.show(), grant.show()));
            }
        }
        let starts = |grant: &grants::Grant| {
            if may_overlap || self.share(grant) != Share::Alone {
                self.calls[&grant.call].asked
            } else {
                grant.from
            }
        };
        for grants in self.of_keys().values() {
            // A client that finds its lease expired when it resumes may have missed any number of other grants.
            let grants: Vec<_> = grants.iter().copied().filter(|grant| grant.held).collect();
            let mut by_start = grants.clone();
            by_start.sort_by_key(|grant| starts(grant));
            let mut by_end = grants;
            by_end.sort_by_key(|grant| grant.to);
            let (mut earlier, mut largest) = (by_end.iter().peekable(), None::<&grants::Grant>);
            for grant in by_start {
                while let Some(before) = earlier.next_if(|before| before.to < starts(grant)) {
                    if largest.is_none_or(|largest| before.token > largest.token) {
                        largest = Some(before);
                    }
                }
                if let Some(largest) = largest.filter(|largest| largest.token > grant.token) {
                    report.add(Rule::TokenOrder, || format!("{} before {}", largest.show(), grant.show()));
                }
            }
        }
    }

    fn outcomes(&self, report: &mut Report, ttl: Duration) {
        for call in self.calls.values() {
            match &call.outcome {
                None if !self.killed.contains_key(&call.pid) => {
                    report.add(Rule::Undeclared, || format!("no end: {}", call.show()));
                }
                Some(Outcome::Undeclared { text }) => {
                    report.add(Rule::Undeclared, || format!("{text}: {}", call.show()));
                }
                Some(Outcome::Store { text }) => {
                    report.add(Rule::Failure, || format!("{text}: {}", call.show()));
                }
                Some(Outcome::Lost { cause }) => {
                    report.losses += 1;
                    let idle = cause == "Expired" && self.stood_still(call, ttl / 4);
                    if !idle && !self.was_stopped(call) {
                        report.add(Rule::FalseLoss, || format!("{cause}: {}", call.show()));
                    }
                }
                _ => {}
            }
        }
        for (pid, stops) in &self.stopped {
            for (from, continued) in stops {
                let held = self.grants.iter().filter(|grant| grant.pid == *pid && !grant.blocking);
                for grant in held.filter(|grant| grant.from < *from && !grant.finished) {
                    let lost = matches!(self.calls[&grant.call].outcome, Some(Outcome::Lost { .. }));
                    if let Some(left) = grant.left.filter(|left| lost && left > continued) {
                        report.stopped_after.push(Duration::from_nanos(left - continued));
                    }
                }
            }
        }
    }
}
