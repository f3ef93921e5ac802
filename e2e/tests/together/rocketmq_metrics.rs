//! Runs one workload of official clients against Apache RocketMQ and against three nodes, and compares their metrics with
//! the same Prometheus queries. The expected counts are those of `MetricsWorkload.java`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::apache::{ApacheCluster, Edition};
use flotilla_e2e::client::Client;
use flotilla_e2e::client_process::Dialogue;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::java::{Java, NEWEST_VERSION};
use flotilla_e2e::pop::Popper;
use flotilla_e2e::ports::Reserved;
use flotilla_e2e::prometheus::{self, Prometheus, Values};
use flotilla_e2e::wait;

/// A result, keyed like [`Values`].
type Counts = &'static [(&'static str, u32)];

/// The workload takes about 30 s on an idle machine.
const WORKLOAD_WITHIN: Duration = Duration::from_secs(300);
const SCRAPED_WITHIN: Duration = Duration::from_secs(60);
/// A body of 3,000 bytes, with its header and properties.
const MESSAGE_BYTES: f64 = 3_250.0;
/// The relative tolerance for bytes: the brokers add different properties to a message.
const BYTES_TOLERANCE: f64 = 0.1;
/// The tolerance for the age of a message, which is computed some time after a scrape has started.
const AGE_TOLERANCE_MS: f64 = 2_000.0;

/// Topics and their number of queues.
const TOPICS: [(&str, u32); 9] = [
    ("plain", 4),
    ("ordered", 4),
    ("delayed", 4),
    ("timed", 4),
    ("transactional", 4),
    ("failing", 4),
    ("popped", 4),
    ("held", 4),
    ("backlog", 1),
];

/// The topics under which both brokers count incoming messages; [`DIFFERENCES`] has the rest.
const INCOMING: &str = r#"{is_system="false", topic!~"timed|transactional|%RETRY%.*"}"#;
const SENT: Counts = &[
    ("normal plain", 100),
    ("fifo ordered", 40),
    ("delay delayed", 12),
    ("normal failing", 6),
    ("normal popped", 20),
    ("normal held", 7),
    ("normal backlog", 50),
];

/// Only redeliveries by POP are counted; those from a retry topic are not.
const DELIVERED: Counts = &[
    ("readers plain", 100),
    ("readers delayed", 12),
    ("readers timed", 8),
    ("readers transactional", 9),
    ("readers backlog", 50),
    ("in-order ordered", 40),
    ("failers failing", 6),
    ("poppers popped", 20 + 4),
    ("holders held", 7),
    ("laggards backlog", 25),
];

/// Series whose sums by consumer group and topic must be equal.
const SUMS: &[(&str, Counts)] = &[
    (r#"rocketmq_messages_out_total{is_system="false"}"#, DELIVERED),
    (
        r#"rocketmq_messages_out_total{is_retry="true"}"#,
        &[("poppers popped", 4)],
    ),
    ("rocketmq_send_to_dlq_messages_total", &[("failers failing", 6)]),
    ("rocketmq_commit_messages_total", &[("transactional", 9)]),
    ("rocketmq_rollback_messages_total", &[("transactional", 5)]),
    ("rocketmq_half_messages", &[("transactional", 3)]),
    (
        "rocketmq_finish_message_latency_milliseconds_count",
        &[("transactional", 9)],
    ),
    (
        r#"rocketmq_consumer_lag_messages{topic!="held"}"#,
        &[("laggards backlog", 40)],
    ),
    (
        r#"rocketmq_consumer_inflight_messages{topic!="held"}"#,
        &[("laggards backlog", 15)],
    ),
    ("rocketmq_consumer_ready_messages", &[("laggards backlog", 25)]),
];

/// Only the labels are compared, because a client can connect to several nodes.
const CONNECTIONS: &[(&str, Counts)] = &[
    (
        "group by (language, protocol_type, version) (rocketmq_producer_connections > 0)",
        &[("java remoting v5_5_1", 1)],
    ),
    (
        "group by (consume_mode, consumer_group, language, protocol_type, version) (rocketmq_consumer_connections > 0)",
        &[
            ("push readers java remoting v5_5_1", 1),
            ("push in-order java remoting v5_5_1", 1),
            ("push failers java remoting v5_5_1", 1),
            ("push poppers java remoting v5_5_1", 1),
            ("push holders java remoting v5_5_1", 1),
            ("pull laggards java remoting v5_5_1", 1),
        ],
    ),
];

/// Queries whose results differ on purpose: RocketMQ's, then Flotilla's.
const DIFFERENCES: &[(&str, [Counts; 2])] = &[
    // RocketMQ counts timer and half messages under its internal topics, and retries as delayed messages.
    (
        r#"sum by (message_type, topic) (rocketmq_messages_in_total{
            topic=~"timed|transactional|%RETRY%.*|rmq_sys_wheel_timer|RMQ_SYS_TRANS_HALF_TOPIC"}) > 0"#,
        [
            &[
                ("delay rmq_sys_wheel_timer", 8),
                ("transaction RMQ_SYS_TRANS_HALF_TOPIC", 9 + 5 + 3),
                ("delay %RETRY%failers", 6 * 2),
            ],
            &[("delay timed", 8), ("transaction transactional", 9)],
        ],
    ),
    // RocketMQ overlooks the unacknowledged messages of a push consumer that pops.
    (
        r#"sum by (topic) (rocketmq_consumer_lag_messages{topic="held"})"#,
        [&[("held", 0)], &[("held", 7)]],
    ),
    (
        r#"sum by (topic) (rocketmq_consumer_inflight_messages{topic="held"})"#,
        [&[("held", 0)], &[("held", 7)]],
    ),
];

/// An index into the results of [`DIFFERENCES`].
#[derive(Clone, Copy)]
enum Broker {
    Apache,
    Flotilla,
}

/// The ages of the backlog, in the order in which the workload prints their store times.
const AGES: [&str; 2] = [
    r#"rocketmq_consumer_lag_latency_milliseconds{consumer_group="laggards"}"#,
    r#"rocketmq_consumer_queueing_latency_milliseconds{consumer_group="laggards"}"#,
];

fn incoming(metric: &str) -> String {
    format!("sum by (message_type, topic) ({metric}{INCOMING}) > 0")
}

fn by_group(series: &str) -> String {
    format!("sum by (consumer_group, topic) ({series}) > 0")
}

fn scaled(counts: Counts, factor: f64) -> Values {
    let values = counts
        .iter()
        .map(|&(labels, count)| (labels.to_owned(), f64::from(count) * factor));
    values.collect()
}

/// The workload, and a Prometheus server that scrapes their cluster.
struct Observed {
    prometheus: Prometheus,
    workload: Dialogue,
}

impl Observed {
    fn start(folder: &Path, client: Client, name_servers: String, targets: &[u16]) -> Result<Self> {
        let mut popper = Popper::over(client);
        popper.set_mode("popped", "poppers", "POP")?;
        popper.set_mode("held", "holders", "POP")?;
        let java = Java::build(NEWEST_VERSION)?;
        Ok(Self {
            prometheus: Prometheus::start(&folder.join("prometheus"), targets)?,
            workload: prometheus::start_workload(&java, &folder.join("workload"), name_servers)?,
        })
    }

    /// Waits until a query returns exactly the expected series, each within `tolerance` of its expected value.
    fn await_values(&self, query: &str, expected: &Values, tolerance: impl Fn(f64) -> f64) -> Result<Values> {
        wait::until(query, SCRAPED_WITHIN, || {
            let found = self.prometheus.query(query)?;
            let mut pairs = found.values().zip(expected.values());
            let is_close = pairs.all(|(found, expected)| (found - expected).abs() <= tolerance(*expected));
            ensure!(
                is_close && found.keys().eq(expected.keys()),
                "expected {expected:?}, found {found:?}"
            );
            Ok(Some(found))
        })
    }

    fn await_counts(&self, query: &str, counts: Counts) -> Result<()> {
        self.await_values(query, &scaled(counts, 1.0), |_| 0.0).map(drop)
    }

    /// Checks counts and ages, and compares the byte queries with `bytes`. Returns their results.
    fn check(&self, broker: Broker, bytes: Vec<(String, Values)>) -> Result<Vec<(String, Values)>> {
        let store_times = self.workload.line(WORKLOAD_WITHIN)?;
        self.await_counts(&incoming("rocketmq_messages_in_total"), SENT)?;
        self.await_counts(&incoming("rocketmq_message_size_count"), SENT)?;
        for &(query, counts) in DIFFERENCES {
            self.await_counts(query, counts[broker as usize])?;
        }
        for &(series, counts) in SUMS {
            self.await_counts(&by_group(series), counts)?;
        }
        for &(query, counts) in CONNECTIONS {
            self.await_counts(query, counts)?;
        }
        // The workloads run at different times, so each age is compared with the store time of its own message.
        let (uncommitted, unpulled) = store_times.split_once(' ').context("two store times")?;
        for (age, stored) in AGES.into_iter().zip([uncommitted, unpulled]) {
            let expected = Values::from([(String::new(), stored.parse::<f64>()?)]);
            let query = format!("min(timestamp({age}) * 1000 - {age})");
            self.await_values(&query, &expected, |_| AGE_TOLERANCE_MS)?;
        }
        let mut results = Vec::new();
        for (query, expected) in bytes {
            let found = self.await_values(&query, &expected, |value| value * BYTES_TOLERANCE)?;
            results.push((query, found));
        }
        Ok(results)
    }
}

/// Returns the byte queries with RocketMQ's results.
fn check_apache() -> Result<Vec<(String, Values)>> {
    let mut ports = Reserved::default();
    let exporter = ports.node()?.http;
    // At the interval of the other tests, the broker would discard the undecided transactions after 15 s.
    let settings = format!(
        "metricsExporterType=PROM\nmetricsPromExporterHost=127.0.0.1\nmetricsPromExporterPort={exporter}\n\
         transactionCheckInterval=3600000\n"
    );
    let apache = ApacheCluster::start_edition(Edition::Current, 1, false, &settings)?;
    for (topic, queues) in TOPICS {
        apache.create_topic(topic, queues)?;
    }
    let outgoing = by_group(r#"rocketmq_throughput_out_total{is_system="false"}"#);
    let bytes = vec![
        (incoming("rocketmq_throughput_in_total"), scaled(SENT, MESSAGE_BYTES)),
        (incoming("rocketmq_message_size_sum"), scaled(SENT, MESSAGE_BYTES)),
        (outgoing, scaled(DELIVERED, MESSAGE_BYTES)),
    ];
    let observed = Observed::start(apache.folder(), apache.client(0)?, apache.name_server(), &[exporter])?;
    observed.check(Broker::Apache, bytes)
}

#[test]
fn prometheus_queries_return_the_same_results_as_apache_rocketmq() -> Result<()> {
    let bytes = check_apache().context("Apache RocketMQ")?;
    let cluster = Cluster::steady(3)?;
    for (topic, queues) in TOPICS {
        cluster.http(0).create_topic(topic, queues)?;
    }
    let targets: Vec<u16> = cluster.nodes().iter().map(|node| node.ports.http).collect();
    let observed = Observed::start(cluster.folder(), cluster.client(0)?, cluster.name_servers(), &targets)?;
    observed.check(Broker::Flotilla, bytes).context("Flotilla")?;
    Ok(())
}
