//! Throughput and the longest wait on one key, for old, mixed and new processes. It reports ratios and sets no limit.

use std::path::Path;
use std::time::Duration;

use crate::PROCESSES;
use crate::race::race_exclusive;
use crate::servers::Failure;

/// The mixtures alternate, so that other load on the machine affects all of them. A result also depends on what
/// ran before it, so every second round has the reverse order.
const ROUNDS: usize = 6;
const ROUND_DURATION: Duration = Duration::from_millis(1500);
/// Each mixture's name and number of old processes.
const MIXTURES: [(&str, usize); 3] = [("old", PROCESSES), ("mixed", PROCESSES / 2), ("new", 0)];

pub(crate) fn run(store: &str, url: &str, old: &Path, new: &Path) -> Result<(), Failure> {
    let mut samples: [(Vec<f64>, Vec<f64>); 3] = Default::default();
    for round in 0..ROUNDS {
        let mut turns: Vec<_> = MIXTURES.into_iter().zip(&mut samples).collect();
        if round % 2 == 1 {
            turns.reverse();
        }
        for ((name, olds), (rates, waits)) in turns {
            let workers: Vec<&Path> = (0..PROCESSES).map(|n| if n < olds { old } else { new }).collect();
            let holds = race_exclusive(&workers, url, &format!("{name}:{round}"), ROUND_DURATION)?;
            let longest = holds.iter().map(|hold| hold.entered - hold.asked).max().unwrap_or_default();
            rates.push(f64::from(u32::try_from(holds.len())?) / ROUND_DURATION.as_secs_f64());
            waits.push(Duration::from_nanos(longest).as_secs_f64() * 1e3);
        }
    }
    let medians = samples.map(|(rates, waits)| (median(rates), median(waits)));
    for ((name, _), (rate, wait)) in MIXTURES.into_iter().zip(medians) {
        let (faster, longer) = (rate / medians[0].0, wait / medians[0].1);
        println!(
            "{store:<9} {name:<6} {rate:>7.0} locks/s ({faster:.2}×), longest wait {wait:>7.1} ms ({longer:.2}×)"
        );
    }
    Ok(())
}

fn median(mut samples: Vec<f64>) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples[(samples.len() - 1) / 2].midpoint(samples[samples.len() / 2])
}
