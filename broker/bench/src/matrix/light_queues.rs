//! Row N1: what a million light queues cost, compared with the same messages in one.

use std::time::Duration;

use flotilla_api::properties;
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::send::SendMessageHeader;
use serde_json::json;

use super::cluster::LocalCluster;
use super::faults;
use super::row::{Goal, MatrixRow};
use crate::Body;
use crate::cpu::CpuTimes;
use crate::stream::connect_remoting;

const TOPIC: &str = "lite";
/// A prime above any number of names, so that a run reaches every name once, in scattered order.
const STRIDE: u64 = 2_654_435_761;
const WINDOW: u64 = 256;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Row N1: the nodes' CPU time per send, in alternating runs. N1m is the additional memory of the largest node, N1r the
/// time to restart all nodes, and N1f the gap after the leader is killed.
pub(super) fn many_names(
    one: &mut LocalCluster,
    many: &mut LocalCluster,
    names: u64,
    runs: usize,
    trials: usize,
) -> anyhow::Result<Vec<MatrixRow>> {
    let settings = json!({ "queues": 1, "type": "lite" });
    one.create_topic(TOPIC, &settings)?;
    many.create_topic(TOPIC, &settings)?;
    let (mut cpu, mut memory, mut restarts) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..runs.max(1) {
        let (one_us, many_us) = (send_cpu_us(one, names, 1)?, send_cpu_us(many, names, names)?);
        eprintln!("  {one_us:.2} us per message to one name, {many_us:.2} us to {names}");
        cpu.push(many_us / one_us);
        let (one_mib, many_mib) = (one.largest_mib(), many.largest_mib());
        eprintln!("  the largest node takes {one_mib} MiB with one name, {many_mib} MiB with {names}");
        memory.push(many_mib - one_mib);
    }
    for _ in 0..runs.max(1) {
        let (one_s, many_s) = (one.seconds_to_restart()?, many.seconds_to_restart()?);
        eprintln!("  a restart takes {one_s:.2} s with one name, {many_s:.2} s with {names}");
        restarts.push(many_s / one_s);
    }
    let one_ms = faults::killed_leader(one, trials)?.value;
    let many_ms = faults::killed_leader(many, trials)?.value;
    eprintln!("  a failover takes {one_ms:.0} ms with one name, {many_ms:.0} ms with {names}");
    Ok(vec![
        MatrixRow::new("N1", "of one name", Goal::AtMost(1.3), cpu),
        MatrixRow::new("N1m", "MiB", Goal::AtMost(64.0), memory),
        MatrixRow::new("N1r", "of one name", Goal::AtMost(1.5), restarts),
        MatrixRow::new("N1f", "of one name", Goal::AtMost(1.5), vec![many_ms / one_ms]),
    ])
}

/// Sends `messages` messages of 128 bytes to `names` light queues. Returns the nodes' CPU time per message.
fn send_cpu_us(cluster: &LocalCluster, messages: u64, names: u64) -> anyhow::Result<f64> {
    let mut client = connect_remoting(cluster.remoting(cluster.leader()?).parse()?, TIMEOUT)?;
    let before = CpuTimes::read(&cluster.pids());
    let window = WINDOW.min(messages);
    for number in 0..messages + window {
        if number >= window {
            let answer = client.receive(TIMEOUT)?;
            anyhow::ensure!(answer.code == response::SUCCESS, "a send failed: {:?}", answer.remark);
        }
        if number < messages {
            client.send(send_request(number * STRIDE % names))?;
        }
    }
    cluster.wait_until_caught_up()?;
    Ok(CpuTimes::read(&cluster.pids()).since(&before).servers_total() * 1e6 / messages as f64)
}

fn send_request(name: u64) -> RemotingCommand {
    let encoded = properties::encode([(properties::LITE_TOPIC, format!("device-{name:07}"))]);
    let mut body = vec![0; 128];
    Body::Random.fill(&mut body);
    let mut command = RemotingCommand::request(request::SEND_MESSAGE_V2).with_body(body);
    SendMessageHeader {
        producer_group: "flotilla_bench",
        topic: TOPIC,
        properties: Some(&encoded),
        ..SendMessageHeader::default()
    }
    .encode(&mut command.fields, true);
    command
}
