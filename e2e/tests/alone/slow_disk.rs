//! When one node's disk becomes slow, Raft groups led by other nodes are unaffected, and the node transfers its own
//! leaderships.

use std::time::{Duration, Instant};

use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::progress;
use flotilla_e2e::resources::Usage;
use flotilla_e2e::samples::median;
use flotilla_e2e::slow_disk::SlowDisk;
use flotilla_e2e::{skip, time_bound, timing};

use crate::{alone, requests};

const TOPIC: &str = "slow-disk";
/// One queue in every Raft group.
const QUEUES: u32 = 3;
/// A flush takes some 150 ms then.
const WRITES_A_SECOND: u32 = 20;
/// Half of the sends are quicker than this wherever the disk is not slow, also on a busy machine.
const QUICK: Duration = Duration::from_millis(75);
/// The disk is looked at once a second, and must be slow five times.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(25);
/// Leadership goes back after a node has been level for ten seconds.
const BACK_WITHIN: Duration = Duration::from_secs(60);
const MEASURED_FOR: Duration = Duration::from_secs(3);

/// Sends to every queue in turn through one node until `done`; the median time of each queue.
fn send_until(cluster: &Cluster, through: usize, mut done: impl FnMut() -> bool) -> Vec<Duration> {
    let mut client = cluster.client(through).expect("connect");
    let mut times = vec![Vec::new(); QUEUES as usize];
    while times[0].is_empty() || !done() {
        for (queue, times) in (0..).zip(&mut times) {
            let begin = Instant::now();
            requests::send(&mut client, TOPIC, queue, "beside a slow disk").expect("send");
            times.push(begin.elapsed());
        }
    }
    times.iter().map(|times| median(times)).collect()
}

#[test]
fn node_with_slow_disk_gives_up_leadership_until_the_disk_recovers() {
    let _alone = alone();
    let cluster = Cluster::start(3).expect("three nodes start");
    cluster.http(0).create_topic(TOPIC, QUEUES).expect("topic");
    let before = cluster.preferred_leaders().expect("where groups are to be led");
    let is_as_before = || cluster.leaders().is_ok_and(|leaders| leaders == before);
    cluster.await_preferred_leaders().expect("every node leads its group");
    let owners = cluster.http(0).owners(TOPIC).expect("owners");
    let (victim, through) = (0, 1);
    let name = &cluster.nodes()[victim].name;
    let leads = || {
        cluster
            .leaders()
            .is_ok_and(|leaders| leaders.values().any(|node| *node == victim))
    };
    let for_a_while = |begin: Instant| move || begin.elapsed() > MEASURED_FOR;
    let usual = send_until(&cluster, through, for_a_while(Instant::now()));

    let pid = Usage::of(&cluster, name).expect("the process").pid();
    let slow = match SlowDisk::of(pid, cluster.nodes()[victim].data(), WRITES_A_SECOND) {
        Ok(slow) => slow,
        Err(error) => return skip::unexpected(format!("{error:#}")),
    };
    let begin = Instant::now();
    let slowed = send_until(&cluster, through, for_a_while(begin));
    if slowed.iter().all(|median| *median < QUICK) {
        return skip::unexpected("this kernel's I/O limit does not apply to files that a process has already opened");
    }
    let mut still_leads = true;
    let meanwhile = send_until(&cluster, through, || {
        still_leads = leads();
        !still_leads || begin.elapsed() > timing::timeout(HANDED_OVER_WITHIN)
    });
    let handed_over = begin.elapsed();
    assert!(!still_leads, "{name} still leads after {handed_over:?}");
    let after = send_until(&cluster, through, for_a_while(Instant::now()));
    progress::line(format!(
        "handed over after {handed_over:?}; half of the sends by queue took {usual:?} before, {meanwhile:?} until then, \
         {after:?} after"
    ));
    for (queue, owner) in owners.iter().enumerate() {
        time_bound!(
            before[owner] == victim || meanwhile[queue] < QUICK,
            "median sends before the handover: {meanwhile:?}"
        );
        time_bound!(after[queue] < QUICK, "median sends after the handover: {after:?}");
    }

    drop(slow);
    let begin = Instant::now();
    let mut is_back = false;
    send_until(&cluster, through, || {
        is_back = is_as_before();
        is_back || begin.elapsed() > timing::timeout(BACK_WITHIN)
    });
    assert!(is_back, "{name} does not lead again");
    progress::line(format!("led again {:?} after its disk was quick", begin.elapsed()));
    println!("figure: G1 slow disks of leaders: 1");
}
