//! Renders JSON documents as human-readable tables.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::ValueEnum;
use flotilla_api::http::Rate;
use flotilla_api::text::escape_controls;
use flotilla_bucket::backup::point_id::{parse_rfc3339, rfc3339};
use serde::Deserialize;
use serde_json::Value;

/// The fields that hold a time in milliseconds since the Unix epoch.
const TIMES: [&str; 4] = ["born_at", "due_at", "stored_at", "last_store_time"];
/// The fields that are shown as `-` if they are empty.
const FILLED: [&str; 3] = ["zone", "zones", "replicas.group"];
/// A longer cell, such as a large body, is shown whole but does not widen its column in the other rows.
const ALIGNED_CHARS_MAX: usize = 1_024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable tables.
    Table,
    /// The JSON response.
    Json,
}

/// A column: its heading and the dotted path of its value in an item. In a list, a key selects from each element.
pub type Column = (&'static str, &'static str);
/// A message's body as text. Any other body is shown in Base64, behind `base64:`.
pub const TEXT_BODY: Column = ("body", "body_base64");
/// An item's messages per second, with decimals if there are few.
pub const MESSAGE_RATE: Column = ("messages/s", "rate.messages");

/// Renders items as a table.
pub fn render(items: &[Value], columns: &[Column]) -> String {
    let heading: Vec<String> = columns.iter().map(|(name, _)| name.to_uppercase()).collect();
    let mut rows = vec![heading];
    rows.extend(
        items
            .iter()
            .map(|item| columns.iter().map(|column| shown(item, *column)).collect()),
    );
    let width = |column: usize| {
        let widths = rows.iter().map(|row| row[column].chars().count());
        widths.filter(|width| *width <= ALIGNED_CHARS_MAX).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..columns.len()).map(width).collect();
    let mut text = String::new();
    for row in rows {
        let line: Vec<String> = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{cell}{}", " ".repeat(width.saturating_sub(cell.chars().count()))))
            .collect();
        text.push_str(line.join("  ").trim_end());
        text.push('\n');
    }
    text
}

fn shown(item: &Value, column: Column) -> String {
    if column == MESSAGE_RATE
        && let Ok(rate) = Rate::deserialize(&item["rate"])
    {
        return rate.shown_messages().to_string();
    }
    let cell = field(item, column.1);
    if column != TEXT_BODY {
        return cell;
    }
    let text = BASE64.decode(&cell).ok().and_then(|body| String::from_utf8(body).ok());
    text.map_or_else(|| format!("base64:{cell}"), |text| escape_controls(&text))
}

fn field(item: &Value, path: &str) -> String {
    let value = path.split('.').fold(None, |value: Option<Value>, key| {
        Some(match value.as_ref().unwrap_or(item) {
            Value::Array(items) => items.iter().map(|item| item[key].clone()).collect(),
            one => one[key].clone(),
        })
    });
    let value = value.unwrap_or_default();
    match value.as_i64() {
        Some(time_ms) if TIMES.contains(&path) => rfc3339(time_ms),
        // An empty cell would shift the later ones for a script that splits at spaces.
        _ if FILLED.contains(&path) && cell(&value).is_empty() => "-".to_owned(),
        _ => cell(&value),
    }
}

/// Parses a time as a table or a JSON response shows it, into milliseconds since the Unix epoch.
pub(super) fn parse_time(text: &str) -> Result<i64, String> {
    let parsed = text.parse().ok().or_else(|| parse_rfc3339(text));
    parsed
        .ok_or_else(|| "expected a time such as 2026-12-29T16:40:00Z, or milliseconds since the Unix epoch".to_owned())
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => escape_controls(text),
        Value::Array(items) => items.iter().map(cell).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// The tables to print for a response: the key of each list, and its columns.
pub(super) type Tables = &'static [(&'static str, &'static [Column])];

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Looking up the large message of alibaba/rocketmq#128 needs this.
    #[test]
    fn large_cell_is_shown_whole_without_widening_the_others() {
        let large = "x".repeat(100_000);
        let items = [json!({ "a": large, "b": 1 }), json!({ "a": "yy", "b": 2 })];
        let table = render(&items, &[("a", "a"), ("b", "b")]);
        assert_eq!(table, format!("A   B\n{large}  1\nyy  2\n"));
    }

    #[test]
    fn control_characters_do_not_reach_the_terminal() {
        assert_eq!(cell(&json!(["ä\u{1b}[2J\n"])), "ä\\u{1b}[2J\\n");
    }

    #[test]
    fn low_rate_is_shown_with_decimals() {
        let items = [
            json!({ "rate": Rate::per_second(0.417, 85.0) }),
            json!({ "rate": null }),
        ];
        assert_eq!(render(&items, &[MESSAGE_RATE]), "MESSAGES/S\n0.42\n-\n");
    }

    #[test]
    fn times_are_shown_as_dates() {
        let item = json!({ "stored_at": 1_700_000_000_123_i64, "offset": 1_700_000_000_123_i64 });
        assert_eq!(field(&item, "stored_at"), "2023-11-14T22:13:20.123Z");
        assert_eq!(field(&item, "offset"), "1700000000123");
        assert_eq!(field(&item, "last_store_time"), "-");
        for shown in ["2023-11-14T22:13:20.123Z", "1700000000123"] {
            assert_eq!(parse_time(shown), Ok(1_700_000_000_123));
        }
        assert!(parse_time("yesterday").is_err());
    }

    #[test]
    fn a_path_leads_through_lists() {
        let item = json!({ "zone": "", "replicas": [{ "group": "g1" }, { "group": "g2" }] });
        assert_eq!([field(&item, "replicas.group"), field(&item, "zone")], ["g1,g2", "-"]);
    }

    #[test]
    fn columns_are_aligned() {
        let items = [
            json!({"name": "a", "log": {"bytes": 12}}),
            json!({"name": "longer", "log": {}}),
        ];
        let text = render(&items, &[("name", "name"), ("bytes", "log.bytes")]);
        assert_eq!(text, "NAME    BYTES\na       12\nlonger  -\n");
    }
}
