//! Formats numbers, sizes and times for display.

use flotilla_api::http::Rate;
use maud::{Html, html};
use time::{Date, OffsetDateTime, Time};

const SIZES: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
const SPANS: [(i64, &str); 4] = [
    (24 * 60 * 60 * 1_000, "d"),
    (60 * 60 * 1_000, "h"),
    (60 * 1_000, "min"),
    (1_000, "s"),
];

/// Formats a number with thousands separators.
pub fn count(number: impl Into<i128>) -> String {
    let number = number.into();
    let digits = number.unsigned_abs().to_string();
    let mut text = if number < 0 { "-".to_owned() } else { String::new() };
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index) % 3 == 0 {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a number of things, such as `1 queue` or `2 queues`. The plural of `noun` must end in `s`.
pub fn counted(number: impl Into<i128>, noun: &str) -> String {
    let number = number.into();
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

/// Formats the messages per second of a rate.
pub fn message_rate(rate: Rate) -> String {
    match rate.shown_messages() {
        few if few < 1_000.0 => few.to_string(),
        many => count(many as u64),
    }
}

/// Formats a byte count in binary units.
pub fn size(bytes: u64) -> String {
    let mut unit = 0;
    let mut rest = bytes as f64;
    while rest >= 1_000.0 && unit + 1 < SIZES.len() {
        rest /= 1_024.0;
        unit += 1;
    }
    let digits = usize::from(unit > 0 && rest < 10.0);
    format!("{rest:.digits$} {}", SIZES[unit])
}

/// Formats a duration in its largest whole unit.
pub fn span(ms: i64) -> String {
    let largest = SPANS.iter().find(|(unit, _)| ms >= *unit);
    largest.map_or_else(|| format!("{ms} ms"), |(unit, name)| format!("{} {name}", ms / unit))
}

/// Formats a duration in words, in the largest unit that represents it exactly.
pub fn duration(ms: u64) -> String {
    let units = [
        (86_400_000, "day"),
        (3_600_000, "hour"),
        (60_000, "minute"),
        (1_000, "second"),
    ];
    let exact = units.into_iter().find(|(unit, _)| ms.is_multiple_of(*unit));
    let (unit, name) = exact.unwrap_or((1, "millisecond"));
    counted(ms / unit, name)
}

/// Renders Unix milliseconds as a UTC timestamp.
pub fn timestamp(ms: i64) -> Html {
    let Ok(at) = OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000) else {
        return html! { (ms) " ms" };
    };
    let date = format!("{:04}-{:02}-{:02}", at.year(), u8::from(at.month()), at.day());
    let clock = format!(
        "{:02}:{:02}:{:02}.{:03}",
        at.hour(),
        at.minute(),
        at.second(),
        at.millisecond()
    );
    html! { time datetime=(format!("{date}T{clock}Z")) { (date) " " (clock) " UTC" } }
}

/// Parses a `datetime-local` value such as `2026-01-31T14:05`, with optional seconds, into Unix milliseconds.
pub fn parse_timestamp(text: &str) -> Option<i64> {
    let (date, clock) = text.split_once('T')?;
    let mut date = date.splitn(3, '-');
    let year = date.next()?.parse().ok()?;
    let month = date.next()?.parse::<u8>().ok()?;
    let date = Date::from_calendar_date(year, month.try_into().ok()?, date.next()?.parse().ok()?).ok()?;
    let clock = clock
        .split(':')
        .map(str::parse::<u8>)
        .collect::<Result<Vec<u8>, _>>()
        .ok()?;
    let clock = match clock[..] {
        [hours, minutes] => Time::from_hms(hours, minutes, 0),
        [hours, minutes, seconds] => Time::from_hms(hours, minutes, seconds),
        _ => return None,
    };
    Some(OffsetDateTime::new_utc(date, clock.ok()?).unix_timestamp() * 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_sizes_and_times_are_human_readable() {
        assert_eq!(
            [0, 999, 1_000, -1_234_567].map(count),
            ["0", "999", "1,000", "-1,234,567"]
        );
        assert_eq!(
            [0, 999, 1_000, 5 << 30].map(size),
            ["0 B", "999 B", "1.0 KiB", "5.0 GiB"]
        );
        assert_eq!(
            [0, 59_999, 3_600_000, 200_000_000].map(span),
            ["0 ms", "59 s", "1 h", "2 d"]
        );
        assert_eq!(
            [0, 1, 2].map(|number| counted(number, "queue")),
            ["0 queues", "1 queue", "2 queues"]
        );
        assert_eq!(
            [0.0, 0.417, 12.3, 1_234.5].map(|messages| message_rate(Rate::per_second(messages, 0.0))),
            ["0", "0.42", "12", "1,235"]
        );
        let shown = timestamp(1_700_000_000_123).into_string();
        assert!(shown.contains("2023-11-14 22:13:20.123 UTC"), "{shown}");
        assert_eq!(timestamp(i64::MAX).into_string(), format!("{} ms", i64::MAX));
    }

    #[test]
    fn browser_datetime_input_is_parsed() {
        assert_eq!(parse_timestamp("1970-01-02T00:01"), Some(86_460_000));
        assert_eq!(parse_timestamp("2023-11-14T22:13:20"), Some(1_700_000_000_000));
        for wrong in [
            "",
            "2023",
            "2023-02-30T00:00",
            "2023-01-01T24:00",
            "2023-01-01T1:2:3:4",
            "x-1-1T1:1",
        ] {
            assert_eq!(parse_timestamp(wrong), None, "{wrong}");
        }
    }
}
