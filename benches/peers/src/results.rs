//! The results, kept as JSON from one run to the next. A new measurement replaces a workload as a whole.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use lockattr_peers::Failure;
use serde::{Deserialize, Serialize};

use crate::figure::Figure;
use crate::measure::{Measure, Round};

const FILE: &str = "results.json";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Results {
    /// The workloads by name.
    pub(crate) workloads: BTreeMap<String, Measured>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Measured {
    pub(crate) setting: Setting,
    pub(crate) rows: Vec<Row>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Setting {
    pub(crate) date: String,
    pub(crate) machine: String,
    pub(crate) server: String,
    /// The milliseconds that the two proxies added when idle.
    pub(crate) near_delay: String,
    pub(crate) far_delay: String,
}

/// A library's figures.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) library: String,
    pub(crate) version: String,
    /// Medians of the rounds.
    pub(crate) figures: BTreeMap<Measure, f64>,
    #[serde(default)]
    pub(crate) spreads: BTreeMap<Measure, f64>,
    /// Whether the longest wait would have a higher median if the rounds were longer.
    #[serde(default)]
    pub(crate) is_wait_cut_off: bool,
    /// Counted over all rounds, like the overlaps.
    pub(crate) sections: usize,
    pub(crate) overlaps: usize,
    #[serde(default)]
    pub(crate) failures: usize,
    /// How many of the failures came before the lock was acquired.
    #[serde(default)]
    pub(crate) failed_acquisitions: usize,
    /// The reason why there are no figures.
    #[serde(rename = "left_out")]
    pub(crate) skip_reason: Option<String>,
}

impl Results {
    /// Reads the results of earlier runs, if there are any.
    pub(crate) fn read(directory: &Path) -> Result<Self, Failure> {
        match fs::read(directory.join(FILE)) {
            Ok(text) => Ok(serde_json::from_slice(&text)?),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn write(&self, directory: &Path) -> Result<(), Failure> {
        fs::create_dir_all(directory)?;
        Ok(fs::write(directory.join(FILE), serde_json::to_string_pretty(self)? + "\n")?)
    }
}

impl Row {
    pub(crate) fn new(library: &str, version: String, measures: &[Measure], rounds: &[Round]) -> Self {
        let (mut figures, mut spreads) = (BTreeMap::new(), BTreeMap::new());
        for &measure in measures {
            let values = rounds.iter().filter_map(|round| round.figure(measure)).collect();
            if let Some((median, spread)) = Figure::median_and_spread(values) {
                figures.insert(measure, median);
                spreads.extend(spread.map(|spread| (measure, spread)));
            }
        }
        let is_wait_cut_off = rounds.iter().any(|round| {
            let waits = round.figure(Measure::LongestWait).zip(figures.get(&Measure::LongestWait));
            waits.is_some_and(|(wait, median)| wait <= *median) && round.is_longest_wait_cut_off()
        });
        Self {
            library: library.to_owned(),
            version,
            figures,
            spreads,
            is_wait_cut_off,
            sections: rounds.iter().map(Round::sections).sum(),
            overlaps: rounds.iter().map(Round::overlaps).sum(),
            failures: rounds.iter().map(Round::failures).sum(),
            failed_acquisitions: rounds.iter().map(Round::failed_acquisitions).sum(),
            skip_reason: None,
        }
    }

    pub(crate) fn figure(&self, measure: Measure) -> Option<Figure> {
        Some(Figure {
            measure,
            median: *self.figures.get(&measure)?,
            spread: self.spreads.get(&measure).copied(),
            is_lower_bound: self.is_wait_cut_off && measure == Measure::LongestWait,
        })
    }
}
