//! With latency, packet loss and connection resets on all links, no leader is considered dead, and no message is
//! rejected, lost or reordered.

use std::path::Path;
use std::time::{Duration, Instant};

use flotilla_e2e::cluster::Shape;
use flotilla_e2e::network::{self, Weather};
use flotilla_e2e::pipeline::{Order, Pipeline};
use flotilla_e2e::progress;
use flotilla_e2e::settings::setting;
use flotilla_e2e::{skip, time_bound};

use crate::alone;

const TOPIC: &str = "slow-network";
const QUEUES: u32 = 3;
const SLOW: Weather = Weather {
    delay: Duration::from_millis(10),
    jitter: Duration::from_millis(10),
    loss: 0.0,
    resets: 0.0,
};
/// One packet in five hundred: a loss that TCP makes up for in time, if it is told of packets behind the lost one. Two in a row
/// are so rare that no test sees them.
const LOSSY: Weather = Weather { loss: 0.002, ..SLOW };
/// Some connections between nodes end every second.
const RESETTING: Weather = Weather { resets: 0.001, ..SLOW };
/// Sends in flight per connection and queue. With more, this process could not keep up with the packets.
const WINDOW: u64 = 100;
/// What is measured after a change begins so much later.
const SETTLED: Duration = Duration::from_secs(2);

/// Answers a second, for so long.
fn rate(pipelines: &[Pipeline], length: Duration) -> f64 {
    let answered = || pipelines.iter().map(Pipeline::answered).sum::<u64>();
    let (begin, before) = (Instant::now(), answered());
    std::thread::sleep(length);
    (answered() - before) as f64 / begin.elapsed().as_secs_f64()
}

#[test]
fn slow_network_causes_no_failover_or_message_loss() {
    let _alone = alone();
    if !Path::new("/dev/net/tun").exists() {
        return skip::unexpected("this machine has no /dev/net/tun");
    }
    if !network::available_or_skip() {
        return;
    }
    let length = Duration::from_secs(setting("SLOW_SECONDS", 4));
    let cluster = Shape::of(3).networked().start().expect("three nodes start");
    cluster.http(0).create_topic(TOPIC, QUEUES).expect("topic");
    cluster.await_preferred_leaders().expect("every node leads its group");
    let pipelines = Pipeline::to_every_node(&cluster, (TOPIC, QUEUES), WINDOW, u64::MAX);
    rate(&pipelines, SETTLED);
    let before = cluster.terms().expect("terms");
    progress::line(format!(
        "{:.0} messages a second over quick lines",
        rate(&pipelines, SETTLED)
    ));
    let network = cluster.network().expect("a network");
    let mut resets = 0;
    for weather in [SLOW, LOSSY, RESETTING] {
        let lines = network.slow_down(weather).expect("slow lines");
        rate(&pipelines, SETTLED);
        let rate = rate(&pipelines, length);
        let after = cluster.terms().expect("terms");
        let carried = lines.end().expect("the lines carried packets all the time");
        progress::line(format!("{rate:.0} over {weather:?}: {carried:?}"));
        time_bound!(
            before == after,
            "leaders were taken for dead: terms {before:?}, then {after:?}"
        );
        // Only with many packets is it certain that some were lost or reset.
        let is_enough = carried.passed > 10_000;
        time_bound!(is_enough, "too few packets: {carried:?}");
        if is_enough {
            assert_eq!(carried.lost > 0, weather.loss > 0.0, "{carried:?}");
            assert_eq!(carried.resets > 0, weather.resets > 0.0, "{carried:?}");
        }
        resets += carried.resets;
    }
    let order = Order::of(pipelines, true).expect("every send is answered");
    order.assert_holds();
    println!(
        "figure: G2 seconds over slow lines without an election: {}",
        3 * length.as_secs()
    );
    println!("figure: G2 connections ended between nodes: {resets}");
}
