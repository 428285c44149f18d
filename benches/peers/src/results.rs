//! The results, kept as JSON from one run to the next. A new measurement replaces a workload as a whole.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use lockattr_peers::Failure;
use serde::{Deserialize, Serialize};

use crate::measure::{Measure, Round};

const FILE: &str = "results.json";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Results {
    /// The workloads by name.
    pub(crate) workloads: BTreeMap<String, Measured>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measured {
    pub(crate) setting: String,
    pub(crate) rows: Vec<Row>,
}

/// A library's figures.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) library: String,
    pub(crate) version: String,
    /// Medians of the rounds.
    pub(crate) figures: BTreeMap<Measure, f64>,
    /// Counted over all rounds, like the overlaps.
    pub(crate) sections: usize,
    pub(crate) overlaps: usize,
    #[serde(default)]
    pub(crate) failures: usize,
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
        let median = |measure: &Measure| {
            let mut figures: Vec<f64> = rounds.iter().filter_map(|round| round.figure(*measure)).collect();
            figures.sort_by(f64::total_cmp);
            Some((*measure, *figures.get(figures.len() / 2)?))
        };
        Self {
            library: library.to_owned(),
            version,
            figures: measures.iter().filter_map(median).collect(),
            sections: rounds.iter().map(Round::sections).sum(),
            overlaps: rounds.iter().map(Round::overlaps).sum(),
            failures: rounds.iter().map(Round::failures).sum(),
            skip_reason: None,
        }
    }
}
