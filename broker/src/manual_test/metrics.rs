//! Generates the metrics reference from the names and help texts in the source.

use std::collections::BTreeMap;

use flotilla_http::metrics::{FAMILIES, Family};

use super::{cell, source};

const HEADER: &str = "| Metric | Type | Labels | Description |\n|---|---|---|---|\n";

/// Returns a table of all metrics, sorted by name.
pub fn table() -> String {
    let source = with_names(source::text());
    let rows: BTreeMap<&str, String> = source.split("\"flotilla_").skip(1).filter_map(row).collect();
    assert!(rows.len() > 50, "{} metrics", rows.len());
    let rows: String = rows.into_values().collect();
    format!("{HEADER}{rows}")
}

/// Returns a table of the metrics by topic and consumer group.
pub fn by_topic() -> String {
    let rows = FAMILIES.iter().map(
        |Family {
             name,
             kind,
             labels,
             help,
         }| {
            let labels: Vec<String> = labels.iter().map(|label| format!("`{label}`")).collect();
            format!("| `{name}` | {kind} | {} | {} |\n", labels.join(", "), cell(help))
        },
    );
    format!("{HEADER}{}", rows.collect::<String>())
}

/// Inlines constants that hold a metric name wherever a help text follows.
fn with_names(source: String) -> String {
    let constants = source.lines().filter_map(|line| {
        let (constant, name) = line.strip_prefix("const ")?.split_once(": &str = \"flotilla_")?;
        Some((
            format!("({constant}, "),
            format!("(\"flotilla_{}, ", name.trim_end_matches(';')),
        ))
    });
    let constants: Vec<_> = constants.collect();
    constants
        .iter()
        .fold(source, |source, (constant, name)| source.replace(constant, name))
}

/// Parses one metric. `rest` starts after the `flotilla_` prefix of its name, which log targets have too.
fn row(rest: &str) -> Option<(&str, String)> {
    let (name, rest) = rest.split_once('"').filter(|(name, _)| !name.contains("::"))?;
    let rest = rest.strip_prefix(',')?.trim_start();
    let (help, rest) = rest.strip_prefix('"')?.split_once('"')?;
    let next = rest.strip_prefix(',').unwrap_or_default().trim_start();
    let labels = if name.starts_with("budget_") {
        "`budget`".to_owned()
    } else if next.starts_with('|') {
        // Per-group metrics are closures over the replica.
        "`group`".to_owned()
    } else if let Some((label, _)) = next.strip_prefix('"').and_then(|label| label.split_once('"')) {
        format!("`{label}`")
    } else if let Some((labels, _)) = next.strip_prefix("&[").and_then(|labels| labels.split_once(']')) {
        labels.replace('"', "`")
    } else {
        String::new()
    };
    let kind = match name {
        name if name.ends_with("_total") => "counter",
        name if name.ends_with("_timestamp_seconds") || name.ends_with("_age_seconds") => "gauge",
        "link_lag_seconds" | "pacing_turn_seconds" | "send_throttle_seconds" | "tiering_lag_seconds" => "gauge",
        name if name.ends_with("_seconds") => "histogram",
        _ => "gauge",
    };
    let row = format!("| `flotilla_{name}` | {kind} | {labels} | {} |\n", cell(help));
    Some((name, row))
}
