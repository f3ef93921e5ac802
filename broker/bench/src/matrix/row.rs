//! One row of the benchmark matrix: a measurement and its goal.

use std::collections::BTreeMap;

use serde::Serialize;

use super::baseline::BaselineRun;
use super::names;
use crate::Body;
use crate::report::BenchReport;

/// The bound that a value must meet.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Goal {
    /// A lower bound, inclusive.
    AtLeast(f64),
    /// An upper bound, inclusive.
    AtMost(f64),
}

/// One row of the results.
#[derive(Debug, Clone, Serialize)]
pub(super) struct MatrixRow {
    /// Row id, stable across result files.
    pub(super) id: String,
    /// Contents of the message bodies, `random` or `json`.
    pub(super) body: &'static str,
    /// Unit of the values.
    pub(super) unit: &'static str,
    /// The goal.
    pub(super) goal: f64,
    /// Whether `higher` or `lower` values are better.
    pub(super) better: &'static str,
    /// Median of the runs.
    pub(super) value: f64,
    /// Value of each run.
    pub(super) runs: Vec<f64>,
    /// Median latency of the median run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) p50_ms: Option<f64>,
    /// 99th percentile latency of the median run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) p99_ms: Option<f64>,
    /// CPU time of all nodes and this tool in the median run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) cpu_us_per_message: Option<f64>,
    /// The nodes' part of that CPU time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) nodes_us_per_message: Option<f64>,
    /// Further measures of the median run. Lower is better, unless the name starts with `messages_`.
    #[serde(flatten)]
    pub(super) details: BTreeMap<&'static str, f64>,
    /// The same load without a broker, measured right after the row. A slow disk affects this value, too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) bare: Option<BaselineRun>,
    /// Failed requests over all runs.
    pub(super) errors: u64,
    /// Whether the goal was reached.
    pub(super) met: bool,
    /// The error, if the row could not be measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) failure: Option<String>,
}

impl MatrixRow {
    /// Creates a row with random bodies and without latency data.
    pub(super) fn new(id: &str, unit: &'static str, goal: Goal, runs: Vec<f64>) -> MatrixRow {
        let value = median_index(&runs).map_or(f64::NAN, |at| runs[at]);
        let (goal, better, met) = match goal {
            Goal::AtLeast(goal) => (goal, "higher", value >= goal),
            Goal::AtMost(goal) => (goal, "lower", value <= goal),
        };
        MatrixRow {
            id: id.to_owned(),
            body: Body::Random.as_str(),
            unit,
            goal,
            better,
            value,
            runs,
            p50_ms: None,
            p99_ms: None,
            cpu_us_per_message: None,
            nodes_us_per_message: None,
            details: BTreeMap::new(),
            bare: None,
            errors: 0,
            met,
            failure: None,
        }
    }

    /// Adds the latencies and the errors of a run.
    pub(super) fn with_report(self, report: &BenchReport) -> MatrixRow {
        MatrixRow {
            p50_ms: Some(report.latency_ms.p50),
            p99_ms: Some(report.latency_ms.p99),
            errors: report.error_count(),
            ..self
        }
    }

    /// Creates a row that could not be measured.
    pub(super) fn failed(id: &str, why: &str) -> MatrixRow {
        MatrixRow {
            failure: Some(why.to_owned()),
            met: false,
            value: 0.0,
            ..MatrixRow::new(id, "", Goal::AtLeast(0.0), vec![0.0])
        }
    }
}

/// Returns the index of the median; the lower one for an even count.
pub(super) fn median_index(values: &[f64]) -> Option<usize> {
    let mut indexes: Vec<usize> = (0..values.len()).collect();
    indexes.sort_by(|a, b| values[*a].total_cmp(&values[*b]));
    indexes.get(indexes.len().checked_sub(1)? / 2).copied()
}

/// Formats the rows as a text table.
pub(super) fn table(rows: &[MatrixRow]) -> String {
    let mut text = format!(
        "{:<24} {:<6} {:>12} {:>12} {:<12} {:>9} {:>9} {:>8} {:>8} {:>12} {:>8} {:>8}  {}\n",
        "row",
        "body",
        "value",
        "goal",
        "unit",
        "p50 ms",
        "p99 ms",
        "cpu us",
        "of nodes",
        "bare",
        "its p99",
        "its cpu",
        "met"
    );
    let cell = |value: Option<f64>| value.map_or(String::new(), |value| format!("{value:.2}"));
    for row in rows {
        let met = match (&row.failure, row.met) {
            (Some(why), _) => why.as_str(),
            (None, true) => "yes",
            (None, false) => "no",
        };
        let bare = row.bare.map(|bare| match row.id.as_str() {
            "L1" => bare.p50_ms,
            "L2" => bare.p99_ms,
            _ => bare.frames_per_second,
        });
        text += &format!(
            "{:<24} {:<6} {:>12.3} {:>12.3} {:<12} {:>9} {:>9} {:>8} {:>8} {:>12} {:>8} {:>8}  {met}\n",
            names::label(&row.id),
            row.body,
            row.value,
            row.goal,
            row.unit,
            cell(row.p50_ms),
            cell(row.p99_ms),
            cell(row.cpu_us_per_message),
            cell(row.nodes_us_per_message),
            cell(bare),
            cell(row.bare.map(|bare| bare.p99_ms)),
            cell(row.bare.map(|bare| bare.cpu_us_per_frame))
        );
        let details = row.details.iter().map(|(name, value)| format!("  {name} {value:.2}"));
        if !row.details.is_empty() {
            text += &format!("    {}\n", details.collect::<Vec<_>>().concat());
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_value_is_the_median_run() {
        assert_eq!(median_index(&[3.0, 1.0, 2.0]), Some(2));
        assert_eq!(median_index(&[2.0, 1.0]), Some(1));
        assert_eq!(median_index(&[]), None);
        let row = MatrixRow::new("T1", "messages/s", Goal::AtLeast(2.0), vec![3.0, 1.0, 2.0]);
        assert!(row.met && row.value == 2.0 && row.better == "higher");
        assert!(!MatrixRow::new("F1", "ms", Goal::AtMost(300.0), vec![301.0]).met);
        assert!(!MatrixRow::failed("F1", "no leader").met);
    }
}
