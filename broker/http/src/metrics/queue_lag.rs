//! Selects the series of `flotilla_consumer_lag`, which has one for each consumer group and queue.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use flotilla_cluster_view::lags::QueueLag;

use super::exposition::{Family, Series};
use crate::LABELLED_SERIES_MAX;

const LAG: Family = Family::gauge(
    "flotilla_consumer_lag",
    "messages that a consumer group is meant to consume and has not finished",
    &["consumer_group", "queue", "topic"],
);
const OMITTED_SERIES: Family = Family::gauge(
    "flotilla_consumer_lag_omitted_series",
    "series of consumer lag that this node omits because of the series limit",
    &[],
);
const OMITTED_GROUPS: Family = Family::gauge(
    "flotilla_consumer_lag_omitted_groups",
    "consumer groups for which this node omits all series of consumer lag",
    &[],
);

/// Whether a series has the largest lag of its consumer group, and that lag.
type Rank = (bool, i64);

/// At the series limit, keeps the largest lag of each consumer group first and then the largest of the rest, so that alerts
/// and autoscalers still see every group that is behind.
#[derive(Debug, Default)]
pub struct QueueLags<'a> {
    /// The top of the heap is omitted next. Names break ties, so that every scrape omits the same series.
    kept: BinaryHeap<(Reverse<Rank>, &'a str, String, u32)>,
    omitted_series: i64,
    omitted_groups: i64,
}

impl<'a> QueueLags<'a> {
    /// Adds all queues of a consumer group.
    pub fn add(&mut self, consumer_group: &'a str, queues: Vec<QueueLag>) {
        let largest = (0..queues.len()).min_by_key(|at| Reverse(queues[*at].messages()));
        for (at, queue) in queues.into_iter().enumerate() {
            let rank = (Some(at) == largest, queue.messages());
            self.kept
                .push((Reverse(rank), consumer_group, queue.topic, queue.queue));
            if self.kept.len() > LABELLED_SERIES_MAX
                && let Some((Reverse((is_largest, _)), ..)) = self.kept.pop()
            {
                self.omitted_series += 1;
                self.omitted_groups += i64::from(is_largest);
            }
        }
    }

    /// Appends the series to `out`.
    pub fn render(self, out: &mut String) {
        let mut series = Series::begin(out, LAG, "");
        for (Reverse((_, messages)), name, topic, queue) in self.kept {
            series.put(&[name, &queue.to_string(), &topic], messages);
        }
        Series::begin(out, OMITTED_SERIES, "").put(&[], self.omitted_series);
        Series::begin(out, OMITTED_GROUPS, "").put(&[], self.omitted_groups);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queues(count: usize, max_offset: i64) -> Vec<QueueLag> {
        let queue = |queue| QueueLag {
            topic: "T".to_owned(),
            queue,
            consumer_offset: Some(0),
            next: 0,
            max_offset,
            ..QueueLag::default()
        };
        (0..count as u32).map(queue).collect()
    }

    #[test]
    fn series_format_matches_earlier_releases() {
        let (mut lags, mut out) = (QueueLags::default(), String::new());
        lags.add("billing", queues(1, 9));
        lags.render(&mut out);
        let series: Vec<&str> = out.lines().filter(|line| !line.starts_with('#')).collect();
        let lag = r#"flotilla_consumer_lag{consumer_group="billing",queue="0",topic="T"} 9"#;
        assert_eq!(series[..2], [lag, "flotilla_consumer_lag_omitted_series 0"]);
    }

    #[test]
    fn a_group_is_omitted_only_if_there_are_more_groups_than_series() {
        let names: Vec<String> = (0..LABELLED_SERIES_MAX).map(|number| number.to_string()).collect();
        let mut lags = QueueLags::default();
        lags.add("behind", queues(LABELLED_SERIES_MAX, 9));
        lags.add("idle", queues(4, 0));
        assert_eq!((lags.omitted_series, lags.omitted_groups), (4, 0));
        assert!(lags.kept.iter().any(|(_, name, ..)| *name == "idle"));
        names.iter().for_each(|name| lags.add(name, queues(1, 1)));
        assert_eq!(lags.omitted_groups, 2);
        assert!(lags.kept.iter().any(|(_, name, ..)| *name == "behind"));
    }
}
