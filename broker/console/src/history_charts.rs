//! Renders the history charts, for the last five minutes, the last hour or the whole history that nodes retain.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use flotilla_api::http::{History, HistoryMinute};
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::history::{HistoryScope, MINUTE_MS};
use flotilla_config::Console;
use flotilla_http::history::{self, Resolution, Window};
use maud::{Html, html};
use schemars::JsonSchema;
use serde::Deserialize;

use super::chart::{Chart, Series, Unit};
use super::page_url;
use super::text::text;

/// The length of the history that nodes retain.
const HOURS_MAX: u8 = 6;
/// The length of the default range.
const DEFAULT_RANGE_MS: i64 = 5 * MINUTE_MS;
/// The current bucket is drawn once one of this many parts of it has elapsed. Before that, its rate is mostly noise.
const BUCKET_PARTS: i64 = 5;
/// Rates are shown per second once a per-minute rate reaches this value.
const PER_SECOND_THRESHOLD: u64 = 600;
/// Maximum number of queues with their own series in a lag chart.
const QUEUES_MAX: usize = 5;

/// The time range of the charts.
#[derive(Clone, Copy, Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TimeRange {
    /// Without it, the range is five minutes.
    hours: Option<u8>,
}

impl TimeRange {
    fn hours(self) -> Option<u8> {
        self.hours.map(|hours| hours.clamp(1, HOURS_MAX))
    }

    fn length_ms(self) -> i64 {
        self.hours()
            .map_or(DEFAULT_RANGE_MS, |hours| i64::from(hours) * 60 * MINUTE_MS)
    }

    /// Returns the buckets of the range, which ends with the current bucket.
    fn window(self, about: HistoryScope<'_>, now_ms: i64) -> Window {
        let resolution = match (self.hours, about) {
            (None, HistoryScope::Node | HistoryScope::Topic(_)) => Resolution::Recent,
            _ => Resolution::Minute,
        };
        let bucket_ms = resolution.bucket_ms();
        Window {
            since_ms: (now_ms.div_euclid(bucket_ms) + 1) * bucket_ms - self.length_ms(),
            resolution,
        }
    }

    /// Renders links to the other time ranges, and to the external metrics system if one is configured.
    fn choice(self, address: &str, console: &Console) -> Html {
        html! {
            nav.views aria-label="Time range" {
                a href=(address) aria-current=[self.hours.is_none().then_some("true")] { "Last 5 minutes" }
                @for (hours, name) in [(1, "Last hour"), (HOURS_MAX, "Last 6 hours")] {
                    a href=(format!("{address}?hours={hours}")) aria-current=[(Some(hours) == self.hours()).then_some("true")] { (name) }
                }
                @if let Some(host) = console.metrics_host() {
                    a href=(console.metrics_address) { "More history at " (text(&host)) }
                }
            }
        }
    }
}

/// The metrics for a time range.
struct ChartData<'a> {
    console: &'a Console,
    range: TimeRange,
    window: Window,
    /// When the history was requested.
    now_ms: i64,
    history: History,
}

impl<'a> ChartData<'a> {
    async fn of_cluster(broker: &'a Broker, about: HistoryScope<'_>, range: TimeRange) -> Self {
        let now_ms = broker.clock.now_ms();
        let window = range.window(about, now_ms);
        Self {
            console: &broker.settings.console,
            range,
            window,
            now_ms,
            history: history::of_cluster(broker, about, window).await,
        }
    }

    /// Returns the value of a metric for each bucket.
    fn values(&self, metric: impl Fn(&HistoryMinute) -> Option<u64>) -> Vec<Option<u64>> {
        let bucket_ms = self.window.resolution.bucket_ms();
        let mut values = vec![None; (self.range.length_ms() / bucket_ms) as usize];
        for bucket in &self.history.minutes {
            let index = usize::try_from((bucket.at - self.window.since_ms).div_euclid(bucket_ms));
            if let Some(value) = index.ok().and_then(|index| values.get_mut(index)) {
                *value = metric(bucket);
            }
        }
        values
    }

    /// Returns the per-minute rate of a counter for each bucket. The current bucket counts only its elapsed time.
    fn rates(&self, counter: impl Fn(&HistoryMinute) -> Option<u64>) -> Vec<Option<u64>> {
        let bucket_ms = self.window.resolution.bucket_ms();
        self.values(|bucket| {
            let elapsed_ms = (self.now_ms - bucket.at).min(bucket_ms);
            if elapsed_ms < bucket_ms / BUCKET_PARTS {
                return None;
            }
            Some(counter(bucket)?.saturating_mul(MINUTE_MS.unsigned_abs()) / elapsed_ms.unsigned_abs())
        })
    }

    fn chart(&self, title: &'static str, unit: Unit, lines: Vec<Series>) -> Html {
        let chart = Chart {
            title,
            unit,
            from_ms: self.window.since_ms,
            bucket_ms: self.window.resolution.bucket_ms(),
            lines,
        };
        chart.draw()
    }

    /// Renders the chart of messages in and out.
    fn messages(&self) -> Html {
        let incoming = self.rates(|minute| minute.messages_in);
        let outgoing = self.rates(|minute| minute.messages_out);
        let titles = ["Messages per minute", "Messages per second"];
        self.throughput_chart(titles, Unit::Count, [incoming, outgoing])
    }

    /// Renders the chart of bytes in and out.
    fn bytes(&self) -> Html {
        let incoming = self.rates(|minute| minute.bytes_in);
        let outgoing = self.rates(|minute| minute.bytes_out);
        let titles = ["Bytes per minute", "Bytes per second"];
        self.throughput_chart(titles, Unit::Bytes, [incoming, outgoing])
    }

    fn throughput_chart(
        &self,
        [by_minute, by_second]: [&'static str; 2],
        unit: Unit,
        mut flows: [Vec<Option<u64>>; 2],
    ) -> Html {
        let most = flows.iter().flatten().flatten().max();
        let is_per_second = most.is_some_and(|most| *most >= PER_SECOND_THRESHOLD);
        if is_per_second {
            flows
                .iter_mut()
                .flatten()
                .flatten()
                .for_each(|rate| *rate = (*rate + 30) / 60);
        }
        let title = if is_per_second { by_second } else { by_minute };
        let lines = ["In", "Out"].into_iter().zip(flows).map(|(name, values)| Series {
            name: name.to_owned(),
            values,
        });
        self.chart(title, unit, lines.collect())
    }

    /// Returns the series of the total lag and of the queues with the highest lag.
    fn lags(&self) -> Vec<Series> {
        let mut most: BTreeMap<(&str, u32), u64> = BTreeMap::new();
        for (topic, queues) in self.history.minutes.iter().flat_map(|minute| &minute.queues) {
            for (queue, lag) in queues {
                let most = most.entry((topic, *queue)).or_default();
                *most = (*most).max(*lag);
            }
        }
        let mut longest: Vec<((&str, u32), u64)> = most.into_iter().collect();
        longest.sort_by_key(|(_, lag)| Reverse(*lag));
        let all = Series {
            name: "All queues".to_owned(),
            values: self.values(|minute| minute.lag),
        };
        let longest = longest.into_iter().take(QUEUES_MAX).map(|((topic, queue), _)| Series {
            name: format!("{topic}, queue {queue}"),
            values: self.values(|minute| lag_of(minute, topic, queue)),
        });
        [all].into_iter().chain(longest).collect()
    }

    /// Renders the charts of the page at `address`, with notes about missing data.
    fn render(&self, address: &str, charts: &Html) -> Html {
        let nodes = |minute: Option<&HistoryMinute>| minute.map(|minute| minute.nodes);
        let minutes = &self.history.minutes;
        html! {
            (self.range.choice(address, self.console))
            div.charts { (charts) }
            @if !self.history.missing.is_empty() {
                p.hint {
                    "Data is missing from nodes that did not respond"
                    @if self.window.resolution == Resolution::Recent { " or whose version lacks this range" }
                    ": " @for node in &self.history.missing { (text(node)) " " }
                }
            }
            @if minutes.iter().any(|minute| Some(minute.nodes) < nodes(minutes.last())) {
                p.hint { "Some nodes have no history for part of this range, so that part is incomplete." }
            }
        }
    }
}

fn lag_of(minute: &HistoryMinute, topic: &str, queue: u32) -> Option<u64> {
    match minute.queues.get(topic).and_then(|queues| queues.get(&queue)) {
        Some(lag) => Some(*lag),
        // The lag is zero only if the listed queues add up to the total: some nodes may have kept only their total.
        None => {
            let named: u64 = minute.queues.values().flat_map(BTreeMap::values).sum();
            (minute.lag? <= named).then_some(0)
        }
    }
}

/// Renders the throughput charts of the cluster.
pub async fn cluster(broker: &Broker, range: TimeRange) -> Html {
    let data = ChartData::of_cluster(broker, HistoryScope::Node, range).await;
    let charts = html! { (data.messages()) (data.bytes()) };
    data.render("/", &charts)
}

/// Renders the throughput charts of a topic.
pub async fn topic(broker: &Broker, name: &str, range: TimeRange) -> Html {
    let data = ChartData::of_cluster(broker, HistoryScope::Topic(name), range).await;
    let charts = html! { (data.messages()) (data.bytes()) };
    data.render(&page_url("topics", name), &charts)
}

/// Renders the lag chart of a consumer group.
pub async fn consumer_group(broker: &Broker, name: &str, range: TimeRange) -> Html {
    let data = ChartData::of_cluster(broker, HistoryScope::ConsumerGroup(name), range).await;
    let chart = data.chart("Consumer lag", Unit::Count, data.lags());
    data.render(&page_url("consumers", name), &chart)
}

/// Renders the throughput and disk usage charts of a node.
pub async fn node(broker: &Broker, name: &str, range: TimeRange) -> Html {
    let now_ms = broker.clock.now_ms();
    let window = range.window(HistoryScope::Node, now_ms);
    let history = history::of_nodes(broker, vec![name.to_owned()], HistoryScope::Node, window).await;
    let data = ChartData {
        console: &broker.settings.console,
        range,
        window,
        now_ms,
        history,
    };
    let line = |name: &str, values| Series {
        name: name.to_owned(),
        values,
    };
    let disk = vec![
        line("Used", data.values(|minute| minute.disk_used_bytes)),
        line("Capacity", data.values(|minute| minute.disk_size_bytes)),
    ];
    let charts = html! { (data.messages()) (data.chart("Disk", Unit::Bytes, disk)) };
    data.render(&page_url("nodes", name), &charts)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTES: usize = 60;

    static NO_METRICS: Console = Console {
        metrics_address: String::new(),
    };

    fn hour(minutes: Vec<HistoryMinute>) -> ChartData<'static> {
        chart_data(TimeRange { hours: Some(1) }, 1_700_000_040_000, minutes)
    }

    fn chart_data(range: TimeRange, now_ms: i64, minutes: Vec<HistoryMinute>) -> ChartData<'static> {
        ChartData {
            console: &NO_METRICS,
            range,
            window: range.window(HistoryScope::Node, now_ms),
            now_ms,
            history: History {
                minutes,
                ..History::default()
            },
        }
    }

    /// So many minutes before the current minute.
    fn minute(ago: i64) -> HistoryMinute {
        HistoryMinute {
            at: 1_700_000_040_000 - ago * MINUTE_MS,
            nodes: 1,
            ..HistoryMinute::default()
        }
    }

    #[test]
    fn a_partial_bucket_shows_the_same_rate_as_a_complete_one() {
        const START: i64 = 1_700_000_040_000;
        for (hours, bucket_ms, buckets) in [(None, 10_000, 30), (Some(1), MINUTE_MS, MINUTES)] {
            // One message per millisecond.
            let bucket = |at: i64, elapsed_ms: i64| HistoryMinute {
                at,
                messages_in: Some(elapsed_ms.unsigned_abs()),
                ..HistoryMinute::default()
            };
            for (elapsed_ms, expected) in [(0, None), (500, None), (bucket_ms / 2, Some(60_000))] {
                let history = vec![bucket(START - bucket_ms, bucket_ms), bucket(START, elapsed_ms)];
                let data = chart_data(TimeRange { hours }, START + elapsed_ms, history);
                let rates = data.rates(|bucket| bucket.messages_in);
                assert_eq!(rates.len(), buckets);
                assert_eq!(rates[buckets - 3..], [None, Some(60_000), expected]);
            }
        }
    }

    #[test]
    fn lag_has_one_bucket_per_minute_in_the_default_range() {
        let window = TimeRange::default().window(HistoryScope::ConsumerGroup("G"), 10 * MINUTE_MS);
        assert_eq!(
            (window.resolution, window.since_ms),
            (Resolution::Minute, 6 * MINUTE_MS)
        );
    }

    #[test]
    fn time_ranges_span_five_minutes_to_the_full_history() {
        let range = |hours| TimeRange { hours };
        let windows =
            [None, Some(0), Some(6), Some(99)].map(|hours| range(hours).window(HistoryScope::Node, 1_700_000_041_234));
        let ago = windows.map(|window| (1_700_000_040_000 - window.since_ms) / 1_000);
        assert_eq!(ago, [290, 59 * 60, 359 * 60, 359 * 60]);
        let choice = range(Some(6)).choice("/x", &NO_METRICS).into_string();
        let now = "<a href=\"/x?hours=6\" aria-current=\"true\">Last 6 hours</a>";
        assert!(
            choice.contains(now) && choice.contains("<a href=\"/x?hours=1\">"),
            "{choice}"
        );
        assert_eq!(choice.matches("<a ").count(), 3, "{choice}");
    }

    #[test]
    fn chart_links_to_external_dashboard() {
        let console = Console {
            metrics_address: "https://g:3000/d/x?a=\"&b".to_owned(),
        };
        let choice = TimeRange::default().choice("/x", &console).into_string();
        let link = "<a href=\"https://g:3000/d/x?a=&quot;&amp;b\">More history at <bdi>g:3000</bdi></a>";
        assert!(choice.contains(link), "{choice}");
    }

    #[test]
    fn high_rates_are_shown_per_second() {
        let of = |messages| {
            let minutes = vec![HistoryMinute {
                messages_in: Some(messages),
                ..minute(5)
            }];
            hour(minutes).messages().into_string()
        };
        let few = of(599);
        assert!(
            few.contains("Messages per minute") && few.contains("<strong>599</strong>"),
            "{few}"
        );
        let many = of(6_000);
        assert!(
            many.contains("Messages per second") && many.contains("<strong>100</strong>"),
            "{many}"
        );
    }

    #[test]
    fn queues_with_the_highest_lag_get_their_own_series() {
        let left = |ago, queues: &[(u32, u64)]| HistoryMinute {
            lag: Some(queues.iter().map(|(_, lag)| lag).sum()),
            queues: [("T".to_owned(), queues.iter().copied().collect())].into(),
            ..minute(ago)
        };
        let only_sum = HistoryMinute {
            lag: Some(9),
            ..minute(3)
        };
        let all: Vec<(u32, u64)> = (0..10).map(|queue| (queue, 1 + u64::from(queue))).collect();
        let hour = hour(vec![only_sum, left(2, &all), left(1, &[(0, 100)])]);
        let lines = hour.lags();
        let names: Vec<&str> = lines.iter().map(|line| line.name.as_str()).collect();
        let queues = ["T, queue 0", "T, queue 9", "T, queue 8", "T, queue 7", "T, queue 6"];
        assert_eq!((names[0], &names[1..]), ("All queues", &queues[..]));
        let last = |line: usize| lines[line].values[MINUTES - 4..].to_vec();
        assert_eq!(last(0), [Some(9), Some(55), Some(100), None]);
        assert_eq!(last(1), [None, Some(1), Some(100), None]);
        assert_eq!(last(2), [None, Some(10), Some(0), None]);
        let in_part = HistoryMinute {
            lag: Some(109),
            ..left(1, &[(0, 100)])
        };
        assert_eq!([0, 9].map(|queue| lag_of(&in_part, "T", queue)), [Some(100), None]);
    }
}
