//! A measured figure with its noise, and how it is compared and printed.

use crate::measure::{Measure, Unit};

/// Explains the cells of all tables.
pub(crate) const LEGEND: &str = "Figures are medians of interleaved rounds. The spread (±) is half the distance between the \
    quartiles, or the extremes\nof three rounds. Figures whose spreads overlap are a tie, unless a spread exceeds 25%. Bold marks \
    the best, and whatever\nties with it. \"At least\" marks a wait that was cut off by the end of its round.";
/// A larger relative spread hides a difference, rather than show that there is none.
const MAX_SPREAD_OF_TIE: f64 = 0.25;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Figure {
    pub(crate) measure: Measure,
    pub(crate) median: f64,
    /// `None` if there was only one round.
    pub(crate) spread: Option<f64>,
    pub(crate) is_lower_bound: bool,
}

impl Figure {
    /// The median of `values`, and their spread if there are several.
    pub(crate) fn median_and_spread(mut values: Vec<f64>) -> Option<(f64, Option<f64>)> {
        values.sort_by(f64::total_cmp);
        let last = values.len().checked_sub(1)?;
        let spread = (values[last - last / 4] - values[last / 4]) / 2.0;
        Some((values[values.len() / 2], (last > 0).then_some(spread)))
    }

    fn overlaps(self, other: Self) -> bool {
        (self.median - other.median).abs()
            <= self.spread.unwrap_or_default() + other.spread.unwrap_or_default()
    }

    fn ties_with(self, other: Self) -> bool {
        let is_steady =
            |figure: Self| figure.relative_spread().is_none_or(|spread| spread <= MAX_SPREAD_OF_TIE);
        self.is_lower_bound == other.is_lower_bound
            && (self.overlaps(other) && is_steady(self) && is_steady(other)
                || self.rounded() == other.rounded())
    }

    fn beats(self, other: Self) -> bool {
        !self.ties_with(other) && (self.median > other.median) == self.measure.more_is_better()
    }

    /// The median with its spread, in bold if it has `rivals` and none of them beats it. A lower bound is never
    /// bold, since the true figure may be worse than any of theirs.
    pub(crate) fn cell(self, rivals: &[Self]) -> String {
        let is_best =
            !self.is_lower_bound && !rivals.is_empty() && !rivals.iter().any(|rival| rival.beats(self));
        let text = if is_best { format!("**{}**", self.rounded()) } else { self.rounded() };
        match self.relative_spread() {
            Some(spread) if spread > 0.0 => format!("{text} ±{:.0}%", (spread * 100.0).ceil()),
            _ => text,
        }
    }

    /// This figure divided by `other`, in parentheses after a space. Empty if there is no such ratio.
    pub(crate) fn ratio_to(self, other: Self) -> String {
        let ratio = self.median / other.median;
        if other.is_lower_bound {
            String::new()
        } else if self.ties_with(other) {
            " (tie)".to_owned()
        } else if ratio.is_finite() {
            let digits = if (0.995..1.095).contains(&ratio) { 3 } else { 2 };
            let caveat = if self.overlaps(other) { ", noisy" } else { "" };
            format!(
                " ({}{}×{caveat})",
                if self.is_lower_bound { "≥" } else { "" },
                with_digits(ratio, digits)
            )
        } else {
            String::new()
        }
    }

    /// The median with its unit. It has two digits, or three if the spread is less than half a unit of the second.
    pub(crate) fn rounded(self) -> String {
        let second_digit = 10_f64.powf(self.median.abs().log10().floor() - 1.0);
        let digits = if self.spread.is_some_and(|spread| spread < second_digit / 2.0) { 3 } else { 2 };
        let text = match self.measure.unit() {
            Unit::Seconds if self.median.abs() < 0.001 => with_digits(self.median * 1e6, digits) + " µs",
            Unit::Seconds => with_digits(self.median * 1e3, digits) + " ms",
            Unit::Quotient => with_digits(self.median, digits),
            Unit::Count => grouped(&format!("{:.0}", self.median)),
        };
        if self.is_lower_bound { format!("at least {text}") } else { text }
    }

    fn relative_spread(self) -> Option<f64> {
        Some(self.spread? / self.median.abs()).filter(|spread| spread.is_finite())
    }
}

/// Rounds `value` to this many significant digits.
fn with_digits(value: f64, digits: usize) -> String {
    let rounded: f64 = format!("{value:.*e}", digits - 1).parse().unwrap_or(value);
    if rounded < 1000.0 { rounded.to_string() } else { grouped(&rounded.to_string()) }
}

/// Puts a comma before each group of three digits, except at the start.
pub(crate) fn grouped(digits: &str) -> String {
    let mut text = String::new();
    for (number, digit) in digits.chars().enumerate() {
        if number > 0 && (digits.len() - number).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figure(measure: Measure, values: &[f64]) -> Figure {
        let (median, spread) = Figure::median_and_spread(values.to_vec()).unwrap();
        Figure { measure, median, spread, is_lower_bound: false }
    }

    #[test]
    fn noise_limits_the_digits_and_decides_ties() {
        let noisy = figure(Measure::Rate, &[20_000.0, 31_000.0, 33_720.0, 37_000.0, 62_000.0]);
        let close = figure(Measure::Rate, &[35_900.0, 36_123.0, 36_200.0]);
        let fast = figure(Measure::Rate, &[61_923.0]);
        assert_eq!(noisy.cell(&[close]) + &noisy.ratio_to(close), "**34,000** ±9% (tie)");
        assert_eq!(close.cell(&[noisy, fast]) + &close.ratio_to(fast), "36,100 ±1% (0.58×)");
        assert_eq!(fast.cell(&[]), "62,000");
    }

    #[test]
    fn a_wide_spread_is_no_tie() {
        let wide = figure(Measure::LongestWait, &[0.001, 0.077, 0.153]);
        let short = figure(Measure::LongestWait, &[0.0013]);
        assert_eq!(wide.cell(&[short]) + &wide.ratio_to(short), "77 ms ±99% (59×, noisy)");
    }

    #[test]
    fn the_shorter_wait_is_best_and_an_unfinished_one_is_a_lower_bound() {
        let short = figure(Measure::LongestWait, &[0.064]);
        let cut_off = Figure { is_lower_bound: true, ..figure(Measure::LongestWait, &[1.499]) };
        assert_eq!(short.cell(&[cut_off]), "**64 ms**");
        assert_eq!(cut_off.cell(&[short]) + &cut_off.ratio_to(short), "at least 1,500 ms (≥23×)");

        let long = figure(Measure::LongestWait, &[2.3]);
        assert_eq!(cut_off.cell(&[long]), "at least 1,500 ms");
        assert_eq!(long.cell(&[cut_off]), "2,300 ms");
    }
}
