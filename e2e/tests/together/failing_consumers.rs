//! Tests what consumers that fail or stop do to other messages: waiting retries block nothing, and only a message that an
//! application may have processed is charged an attempt.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use flotilla_api::remoting::codes::response::SUCCESS;
use flotilla_e2e::client::{expect, send_request};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::grpc_clients::{GrpcClient, Language, Program, long_timeout};
use flotilla_e2e::pop::{PopAsk, Popped, Popper};
use flotilla_e2e::{grpc_flows, moves, wait};
use serde_json::{Value, json};

const TOPIC: &str = "orders";
const GROUP: &str = "billing";
const TIMEOUT: Duration = Duration::from_secs(120);
const HOUR: Duration = Duration::from_secs(3_600);

/// Sends the messages `NAME-0` and so on to queue 0.
fn send(cluster: &Cluster, name: &str, count: usize) -> Result<()> {
    let mut client = cluster.client(cluster.first_running()?)?;
    client.call_all_ok((0..count).map(|number| send_request(TOPIC, 0, format!("{name}-{number}"))))
}

fn java_consumer(cluster: &Cluster, name: &str, parameters: &str) -> Result<GrpcClient> {
    let home = cluster.folder().join(name);
    std::fs::create_dir(&home)?;
    let client = Program::install(Language::Java)?.start_for_failover(&home, &grpc_flows::address(cluster, 0), None)?;
    let timeout = long_timeout();
    client.tell(&format!("push as=c topic={TOPIC} group={GROUP} {timeout} {parameters}"))?;
    Ok(client)
}

fn await_lag(cluster: &Cluster, lag: i64) -> Result<()> {
    let http = cluster.http(cluster.first_running()?);
    wait::until(&format!("the lag is {lag}"), TIMEOUT, || {
        let group = http.get_ok(&format!("/v1/consumer-groups/{GROUP}"))?;
        anyhow::ensure!(group["lag"] == lag, "{group}");
        Ok(Some(()))
    })
}

fn dead_letters(cluster: &Cluster) -> Result<Vec<Value>> {
    let page = cluster
        .http(0)
        .get_ok(&format!("/v1/consumer-groups/{GROUP}/dead-letters?max=100"))?;
    Ok(page["items"].as_array().context("items")?.clone())
}

/// Pops until `count` messages have come.
fn pop(popper: &mut Popper, ask: &PopAsk, count: usize) -> Result<Vec<Popped>> {
    let mut popped = Vec::new();
    wait::until(&format!("{count} messages are popped"), TIMEOUT, || {
        loop {
            let more = popper.pop(ask)?;
            if more.is_empty() {
                return Ok((popped.len() >= count).then_some(()));
            }
            popped.extend(more);
            if popped.len() >= count {
                return Ok(Some(()));
            }
        }
    })?;
    Ok(popped)
}

#[test]
fn healthy_messages_pass_more_waiting_retries_than_fit_in_memory() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    cluster.http(0).create_topic(TOPIC, 1)?;
    let settings = json!({ "retry": { "delays": ["1h"] } });
    cluster
        .http(0)
        .put_ok(&format!("/v1/consumer-groups/{GROUP}"), &settings)?;
    cluster.client(0)?.set_consumer_offset(GROUP, TOPIC, 0, 0)?;
    let leader = cluster.leader_but_first(&cluster.owner(TOPIC, 0)?)?;
    send(&cluster, "broken", 12_000)?;
    send(&cluster, "healthy", 100)?;
    let consumer = java_consumer(&cluster, "java", "fail=99 only=broken")?;
    consumer.await_told("c", "got healthy", 100, TIMEOUT)?;
    await_lag(&cluster, 12_000)?;

    cluster.kill(leader)?;
    wait::until("a send succeeds", TIMEOUT, || {
        cluster.client(0)?.send(TOPIC, 0, "later").map(Some)
    })?;
    consumer.await_told("c", "got later", 1, TIMEOUT)?;
    await_lag(&cluster, 12_000)
}

#[test]
fn retries_on_disk_keep_their_time_handle_and_count_through_a_move_and_a_restart() -> Result<()> {
    const DELAY: Duration = Duration::from_secs(20);
    let in_memory = vec![("FLOTILLA_POLICY_POP_MEMORY_MESSAGES", "8".to_owned())];
    let mut cluster = Shape::of(3).start_with_environment(in_memory)?;
    moves::topic_in(&cluster.http(0), TOPIC, 1, "g1")?;
    send(&cluster, "m", 300)?;
    let ask = PopAsk {
        invisible: HOUR,
        ..PopAsk::new(TOPIC, GROUP)
    };
    let mut popper = Popper::over(cluster.client(0)?);
    let mut waiting = pop(&mut popper, &ask, 300)?;
    let deferred_at = Instant::now();
    for message in &mut waiting[..100] {
        expect(&popper.change(message, DELAY)?, &[SUCCESS])?;
    }

    moves::complete(&cluster.http(0), TOPIC, 0, "g2", TIMEOUT)?;
    cluster.kill_all()?;
    cluster.launch_stopped()?;
    cluster.await_ready()?;
    await_lag(&cluster, 300)?;
    let mut popper = Popper::over(cluster.client(1)?);
    waiting[100..200].iter().try_for_each(|message| popper.ack(message))?;
    await_lag(&cluster, 200)?;

    let mut again = pop(&mut popper, &ask, 1)?;
    assert!(deferred_at.elapsed() >= DELAY, "{:?} came early", again[0]);
    for message in &mut waiting[200..] {
        expect(&popper.change(message, Duration::ZERO)?, &[SUCCESS])?;
    }
    again.extend(pop(&mut popper, &ask, 200usize.saturating_sub(again.len()))?);
    let mut offsets: Vec<i64> = again.iter().map(|message| message.offset).collect();
    offsets.sort_unstable();
    assert_eq!(offsets, (0..100).chain(200..300).collect::<Vec<_>>());
    assert!(again.iter().all(|message| message.reconsume_times == 1), "{again:?}");
    again.iter().try_for_each(|message| popper.ack(message))?;
    await_lag(&cluster, 0)?;
    assert_eq!(cluster.client(0)?.consumer_offset(GROUP, TOPIC, 0)?, Some(300));
    cluster.await_alike(TIMEOUT)
}

#[test]
fn an_ordered_consumer_that_dies_is_charged_only_for_the_first_message_of_its_batch() -> Result<()> {
    let cluster = Cluster::steady(1)?;
    cluster.http(0).create_topic(TOPIC, 1)?;
    send(&cluster, "m", 40)?;
    let mut popper = Popper::over(cluster.client(0)?);
    for death in 0..3 {
        let ask = PopAsk {
            invisible: Duration::from_secs(1),
            attempt: Some(format!("life-{death}")),
            ..PopAsk::new(TOPIC, GROUP)
        };
        let batch = pop(&mut popper, &ask, 1)?;
        let counts: Vec<i32> = batch.iter().map(|message| message.reconsume_times).collect();
        assert_eq!(counts, [vec![death], vec![0; 31]].concat());
    }
    Ok(())
}

#[test]
fn a_graceful_shutdown_under_a_backlog_makes_no_dead_letters() -> Result<()> {
    const MESSAGES: usize = 600;
    let cluster = Cluster::steady(1)?;
    grpc_flows::topic(&cluster, TOPIC, "fifo", None)?;
    let settings = json!({ "consumeMessageOrderly": true, "retryMaxTimes": 0 });
    grpc_flows::group(&cluster, GROUP, TOPIC, &settings)?;
    let mut first = java_consumer(&cluster, "first", "work=20")?;
    let timeout = long_timeout();
    first.tell(&format!("send as=p topic={TOPIC} count={MESSAGES} groups=1 {timeout}"))?;
    first.await_told("p", "sent", MESSAGES, TIMEOUT)?;
    first.await_told("c", "got", 10, TIMEOUT)?;
    first.end()?;

    let second = java_consumer(&cluster, "second", "")?;
    await_lag(&cluster, 0)?;
    let got = [first.got("c"), second.got("c")].concat();
    assert_eq!(dead_letters(&cluster)?, [] as [Value; 0]);
    assert_eq!(got.iter().map(|got| &got.body).collect::<BTreeSet<_>>().len(), MESSAGES);
    assert!(got.iter().all(|got| got.attempt == 1), "{got:?}");
    Ok(())
}
