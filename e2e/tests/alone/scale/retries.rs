//! Waiting retries of a gRPC or POP consumer group wait on disk, and do not slow down the healthy messages of their queue.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use flotilla_api::remoting::codes::response::POLLING_TIMEOUT;
use flotilla_e2e::client::{Client, send_request};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::pop::{PopAsk, Popped, ack_request, change_request, popped};
use flotilla_e2e::settings::sized;
use flotilla_e2e::{moves, progress, time_bound, timing, wait};
use parking_lot::Mutex;

use super::{NODE_MEMORY, ensure_within_memory, median, report, resident_mib};
use crate::alone;

const GROUP: &str = "billing";
const CONSUMERS: usize = 8;
/// Both topics have one queue in the same Raft group.
const FAILING: &str = "failing";
const PLAIN: &str = "plain";

/// Pops from a topic until `handle`, which returns how many messages it has dealt with, has counted `count`.
fn consume(
    cluster: &Cluster,
    topic: &str,
    count: usize,
    handle: impl Fn(&mut Client, &[Popped]) -> Result<usize> + Sync,
) -> Result<()> {
    let ask = PopAsk {
        poll: Duration::from_millis(20),
        invisible: Duration::from_secs(3_600),
        ..PopAsk::new(topic, GROUP)
    };
    let (handled, leader) = (AtomicUsize::new(0), cluster.queue_leader(topic, 0)?);
    let consumer = || -> Result<()> {
        let (mut client, mut last) = (cluster.client(leader)?, Instant::now());
        while handled.load(Relaxed) < count {
            let response = client.call(ask.request())?;
            if response.code != POLLING_TIMEOUT {
                let messages = popped(&ask, &response).with_context(|| format!("{response:?}"))?;
                handled.fetch_add(handle(&mut client, &messages)?, Relaxed);
                last = Instant::now();
            }
            ensure!(
                last.elapsed() < delay() + timing::HANG,
                "{handled:?} of {count} arrived"
            );
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let consumers: Vec<_> = (0..CONSUMERS).map(|_| scope.spawn(consumer)).collect();
        consumers
            .into_iter()
            .try_for_each(|consumer| consumer.join().expect("no panic"))
    })
}

/// How long a retry waits: longer than it takes to fail them all and to measure.
fn delay() -> Duration {
    Duration::from_secs(sized(30, 300))
}

#[test]
fn waiting_retries_do_not_slow_healthy_messages_and_arrive_on_time_after_a_kill() -> Result<()> {
    let _alone = alone();
    let (retries, healthy) = sized((30_000, 5_000), (1_000_000, 100_000));
    let mut cluster = Cluster::start(3)?;
    cluster.limit_memory(NODE_MEMORY)?;
    for topic in [FAILING, PLAIN] {
        moves::topic_in(&cluster.http(0), topic, 1, "g1")?;
    }
    let send = |topic: &str, count: usize| {
        let sends = (0..count).map(|_| send_request(topic, 0, "x".repeat(100)));
        cluster.client(cluster.leader("g1")?)?.call_all_ok(sends)
    };
    // By offset: the earliest time of a retry that has yet to arrive.
    let due = Mutex::new(vec![None; retries]);
    let fail = |client: &mut Client, messages: &[Popped]| {
        for message in messages {
            due.lock()[message.offset as usize] = Some(Instant::now() + delay());
        }
        client.call_all_ok(messages.iter().map(|message| change_request(message, delay())))
    };
    let arrived = AtomicUsize::new(0);
    // Acknowledges messages, and returns how many of them were not retries.
    let succeed = |client: &mut Client, messages: &[Popped]| -> Result<usize> {
        let (again, fresh): (Vec<_>, Vec<_>) = messages.iter().partition(|message| message.reconsume_times > 0);
        for retry in again {
            let due = due.lock().get_mut(retry.offset as usize).and_then(Option::take);
            let early = due
                .with_context(|| format!("unexpected: {retry:?}"))?
                .saturating_duration_since(Instant::now());
            // Nodes count whole milliseconds.
            ensure!(
                early <= Duration::from_millis(1) && retry.reconsume_times == 1,
                "{early:?} early: {retry:?}"
            );
            arrived.fetch_add(1, Relaxed);
        }
        client.call_all_ok(messages.iter().map(|message| ack_request(message, &message.handle)))?;
        Ok(fresh.len())
    };

    send(FAILING, retries)?;
    consume(&cluster, FAILING, retries, |client, messages| {
        let (again, fresh): (Vec<_>, Vec<_>) = messages
            .iter()
            .cloned()
            .partition(|message| message.reconsume_times > 0);
        succeed(client, &again)?;
        fail(client, &fresh).map(|()| fresh.len())
    })?;
    let mut seconds = [Vec::new(), Vec::new()];
    for (topic, which) in [(PLAIN, 0), (FAILING, 1)].repeat(5) {
        send(topic, healthy)?;
        let start = Instant::now();
        consume(&cluster, topic, healthy, succeed)?;
        seconds[which].push(start.elapsed().as_secs_f64());
    }
    time_bound!(arrived.load(Relaxed) == 0, "retries were due during the measurement");
    let leader = cluster.leader("g1")?;
    progress::line(format!(
        "scale: {:.0} MiB at the leader with {retries} waiting retries",
        resident_mib(&cluster, leader)?
    ));
    let [without, with] = seconds.map(median);
    let what = format!("{healthy} healthy messages without and with {retries} waiting retries");
    report(&what, "s", (without, with), 1.25);

    cluster.kill(leader)?;
    wait::until("another node leads", timing::HANG, || {
        Ok((cluster.leader("g1")? != leader).then_some(()))
    })?;
    consume(
        &cluster,
        FAILING,
        retries - arrived.load(Relaxed),
        |client, messages| succeed(client, messages).map(|fresh| messages.len() - fresh),
    )?;
    ensure!(due.lock().iter().all(Option::is_none), "retries are missing");
    ensure_within_memory(&cluster)
}
