//! Converts between times and the ids of restore points. An id is the UTC time of its cut, such as
//! `20261229T164000.123Z`, so ids sort by time and a list of names suffices to choose or expire a point.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Returns the id of a point at this time, in milliseconds since the Unix epoch.
pub fn from_time(time_ms: i64) -> String {
    rfc3339(time_ms).replace(['-', ':'], "")
}

/// The inverse of [`from_time`]. Returns `None` for any other text.
pub fn to_time(id: &str) -> Option<i64> {
    let (year, month, day_and_hour) = (id.get(..4)?, id.get(4..6)?, id.get(6..11)?);
    let (minute, rest) = (id.get(11..13)?, id.get(13..)?);
    let time_ms = parse_rfc3339(&format!("{year}-{month}-{day_and_hour}:{minute}:{rest}"))?;
    (from_time(time_ms) == id).then_some(time_ms)
}

/// Formats a time as RFC 3339, in UTC with milliseconds.
pub fn rfc3339(time_ms: i64) -> String {
    let at = OffsetDateTime::from_unix_timestamp(time_ms.div_euclid(1000)).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (year, month, day) = (at.year(), u8::from(at.month()), at.day());
    let (hour, minute, second, ms) = (at.hour(), at.minute(), at.second(), time_ms.rem_euclid(1000));
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z")
}

/// Parses an RFC 3339 time into milliseconds since the Unix epoch. Further digits of the fraction are dropped.
pub fn parse_rfc3339(text: &str) -> Option<i64> {
    let at = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    Some(at.unix_timestamp() * 1000 + i64::from(at.millisecond()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME_MS: i64 = 1_700_000_000_120;

    #[test]
    fn point_id_round_trips_with_timestamp() {
        assert_eq!(from_time(TIME_MS), "20231114T221320.120Z");
        assert_eq!(to_time("20231114T221320.120Z"), Some(TIME_MS));
        for other in [
            "",
            "latest",
            "20231114T221320Z",
            "20231114T221320.120Z#1",
            "2023111äT221320.120Z",
        ] {
            assert_eq!(to_time(other), None, "{other}");
        }
    }

    #[test]
    fn rfc3339_timestamps_parse_with_any_utc_offset() {
        for text in [
            "2023-11-14T22:13:20.120Z",
            "2023-11-14t22:13:20.12z",
            "2023-11-15 06:13:20.120999+08:00",
            "2023-11-14T18:43:20.120-03:30",
        ] {
            assert_eq!(parse_rfc3339(text), Some(TIME_MS), "{text}");
        }
        assert_eq!(parse_rfc3339("2023-11-14T22:13:20Z"), Some(TIME_MS - 120));
        for text in [
            "2023-11-14",
            "2023-11-14T22:13:20",
            "2023-02-30T22:13:20Z",
            "2023-11-14T22:13Z",
            "2023-11-14T22:13:20.Z",
            "2023-11-14T22:13:20+8",
        ] {
            assert_eq!(parse_rfc3339(text), None, "{text}");
        }
    }
}
