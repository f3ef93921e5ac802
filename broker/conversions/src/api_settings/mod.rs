//! Converts settings between the HTTP API and the metadata. `flotilla cluster apply` uses the same conversions as the
//! server, to predict what the server will report.

pub mod compaction;
pub mod consumer_group;
pub mod rule;
pub mod topic;
pub mod warnings;

use flotilla_config::parse_duration;

/// Returns a local retention in milliseconds, or an error that starts with the field's name.
pub fn parse_local_retention(text: &str) -> Result<u64, String> {
    let ms = parse_duration(text).filter(|ms| *ms > 0);
    ms.ok_or_else(|| format!("retention.local: `{text}` is not a positive duration such as 24h"))
}
