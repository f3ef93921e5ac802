//! Renders time series as SVG charts on the server, with one step per bucket.
//!
//! The plot stretches to fit its container; the text around it does not. A chart is readable without the plot and
//! without colour: series differ by dash pattern, and the legend lists each name with its last and peak values.

use flotilla_cluster_view::history::MINUTE_MS;
use maud::{Html, html};

use super::humanize::{count, size};
use super::text::{plain, text};

/// Height of the plot in SVG units. A bucket is one unit wide.
const HEIGHT: f64 = 100.0;

/// The unit of a chart's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Count,
    Bytes,
}

/// A time series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Series {
    /// May contain user-supplied text.
    pub name: String,
    /// One value per bucket; `None` where there is no data.
    pub values: Vec<Option<u64>>,
}

#[derive(Clone, Debug)]
pub struct Chart {
    /// The title, including the unit.
    pub title: &'static str,
    pub unit: Unit,
    /// Start of the first bucket, in Unix milliseconds.
    pub from_ms: i64,
    /// Length of a bucket, in milliseconds.
    pub bucket_ms: i64,
    /// At most as many series as the stylesheet has dash patterns.
    pub lines: Vec<Series>,
}

impl Unit {
    fn format(self, value: u64) -> String {
        match self {
            Self::Count => count(value),
            Self::Bytes => size(value),
        }
    }

    /// Returns the top of the axis: a round number of at least `peak` whose half is also round.
    fn axis_max(self, peak: u64) -> u64 {
        let mut unit = 1;
        if self == Self::Bytes {
            while peak / unit >= 1_000 {
                unit *= 1_024;
            }
        }
        let peak = peak.div_ceil(unit);
        let mut digit = 1_u64;
        while peak / digit >= 10 {
            digit *= 10;
        }
        let round = [1, 2, 4, 6, 8, 10].map(|times| digit.saturating_mul(times));
        let top = round.into_iter().find(|top| top % 2 == 0 && *top >= peak);
        top.unwrap_or(peak).saturating_mul(unit)
    }
}

impl Chart {
    /// Renders the chart with its axes and legend.
    pub fn draw(&self) -> Html {
        let known = self.lines.iter().flat_map(|line| &line.values).flatten();
        let top = self.unit.axis_max(known.copied().max().unwrap_or_default());
        let buckets = self
            .lines
            .iter()
            .map(|line| line.values.len())
            .max()
            .unwrap_or_default();
        let at = |bucket: usize| self.start_time(bucket as i64);
        let (begin, end) = (at(0), at(buckets));
        html! {
            figure.chart {
                figcaption { (self.title) }
                div.plot {
                    div.scale aria-hidden="true" { span { (self.unit.format(top)) } span { (self.unit.format(top / 2)) } span { "0" } }
                    svg viewBox=(format!("0 0 {buckets} {HEIGHT}")) preserveAspectRatio="none" role="img"
                        aria-label=(format!("{} from {begin} to {end} UTC. The values are listed below.", self.title)) {
                        path.grid d=(format!("M0 0H{buckets}M0 {0}H{buckets}M0 {HEIGHT}H{buckets}", HEIGHT / 2.0)) {}
                        @for (line, number) in self.lines.iter().zip(0..) {
                            @if number == 0 { path.area d=(steps(&line.values, top, true)) {} }
                            path.(format!("line{number}")) d=(steps(&line.values, top, false)) {}
                        }
                        @for bucket in 0..buckets {
                            @if let Some(figures) = self.values_at(bucket) {
                                rect x=(bucket) width="1" height=(HEIGHT) { title { (at(bucket)) " UTC: " (figures) } }
                            }
                        }
                    }
                    div.times aria-hidden="true" { span { (begin) } span { (at(buckets / 2)) } span { (end) " UTC" } }
                }
                ul.legend { @for (line, number) in self.lines.iter().zip(0..) { li { (self.legend_entry(line, number)) } } }
            }
        }
    }

    /// Formats the start of a bucket as a time of day, with seconds if buckets are shorter than a minute.
    fn start_time(&self, bucket: i64) -> String {
        let second = (self.from_ms + bucket * self.bucket_ms)
            .div_euclid(1_000)
            .rem_euclid(24 * 3_600);
        let time = format!("{:02}:{:02}", second / 3_600, second / 60 % 60);
        match self.bucket_ms < MINUTE_MS {
            true => format!("{time}:{:02}", second % 60),
            false => time,
        }
    }

    /// Formats the values of all series in a bucket, if there are any.
    fn values_at(&self, bucket: usize) -> Option<String> {
        let known = self.lines.iter().filter_map(|line| {
            let sample = (*line.values.get(bucket)?)?;
            Some(format!("{} {}", plain(&line.name), self.unit.format(sample)))
        });
        let known: Vec<String> = known.collect();
        (!known.is_empty()).then(|| known.join(", "))
    }

    fn legend_entry(&self, line: &Series, number: usize) -> Html {
        let known = || {
            line.values
                .iter()
                .zip(0..)
                .filter_map(|(value, at)| Some(((*value)?, at)))
        };
        // Ties go to the most recent bucket.
        let peak = known().max();
        html! {
            svg viewBox="0 0 28 8" width="28" height="8" aria-hidden="true" { path.(format!("line{number}")) d="M0 4H28" {} }
            " " (text(&line.name)) ": "
            @match known().last().zip(peak) {
                None => "no data",
                Some(((last, _), (peak, at))) => {
                    strong { (self.unit.format(last)) }
                    @if peak > last { ", peak " (self.unit.format(peak)) " at " (self.start_time(at)) }
                }
            }
        }
    }
}

/// Builds an SVG path with one step per value, or the area below it.
fn steps(values: &[Option<u64>], top: u64, is_area: bool) -> String {
    let mut path = String::new();
    let mut is_drawn = false;
    for (value, at) in values.iter().chain([&None]).zip(0..) {
        match value {
            Some(value) => {
                let height = HEIGHT - HEIGHT * *value as f64 / top.max(1) as f64;
                path += &match (is_drawn, is_area) {
                    (true, _) => format!("V{height:.1}"),
                    (false, true) => format!("M{at} {HEIGHT}V{height:.1}"),
                    (false, false) => format!("M{at} {height:.1}"),
                };
                path += &format!("H{}", at + 1);
            }
            None if is_drawn && is_area => path += &format!("V{HEIGHT}Z"),
            None => {}
        }
        is_drawn = value.is_some();
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_maximum_is_a_round_number() {
        let counts = [0, 1, 2, 3, 10, 11, 41, 99, 100, 101, 6_001].map(|peak| Unit::Count.axis_max(peak));
        assert_eq!(counts, [2, 2, 2, 4, 10, 20, 60, 100, 100, 200, 8_000]);
        let sizes =
            [0, 999, 1_000, 3 << 20, 999 << 20, 1_000 << 20].map(|peak| Unit::Bytes.format(Unit::Bytes.axis_max(peak)));
        assert_eq!(sizes, ["2 B", "1.0 KiB", "2.0 KiB", "4.0 MiB", "1.0 GiB", "2.0 GiB"]);
        assert_eq!(Unit::Count.axis_max(u64::MAX), u64::MAX);
        assert!(Unit::Bytes.axis_max(u64::MAX) >= 1 << 60);
    }

    #[test]
    fn line_has_a_step_per_value_and_gaps_for_missing_data() {
        let values = [Some(0), Some(5), None, Some(10)];
        assert_eq!(steps(&values, 10, false), "M0 100.0H1V50.0H2M3 0.0H4");
        assert_eq!(steps(&values, 10, true), "M0 100V100.0H1V50.0H2V100ZM3 100V0.0H4V100Z");
        assert_eq!(steps(&[None, None], 10, true), "");
    }

    #[test]
    fn chart_has_a_text_alternative_and_escapes_user_text() {
        let line = |name: &str, values: [Option<u64>; 3]| Series {
            name: name.to_owned(),
            values: values.into(),
        };
        let chart = Chart {
            title: "Messages per minute",
            unit: Unit::Count,
            from_ms: 1_700_000_040_000,
            bucket_ms: MINUTE_MS,
            lines: vec![
                line("In", [Some(1), Some(1_200), Some(7)]),
                line("<b>\u{202e}", [None, Some(3), None]),
                line("Out", [None; 3]),
            ],
        };
        let drawn = chart.draw().into_string();
        for part in [
            "aria-label=\"Messages per minute from 22:14 to 22:17 UTC. The values are listed below.\"",
            "<bdi>In</bdi>: <strong>7</strong>, peak 1,200 at 22:15",
            "<bdi>&lt;b&gt;<span class=\"hidden\">U+202E</span></bdi>: <strong>3</strong></li>",
            "<bdi>Out</bdi>: no data",
            "<title>22:15 UTC: In 1,200, &lt;b&gt;U+202E 3</title>",
            "<title>22:16 UTC: In 7</title>",
            "<span>2,000</span><span>1,000</span><span>0</span>",
            "class=\"line2\"",
        ] {
            assert!(drawn.contains(part), "{part} is not in {drawn}");
        }
        assert!(!drawn.contains("<b>"), "{drawn}");
        let recent = Chart {
            bucket_ms: 10_000,
            ..chart
        };
        assert_eq!(recent.start_time(7), "22:15:10");
    }
}
