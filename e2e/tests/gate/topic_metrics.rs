//! Summed over the nodes, the metrics by topic and consumer group count each message once.
//!
//! A stall can repeat a send or lose a delivery. So stored messages are compared with the end of the queue, and each failed
//! read may account for one batch. `Http::metrics` rejects a scrape in which two series have the same labels.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use flotilla_api::grpc::receive_message_response::Content;
use flotilla_api::grpc::{self, Code};
use flotilla_api::{message, names};
use flotilla_bench::caller::Caller;
use flotilla_e2e::client::{Client, SUCCESS, expect, pull_request, pulled, send_back_request};
use flotilla_e2e::cluster::{CLUSTER_NAME, Cluster};
use flotilla_e2e::grpc_requests::{self, block_on, named, queue, seconds};
use flotilla_e2e::http::Metrics;
use flotilla_e2e::pop::{PopAsk, Popper};
use flotilla_e2e::{moves, timing, wait};
use serde_json::json;

const NODES: usize = 3;
const PULLERS: &str = "pullers";
const POPPERS: &str = "poppers";
const HTTP_READERS: &str = "http-readers";
const GRPC_READERS: &str = "grpc-readers";
/// The most messages of one read.
const BATCH: i32 = 4;
/// The shortest time that gRPC allows. A lost delivery is repeated after it.
const INVISIBLE_SECONDS: u32 = 10;
const PROGRESS: Duration = Duration::from_secs(20);

/// What a consumer has seen.
#[derive(Debug, Default)]
struct Reads {
    messages: i64,
    failures: i64,
}

impl Reads {
    /// Reads until at least `messages` have arrived. `read` gets the number so far, and returns how many more it got.
    fn until(messages: i64, mut read: impl FnMut(i64) -> Result<usize>) -> Result<Self> {
        let mut reads = Self::default();
        wait::until(&format!("{messages} messages are read"), PROGRESS, || {
            let outcome = read(reads.messages);
            reads.add(&outcome);
            outcome.map(|_| (reads.messages >= messages).then_some(()))
        })?;
        Ok(reads)
    }

    fn add(&mut self, outcome: &Result<usize>) {
        match outcome {
            Ok(messages) => self.messages += *messages as i64,
            Err(_) => self.failures += 1,
        }
    }
}

/// A cluster whose topics have one queue each, and the last scrapes of its dead nodes.
struct Scraped {
    cluster: Cluster,
    last_scrapes: BTreeMap<usize, Metrics>,
}

impl Scraped {
    fn scrape(&self) -> Result<Vec<Metrics>> {
        let of_node = |node: usize| match self.last_scrapes.get(&node) {
            Some(last) => Ok(last.clone()),
            None => self.cluster.http(node).metrics(),
        };
        (0..NODES).map(of_node).collect()
    }

    /// Adds up the series of all nodes that have these labels, and those that every series has.
    fn sum(&self, scrapes: &[Metrics], name: &str, labels: &[(&str, &str)]) -> i64 {
        let values = self.cluster.nodes().iter().zip(scrapes).filter_map(|(node, metrics)| {
            let mut all = labels.to_vec();
            all.extend([
                ("cluster", CLUSTER_NAME),
                ("node_id", node.name.as_str()),
                ("node_type", "broker"),
                ("is_system", "false"),
            ]);
            metrics.get(name, &all)
        });
        values.sum::<f64>() as i64
    }

    /// Waits until the count of stored messages equals the end of the queue, and returns it.
    fn await_stored(&self, topic: &str) -> Result<i64> {
        let mut client = self.cluster.client(0)?;
        wait::until(&format!("the messages of {topic} are counted"), PROGRESS, || {
            let labels = [("topic", topic), ("message_type", "normal")];
            let counted = self.sum(&self.scrape()?, "rocketmq_messages_in_total", &labels);
            let stored = client.max_offset(topic, 0)?;
            ensure!(counted == stored, "{counted} of {stored}");
            Ok(Some(stored))
        })
    }

    fn check_delivered(&self, topic: &str, group: &str, reads: &Reads) -> Result<()> {
        let scrapes = self.scrape()?;
        let [first, retried] = ["false", "true"].map(|is_retry| {
            let labels = [("topic", topic), ("consumer_group", group), ("is_retry", is_retry)];
            self.sum(&scrapes, "rocketmq_messages_out_total", &labels)
        });
        let expected = reads.messages..=reads.messages + reads.failures * i64::from(BATCH);
        ensure!(
            expected.contains(&(first + retried)),
            "{group} in {topic}: {first} first and {retried} repeated deliveries for {reads:?}"
        );
        Ok(())
    }

    fn send(&self, node: usize, topic: &str, messages: usize) -> Result<()> {
        let mut client = self.cluster.client(node)?;
        for _ in 0..messages {
            wait::until("a send succeeds", PROGRESS, || client.send(topic, 0, "m").map(Some))?;
        }
        Ok(())
    }

    /// Pulls and pops the first `messages` messages through a node.
    fn pull_and_pop(&self, node: usize, topic: &str, messages: i64) -> Result<[Reads; 2]> {
        let (mut client, mut popper) = (self.cluster.client(node)?, Popper::over(self.cluster.client(node)?));
        Ok([
            Reads::until(messages, |offset| pull(&mut client, topic, offset))?,
            Reads::until(messages, |_| pop(&mut popper, topic))?,
        ])
    }
}

fn pull(client: &mut Client, topic: &str, offset: i64) -> Result<usize> {
    let mut request = pull_request(topic, 0, offset, Duration::ZERO);
    request.fields.set("consumerGroup", PULLERS);
    request.fields.set("maxMsgNums", BATCH);
    Ok(pulled(&client.call(request)?, topic, 0)?.len())
}

fn pop(popper: &mut Popper, topic: &str) -> Result<usize> {
    let ask = PopAsk {
        queue: 0,
        max: BATCH,
        invisible: Duration::from_secs(INVISIBLE_SECONDS.into()),
        ..PopAsk::new(topic, POPPERS)
    };
    Ok(popper.pop(&ask)?.len())
}

fn grpc_call<A: prost::Message + Default>(
    cluster: &Cluster,
    name: &str,
    request: &impl prost::Message,
) -> Result<Vec<A>> {
    block_on(async {
        let caller = Caller::connect(cluster.grpc(2), "metrics".to_owned()).await?;
        tokio::time::timeout(timing::HANG, caller.call_all(name, request)).await?
    })
}

fn grpc_send(cluster: &Cluster, topic: &str) -> Result<()> {
    let request = grpc_requests::message(topic, "m");
    let responses: Vec<grpc::SendMessageResponse> = grpc_call(cluster, "SendMessage", &request)?;
    let status = responses.first().and_then(|response| response.status.as_ref());
    ensure!(status.is_some_and(|status| status.code() == Code::Ok), "{responses:?}");
    Ok(())
}

fn grpc_receive(cluster: &Cluster, topic: &str) -> Result<usize> {
    let request = grpc::ReceiveMessageRequest {
        group: named(GRPC_READERS),
        message_queue: queue(topic),
        batch_size: BATCH,
        invisible_duration: seconds(INVISIBLE_SECONDS.into()),
        // A long poll would hide a failed attempt.
        long_polling_timeout: seconds(0),
        ..grpc::ReceiveMessageRequest::default()
    };
    let responses: Vec<grpc::ReceiveMessageResponse> = grpc_call(cluster, "ReceiveMessage", &request)?;
    let mut messages = 0;
    for content in responses.into_iter().filter_map(|response| response.content) {
        if let Content::Status(status) = &content {
            ensure!([Code::Ok, Code::MessageNotFound].contains(&status.code()), "{status:?}");
        }
        messages += usize::from(matches!(content, Content::Message(_)));
    }
    Ok(messages)
}

fn every_protocol(scraped: &Scraped, topic: &str) -> Result<()> {
    let (cluster, http) = (&scraped.cluster, scraped.cluster.http(1));
    http.create_topic(topic, 1)?;
    for node in 0..NODES {
        scraped.send(node, topic, 2)?;
        wait::until("an HTTP send succeeds", PROGRESS, || {
            let path = format!("/v1/topics/{topic}/messages");
            let (status, response) = cluster.http(node).post(&path, &json!({ "body": "m" }))?;
            ensure!(status == 200, "{response}");
            Ok(Some(()))
        })?;
        wait::until("a gRPC send succeeds", PROGRESS, || grpc_send(cluster, topic).map(Some))?;
    }
    let stored = scraped.await_stored(topic)?;
    ensure!(stored >= 12, "{stored} messages are stored");

    let follower = (cluster.queue_leader(topic, 0)? + 1) % NODES;
    let [pulls, pops] = scraped.pull_and_pop(follower, topic, stored)?;
    scraped.check_delivered(topic, PULLERS, &pulls)?;
    scraped.check_delivered(topic, POPPERS, &pops)?;
    let receive = json!({ "group": HTTP_READERS, "max": BATCH, "invisible": format!("{INVISIBLE_SECONDS}s") });
    let reads = Reads::until(stored, |_| {
        let (_, response) = http.post(&format!("/v1/topics/{topic}/receive"), &receive)?;
        Ok(response["items"]
            .as_array()
            .with_context(|| response.to_string())?
            .len())
    })?;
    scraped.check_delivered(topic, HTTP_READERS, &reads)?;
    let reads = Reads::until(stored, |_| grpc_receive(cluster, topic))?;
    scraped.check_delivered(topic, GRPC_READERS, &reads)
}

fn dead_letter(scraped: &Scraped, topic: &str) -> Result<()> {
    let mut client = scraped.cluster.client(0)?;
    wait::until("a message is given up", PROGRESS, || {
        let response = client.call(pull_request(topic, 0, 0, Duration::ZERO))?;
        let first = message::records(&response.body).next().context("no message")??;
        expect(&client.call(send_back_request(PULLERS, &first, -1))?, &[SUCCESS]).map(Some)
    })?;
    wait::until("the dead letter is counted", PROGRESS, || {
        let labels = [("topic", topic), ("consumer_group", PULLERS)];
        let counted = scraped.sum(&scraped.scrape()?, "rocketmq_send_to_dlq_messages_total", &labels);
        let stored = client.max_offset(&names::dlq_topic(PULLERS), 0)?;
        ensure!(counted == stored && stored > 0, "{counted} of {stored}");
        Ok(Some(()))
    })
}

fn deletion(scraped: &Scraped, topic: &str) -> Result<()> {
    let (path, label) = (format!("/v1/topics/{topic}"), format!("topic=\"{topic}\""));
    wait::until("the topic is deleted", PROGRESS, || {
        let response = scraped.cluster.http(0).request("DELETE", &path, None)?;
        ensure!(response.status < 300 || response.status == 404, "{response:?}");
        Ok(Some(()))
    })?;
    wait::until("the series of the topic end", PROGRESS, || {
        for node in 0..NODES {
            let scrape = scraped.cluster.http(node).request("GET", "/metrics", None)?;
            let left = scrape.text.lines().find(|line| line.contains(&label));
            ensure!(scrape.status == 200 && left.is_none(), "{} {left:?}", scrape.status);
        }
        Ok(Some(()))
    })
}

/// The leader reports the lag, but another node knows how far the consumer has pulled.
fn lag_of_a_pull_at_a_follower(scraped: &Scraped, topic: &str) -> Result<()> {
    const COMMITTED: i64 = 2;
    /// For the rounding of times, and corrections of the clock.
    const SLACK_MS: i64 = 100;
    let (cluster, in_flight) = (&scraped.cluster, i64::from(BATCH));
    let age_ms = |since: Instant| since.elapsed().as_millis() as i64;
    cluster.http(0).create_topic(topic, 1)?;
    let before_sends = Instant::now();
    scraped.send(0, topic, (COMMITTED + in_flight) as usize)?;
    let after_sends = Instant::now();
    // Makes the messages in flight older than the ready ones, so that the two latencies differ.
    sleep(Duration::from_millis(300));
    scraped.send(0, topic, 5)?;
    let mut client = cluster.client((cluster.queue_leader(topic, 0)? + 1) % NODES)?;
    client.set_consumer_offset(PULLERS, topic, 0, COMMITTED)?;
    wait::until("the lag is reported", PROGRESS, || {
        // Each time, because a node forgets a pull after some seconds.
        pull(&mut client, topic, COMMITTED)?;
        let (lag, age_min) = (client.max_offset(topic, 0)? - COMMITTED, age_ms(after_sends));
        let scrapes = scraped.scrape()?;
        let labels = [("topic", topic), ("consumer_group", PULLERS), ("is_retry", "false")];
        let value = |name: &str| scraped.sum(&scrapes, &format!("rocketmq_consumer_{name}"), &labels);
        let messages = [
            value("lag_messages"),
            value("ready_messages"),
            value("inflight_messages"),
        ];
        ensure!(messages == [lag, lag - in_flight, in_flight], "{messages:?} of {lag}");
        let (lag_ms, queueing_ms) = (value("lag_latency"), value("queueing_latency_milliseconds"));
        let ages = age_min - SLACK_MS..=age_ms(before_sends) + SLACK_MS;
        ensure!(
            ages.contains(&lag_ms) && (1..lag_ms).contains(&queueing_ms),
            "a lag of {lag_ms} ms instead of {ages:?}, and {queueing_ms} ms of queueing"
        );
        Ok(Some(()))
    })
}

/// The new Raft group serves pops with messages that it pulls from the old one.
fn queue_move(scraped: &Scraped, topic: &str) -> Result<()> {
    let http = scraped.cluster.http(0);
    moves::topic_in(&http, topic, 1, "g1")?;
    scraped.send(0, topic, 6)?;
    moves::complete(&http, topic, 0, "g2", PROGRESS)?;
    scraped.send(0, topic, 6)?;
    let [pulls, pops] = scraped.pull_and_pop(0, topic, scraped.await_stored(topic)?)?;
    scraped.check_delivered(topic, PULLERS, &pulls)?;
    scraped.check_delivered(topic, POPPERS, &pops)
}

/// Transfers the leadership to each node in turn, and lets each leader store some messages.
fn rotate_leadership(cluster: &Cluster, topic: &str) -> Result<()> {
    let (group, mut client) = (cluster.owner(topic, 0)?, cluster.client(0)?);
    let first = cluster.leader(&group)?;
    for step in 0..=NODES {
        cluster.transfer_leadership(&group, (first + step) % NODES, PROGRESS)?;
        let before = client.max_offset(topic, 0)?;
        wait::until("sends go on", PROGRESS, || {
            Ok((client.max_offset(topic, 0)? >= before + 20).then_some(()))
        })?;
    }
    Ok(())
}

fn transfers_under_load(scraped: &Scraped, topic: &str) -> Result<()> {
    const PAUSE: Duration = Duration::from_millis(2);
    let cluster = &scraped.cluster;
    cluster.http(0).create_topic(topic, 1)?;
    let producers = (0..NODES).map(|node| cluster.client(node));
    let producers = producers.collect::<Result<Vec<_>>>()?;
    let (mut popper, mut pops) = (Popper::over(cluster.client(0)?), Reads::default());
    let stop = &AtomicBool::new(false);
    scope(|threads| {
        for mut producer in producers {
            threads.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    // The end of the queue tells which sends were stored.
                    let _ = producer.send(topic, 0, "m");
                    sleep(PAUSE);
                }
            });
        }
        threads.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                pops.add(&pop(&mut popper, topic));
                sleep(PAUSE);
            }
        });
        let rotated = rotate_leadership(cluster, topic);
        stop.store(true, Ordering::Relaxed);
        rotated
    })?;
    scraped.await_stored(topic)?;
    scraped.check_delivered(topic, POPPERS, &pops)
}

/// The new leader counts none of the messages that the old one has counted.
fn killed_leader(scraped: &mut Scraped, topic: &str) -> Result<()> {
    scraped.cluster.http(0).create_topic(topic, 1)?;
    let leader = scraped.cluster.leader_but_first(&scraped.cluster.owner(topic, 0)?)?;
    scraped.send(0, topic, 6)?;
    let before = scraped.pull_and_pop(leader, topic, scraped.await_stored(topic)?)?;
    let last = scraped.cluster.http(leader).metrics()?;
    scraped.last_scrapes.insert(leader, last);
    scraped.cluster.kill(leader)?;

    scraped.send(0, topic, 6)?;
    scraped.await_stored(topic)?;
    let after = scraped.pull_and_pop(0, topic, 6)?;
    for (group, (before, after)) in [PULLERS, POPPERS].into_iter().zip(before.into_iter().zip(after)) {
        let reads = Reads {
            messages: before.messages + after.messages,
            failures: before.failures + after.failures,
        };
        scraped.check_delivered(topic, group, &reads)?;
    }
    Ok(())
}

#[test]
fn metrics_summed_over_nodes_count_each_message_once() {
    let mut scraped = Scraped {
        cluster: Cluster::steady(NODES).expect("start three nodes"),
        last_scrapes: BTreeMap::new(),
    };
    // The series of a consumer group without a record end after a minute.
    for group in [PULLERS, POPPERS, HTTP_READERS, GRPC_READERS] {
        let path = format!("/v1/consumer-groups/{group}");
        let created = scraped.cluster.http(0).put_ok(&path, &json!({}));
        created.expect("create a consumer group");
    }
    every_protocol(&scraped, "protocols").expect("remoting, HTTP and gRPC");
    dead_letter(&scraped, "protocols").expect("a dead letter");
    deletion(&scraped, "protocols").expect("a deleted topic");
    lag_of_a_pull_at_a_follower(&scraped, "lagging").expect("the lag");
    queue_move(&scraped, "moved").expect("a queue move");
    transfers_under_load(&scraped, "transferred").expect("leadership transfers");
    killed_leader(&mut scraped, "killed").expect("a killed leader");
}
