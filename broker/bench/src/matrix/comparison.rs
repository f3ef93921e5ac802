//! Compares two binaries by runs that alternate between them.
//!
//! A machine's speed drifts between minutes, so each ratio relates two adjacent runs, and the median ratio counts.

use serde::Serialize;

use super::names;
use super::row::MatrixRow;
use crate::statistics;

/// A median ratio that is this far from 1, in the wrong direction, is marked as worse.
const TOLERANCE: f64 = 0.1;

/// One measure of one row, in all pairs of runs.
#[derive(Debug, Clone, PartialEq, Serialize)]
struct Series {
    row: String,
    body: &'static str,
    /// `value`, or the name of another field of the row.
    measure: &'static str,
    unit: &'static str,
    higher_is_better: bool,
    /// The measured binary's value and the other binary's.
    pairs: Vec<(f64, f64)>,
}

/// The results of both binaries.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct Comparison {
    series: Vec<Series>,
    /// Failed runs, and runs with failed requests.
    problems: Vec<String>,
}

/// Returns the measures of a row, without those that repeat its value.
fn measures(row: &MatrixRow) -> Vec<(&'static str, f64)> {
    let optional = [
        ("nodes_us_per_message", row.nodes_us_per_message),
        ("cpu_us_per_message", row.cpu_us_per_message),
        ("p50_ms", row.p50_ms),
        ("p99_ms", row.p99_ms),
    ];
    let mut all: Vec<(&'static str, f64)> = vec![("value", row.value)];
    for (name, value) in optional {
        all.extend(value.filter(|value| *value != row.value).map(|value| (name, value)));
    }
    all.extend(row.details.iter().map(|(name, value)| (*name, *value)));
    all
}

fn median(values: &[f64]) -> f64 {
    statistics::median(values).unwrap_or(f64::NAN)
}

impl Comparison {
    /// Adds the rows of two adjacent runs.
    pub(super) fn add(&mut self, measured: &[MatrixRow], other: &[MatrixRow]) {
        for (binary, rows) in [("measured", measured), ("other", other)] {
            for row in rows {
                let errors = (row.errors > 0).then(|| format!("{} requests failed", row.errors));
                if let Some(why) = row.failure.clone().or(errors) {
                    self.problems.push(format!("{}, {binary} binary: {why}", row.id));
                }
            }
        }
        for row in measured.iter().filter(|row| row.failure.is_none()) {
            if let Some(twin) = other.iter().find(|twin| twin.id == row.id && twin.failure.is_none()) {
                self.add_pair(row, twin);
            }
        }
    }

    fn add_pair(&mut self, row: &MatrixRow, twin: &MatrixRow) {
        let theirs = measures(twin);
        for (measure, value) in measures(row) {
            let Some(&(_, other)) = theirs.iter().find(|(name, _)| *name == measure) else {
                continue;
            };
            let is_same = |series: &Series| series.row == row.id && series.measure == measure;
            match self.series.iter().position(is_same) {
                Some(at) => self.series[at].pairs.push((value, other)),
                None => self.series.push(Series {
                    row: row.id.clone(),
                    body: row.body,
                    measure,
                    unit: if measure == "value" { row.unit } else { "" },
                    higher_is_better: match measure {
                        "value" => row.better == "higher",
                        _ => measure.starts_with("messages_"),
                    },
                    pairs: vec![(value, other)],
                }),
            }
        }
    }

    /// Formats the medians of both binaries, and the median and range of the ratios.
    pub(super) fn table(&self) -> String {
        let mut text = format!(
            "{:<24} {:<6} {:<25} {:>12} {:>12} {:>6} {:>6} {:>6} {:>5}\n",
            "row", "body", "measure", "measured", "other", "ratio", "min", "max", "runs"
        );
        for series in &self.series {
            let (measured, other): (Vec<f64>, Vec<f64>) = series.pairs.iter().copied().unzip();
            let ratios = series.ratios();
            text += &format!(
                "{:<24} {:<6} {:<25} {:>12.3} {:>12.3} {:>6.2} {:>6.2} {:>6.2} {:>5}{}\n",
                names::label(&series.row),
                series.body,
                if series.unit.is_empty() {
                    series.measure
                } else {
                    series.unit
                },
                median(&measured),
                median(&other),
                median(&ratios),
                ratios.iter().copied().fold(f64::INFINITY, f64::min),
                ratios.iter().copied().fold(f64::NEG_INFINITY, f64::max),
                ratios.len(),
                if series.is_worse() { "  worse" } else { "" }
            );
        }
        for problem in &self.problems {
            text += &format!("{problem}\n");
        }
        text
    }
}

impl Series {
    fn ratios(&self) -> Vec<f64> {
        // Some rows count events, and both counts may be zero.
        let ratio = |&(value, other): &(f64, f64)| if value == other { 1.0 } else { value / other };
        self.pairs.iter().map(ratio).collect()
    }

    fn is_worse(&self) -> bool {
        let change = median(&self.ratios()) - 1.0;
        match self.higher_is_better {
            true => change < -TOLERANCE,
            false => change > TOLERANCE,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::row::Goal;
    use super::*;

    fn cpu(us: f64, messages_per_second: f64) -> [MatrixRow; 1] {
        [MatrixRow {
            nodes_us_per_message: Some(us),
            details: [("messages_per_second", messages_per_second)].into(),
            ..MatrixRow::new("G2", "us of nodes", Goal::AtMost(1.0), vec![us])
        }]
    }

    #[test]
    fn ratios_compare_paired_runs_and_respect_metric_direction() {
        let mut comparison = Comparison::default();
        for (measured, other) in [(10.0, 20.0), (30.0, 60.0), (40.0, 10.0)] {
            comparison.add(&cpu(measured, 800.0), &cpu(other, 1_000.0));
        }
        let [value, rate] = &comparison.series[..] else {
            panic!("{comparison:?}");
        };
        assert_eq!(value.ratios(), [0.5, 0.5, 4.0]);
        assert!(!value.is_worse() && rate.is_worse());
        assert_eq!(comparison.table().matches("worse").count(), 1);
    }

    #[test]
    fn a_failed_run_is_reported_and_not_compared() {
        let mut comparison = Comparison::default();
        comparison.add(&cpu(10.0, 800.0), &[MatrixRow::failed("G2", "no leader")]);
        assert!(comparison.series.is_empty());
        assert!(comparison.table().ends_with("G2, other binary: no leader\n"));
    }
}
