//! The figures of a round, each computed from the sections of all its tasks.

use std::collections::BTreeMap;
use std::time::Duration;

use lockattr_peers::job::Section;
use serde::{Deserialize, Serialize};

use crate::workload::Workload;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Measure {
    Cycle,
    Rate,
    Gap,
    LongGap,
    Commands,
    CommandRate,
    Fairness,
    LongestWait,
    AfterExpiry,
    Inside,
    Lost,
    Untold,
    Busy,
    Overtaken,
    Kept,
    Expired,
    Memory,
    Writes,
}

/// The unit of a measure's figures, which decides how they are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Seconds,
    Quotient,
    Count,
}

impl Measure {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Cycle => "lock and unlock, median",
            Self::Rate => "calls per second",
            Self::Gap => "from a release to the next holder, median",
            Self::LongGap => "99th percentile",
            Self::Commands => "commands per call",
            Self::CommandRate => "commands per second",
            Self::Fairness => "fairness",
            Self::LongestWait => "longest wait",
            Self::AfterExpiry => "after the expiry, median",
            Self::Inside => "holders at once",
            Self::Lost | Self::Expired => "locks lost",
            Self::Busy => "calls that timed out, %",
            Self::Overtaken => "most grants during one wait",
            Self::Kept => "locks held to the end",
            Self::Memory => "peak memory, MiB",
            Self::Writes => "Raft writes per call",
            Self::Untold => "of these, not reported at release",
        }
    }

    pub(crate) fn more_is_better(self) -> bool {
        matches!(self, Self::Rate | Self::Fairness | Self::Kept)
    }

    pub(crate) fn unit(self) -> Unit {
        match self {
            Self::Cycle | Self::Gap | Self::LongGap | Self::LongestWait | Self::AfterExpiry => Unit::Seconds,
            Self::Rate | Self::Commands | Self::CommandRate | Self::Fairness | Self::Writes | Self::Busy => {
                Unit::Quotient
            }
            _ => Unit::Count,
        }
    }
}

/// All that happened in a round.
#[derive(Debug)]
pub(crate) struct Round {
    workload: Workload,
    from: u64,
    until: u64,
    /// The sections that began, in that order.
    sections: Vec<Section>,
    /// The waits that did not end in a section.
    unserved: Vec<Section>,
    commands: Option<u64>,
    pub(crate) peak_kib: Option<u64>,
    pub(crate) writes: Option<u64>,
}

impl Round {
    /// `sections` are those of all processes, with task numbers that are unique across them.
    pub(crate) fn new(
        workload: Workload,
        (from, until): (u64, u64),
        sections: Vec<Section>,
        commands: Option<u64>,
    ) -> Self {
        let (mut sections, unserved): (Vec<_>, Vec<_>) =
            sections.into_iter().partition(|section| section.entered > 0);
        sections.sort_unstable_by_key(|section| section.entered);
        Self { workload, from, until, sections, unserved, commands, peak_kib: None, writes: None }
    }

    pub(crate) fn sections(&self) -> usize {
        self.sections.len()
    }

    /// How often a task acquired the lock while all that may hold it still considered it held.
    pub(crate) fn overlaps(&self) -> usize {
        if self.workload.is_alone() {
            return 0;
        }
        let mut inside = BTreeMap::<u64, Vec<u64>>::new();
        let mut overlaps = 0;
        for section in &self.sections {
            let ends = inside.entry(self.key(section)).or_default();
            ends.retain(|end| section.entered < *end);
            overlaps += usize::from(ends.len() >= self.workload.holders as usize);
            ends.push(self.left(section));
        }
        overlaps
    }

    /// The calls that ended in a store failure or a lost lock.
    pub(crate) fn failures(&self) -> usize {
        self.calls().filter(|call| call.told > 0).count()
    }

    pub(crate) fn failed_acquisitions(&self) -> usize {
        self.unserved.iter().filter(|call| call.told > 0).count()
    }

    /// Whether the longest wait had not ended when the round did.
    pub(crate) fn is_longest_wait_cut_off(&self) -> bool {
        let longest = self.calls().max_by_key(|call| self.wait_end(call) - call.asked);
        longest.is_some_and(|call| self.wait_end(call) >= self.until)
    }

    /// `None` if the round has nothing to measure.
    #[expect(clippy::cast_precision_loss, reason = "the counts are far below 2^53")]
    pub(crate) fn figure(&self, measure: Measure) -> Option<f64> {
        // The monitor slows the server down, so its rounds only count commands.
        if self.commands.is_some() != matches!(measure, Measure::Commands | Measure::CommandRate) {
            return None;
        }
        let seconds = |nanoseconds: u64| nanoseconds as f64 / 1e9;
        let count = self.sections.len() as f64;
        Some(match measure {
            Measure::Cycle => {
                let ended = self.sections.iter().filter(|section| section.released > 0);
                seconds(quantile(ended.map(|section| section.released - section.asked).collect(), 50)?)
            }
            Measure::Rate => {
                let window = self.from + u64::try_from(self.workload.warm_up.as_nanos()).ok()?..self.until;
                // With many tasks, acquisitions and releases come in alternating waves, so each counts as half.
                let ends = self.sections.iter().flat_map(|section| [section.entered, section.released]);
                ends.filter(|at| window.contains(at)).count() as f64
                    / 2.0
                    / seconds(window.end - window.start)
            }
            Measure::Gap => seconds(quantile(self.gaps(), 50)?),
            Measure::LongGap => seconds(quantile(self.gaps(), 99)?),
            Measure::Commands if count > 0.0 => self.commands? as f64 / count,
            Measure::Commands => return None,
            Measure::CommandRate => {
                self.commands? as f64
                    / self.workload.lasts.saturating_sub(self.workload.counted?).as_secs_f64()
            }
            Measure::Fairness => self.fairness()?,
            Measure::LongestWait => seconds(self.calls().map(|call| self.wait_end(call) - call.asked).max()?),
            Measure::Busy => {
                let limit = self.workload.wait?;
                let is_busy = |call: &&Section| {
                    let gave_up = call.entered == 0 && call.released > 0 && call.told == 0;
                    gave_up || Duration::from_nanos(self.wait_end(call) - call.asked) > limit
                };
                100.0 * self.calls().filter(is_busy).count() as f64 / self.calls().count().max(1) as f64
            }
            Measure::Overtaken => {
                let begun = |at| self.sections.partition_point(|section| section.entered < at);
                self.calls().map(|call| begun(self.wait_end(call)) - begun(call.asked)).max()? as f64
            }
            Measure::Kept => self.sections.iter().filter(|section| section.told == 0).count() as f64,
            Measure::Expired => self.sections.iter().filter(|section| section.told > 0).count() as f64,
            Measure::Memory => (self.peak_kib? / 1024) as f64,
            Measure::AfterExpiry => {
                let expired = self.from as f64 / 1e9 + self.workload.expiry.as_secs_f64();
                seconds(self.sections.first()?.entered) - expired
            }
            Measure::Writes => self.writes? as f64 / count.max(1.0),
            Measure::Inside => self.inside() as f64,
            Measure::Lost => self.lost().count() as f64,
            Measure::Untold => self.lost().filter(|section| section.told == 0).count() as f64,
        })
    }

    /// When the task left the section, or the end of the round.
    fn left(&self, section: &Section) -> u64 {
        if section.left > 0 { section.left } else { self.until }
    }

    fn calls(&self) -> impl Iterator<Item = &Section> {
        self.sections.iter().chain(&self.unserved)
    }

    /// When the call acquired the lock or gave up, or else the end of the round.
    fn wait_end(&self, call: &Section) -> u64 {
        [call.entered, call.released].into_iter().find(|at| *at > 0).unwrap_or(self.until.max(call.asked))
    }

    /// With `own_keys`, tasks of different processes share a key if they have the same number.
    fn key(&self, section: &Section) -> u64 {
        if self.workload.crews[0].own_keys { section.task & u64::from(u32::MAX) } else { 0 }
    }

    fn gaps(&self) -> Vec<u64> {
        let mut left = BTreeMap::new();
        let gap = |section: &Section| {
            Some(section.entered.saturating_sub(left.insert(self.key(section), self.left(section))?))
        };
        self.sections.iter().filter_map(gap).collect()
    }

    /// Jain's fairness index of the sections that each task had: 1 if all had equally many, 1/n if one of n had them
    /// all.
    #[expect(clippy::cast_precision_loss, reason = "the counts are far below 2^53")]
    fn fairness(&self) -> Option<f64> {
        let mut shares = BTreeMap::<u64, f64>::new();
        for section in &self.sections {
            *shares.entry(section.task).or_default() += 1.0;
        }
        let squares: f64 = shares.values().map(|share| share * share).sum();
        let sum: f64 = shares.values().sum();
        (sum > 0.0).then(|| sum * sum / (squares * self.workload.contenders() as f64))
    }

    fn inside(&self) -> usize {
        let inside =
            |at: u64| self.sections.iter().filter(move |one| one.entered <= at && at < self.left(one));
        self.sections.iter().map(|section| inside(section.entered).count()).max().unwrap_or_default()
    }

    /// Sections that were released after another task had entered.
    fn lost(&self) -> impl Iterator<Item = &Section> {
        self.sections.iter().filter(|section| {
            let entered_later =
                |other: &Section| other.entered > section.entered && other.entered < section.left;
            section.released > 0 && self.sections.iter().any(entered_later)
        })
    }
}

/// The value below which `percent` percent of the values lie.
fn quantile(mut values: Vec<u64>, percent: usize) -> Option<u64> {
    let place = (values.len() * percent / 100).min(values.len().checked_sub(1)?);
    Some(*values.select_nth_unstable(place).1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload;

    /// A round of 1000 nanoseconds. Each of `sections` has a task, and when it requested, acquired and released the
    /// lock.
    fn round(sections: &[(u64, u64, u64, u64)], commands: Option<u64>) -> Round {
        let processes = workload::ALL.into_iter().find(|workload| workload.name == "processes").unwrap();
        let sections = sections.iter().map(|(task, asked, entered, left)| {
            let (task, asked, entered, left) = (*task, *asked, *entered, *left);
            Section { task, asked, entered, left, released: left, told: 0 }
        });
        Round::new(processes, (0, 1000), sections.collect(), commands)
    }

    #[test]
    fn two_at_once_are_seen() {
        let apart = round(&[(0, 1, 10, 20), (1, 1, 20, 30), (0, 20, 40, 50)], None);
        assert_eq!((apart.overlaps(), apart.figure(Measure::Inside)), (0, Some(1.0)));
        // The second task enters while the first is inside, and the third while the second is.
        let at_once = round(&[(0, 1, 10, 20), (1, 1, 19, 45), (2, 1, 40, 50)], None);
        assert_eq!((at_once.overlaps(), at_once.figure(Measure::Inside)), (2, Some(2.0)));
        assert_eq!(at_once.figure(Measure::Lost), Some(2.0));
        assert_eq!(at_once.figure(Measure::Untold), Some(2.0));
    }

    #[test]
    fn a_waiter_that_is_never_served_counts() {
        let starving = round(&[(0, 1, 10, 20), (1, 400, 0, 0)], None);
        assert_eq!(starving.sections(), 1);
        assert_eq!(starving.figure(Measure::LongestWait), Some(600e-9));
        assert!(starving.is_longest_wait_cut_off());
        assert_eq!(starving.figure(Measure::Fairness), Some(1.0 / 8.0));
    }

    #[test]
    fn a_gap_lasts_from_one_section_to_the_next() {
        let round = round(&[(1, 1, 27, 30), (0, 1, 10, 20)], None);
        assert_eq!(round.figure(Measure::Gap), Some(7e-9));
    }

    #[test]
    fn a_call_that_gives_up_is_busy_and_stops_waiting() {
        let mut round = round(&[(0, 1, 10, 20), (0, 20, 30, 40), (0, 40, 50, 60), (1, 5, 0, 45)], None);
        round.workload.wait = Some(Duration::from_nanos(40));
        assert_eq!(round.figure(Measure::Busy), Some(25.0));
        assert_eq!(round.figure(Measure::Overtaken), Some(2.0));
        assert_eq!(round.figure(Measure::LongestWait), Some(40e-9));
    }

    #[test]
    fn gaps_and_overlaps_are_per_key() {
        let mut round = round(&[(0, 1, 10, 20), (1, 1, 15, 25), (1 << 32, 1, 27, 30)], None);
        round.workload.crews = &[workload::Crew { processes: 2, own_keys: true, ..workload::CREW }];
        assert_eq!((round.overlaps(), round.gaps()), (0, vec![7]));
    }

    #[test]
    fn a_monitored_round_tells_of_commands_alone() {
        let watched = round(&[(0, 1, 10, 20), (1, 1, 30, 40)], Some(5));
        assert_eq!(watched.figure(Measure::Commands), Some(2.5));
        assert_eq!(watched.figure(Measure::Rate), None);
    }
}
