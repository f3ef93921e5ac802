//! Converts the compaction settings of a topic between the HTTP API and the metadata.

use flotilla_api::http;
use flotilla_controller::topic::Compaction;

use flotilla_config::{format_duration, parse_duration};

/// The shortest lag, and the shortest time for tombstones.
const DURATION_MS_MIN: u64 = 1_000;

/// Returns the requested settings. An omitted field keeps its `present` value.
pub fn parse(requested: &http::Compaction, present: Compaction) -> Result<Compaction, String> {
    let duration = |field: &str, text: Option<&str>, present_ms: u64| match text {
        None => Ok(present_ms),
        Some(text) => parse_duration(text)
            .filter(|ms| *ms >= DURATION_MS_MIN)
            .ok_or_else(|| format!("compaction.{field}: `{text}` is not a duration of at least 1s, such as 10m")),
    };
    Ok(Compaction {
        lag_ms: duration("lag", requested.lag.as_deref(), present.lag_ms)?,
        tombstones_ms: duration("tombstones", requested.tombstones.as_deref(), present.tombstones_ms)?,
    })
}

pub fn to_api(settings: Compaction) -> http::Compaction {
    http::Compaction {
        lag: Some(format_duration(settings.lag_ms)),
        tombstones: Some(format_duration(settings.tombstones_ms)),
    }
}

/// Returns the settings as a node reports them for a new topic.
pub fn normalize(requested: &http::Compaction) -> Result<http::Compaction, String> {
    parse(requested, Compaction::default()).map(to_api)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_fields_are_kept_and_durations_have_a_minimum() {
        let lag = |text: &str| http::Compaction {
            lag: Some(text.to_owned()),
            tombstones: None,
        };
        let shown = normalize(&lag("120s")).unwrap();
        assert_eq!(
            (shown.lag.as_deref(), shown.tombstones.as_deref()),
            (Some("2m"), Some("1d"))
        );
        for invalid in ["999ms", "0s", "soon", ""] {
            assert!(normalize(&lag(invalid)).unwrap_err().starts_with("compaction.lag"));
        }
    }
}
