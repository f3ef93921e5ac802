//! Runs every kind of message and way of consuming at once, with official Java remoting clients of both versions and
//! the Java gRPC client, while random nodes and controllers die repeatedly and queues move. No message is lost, early,
//! reordered or stuck. A message is delivered twice only if it was sent twice or was in flight during a fault. Memory
//! usage stays flat. Over gRPC, duplicates are only counted, because that client retries sends on its own.
//!
//! The short form is for everyday use. `make mixed` takes an hour and is configured by `MIXED_MINUTES` (60) and
//! `MIXED_SEED` (printed). Its nodes have the memory limit of a small pod, so their caches fill early and cannot
//! account for later growth; this requires root.

mod memory;
mod scene;

use std::time::Duration;

use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::memory_group::SMALL_POD;
use flotilla_e2e::progress;
use flotilla_e2e::settings::setting;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use scene::Plan;

fn run(plan: Plan, memory: Option<u64>) {
    let seed = setting("MIXED_SEED", std::process::id().into());
    progress::line(format!("MIXED_SEED={seed}"));
    // Here, so that it is alive when an assertion fails: then its logs stay.
    let mut cluster = Cluster::start(3).expect("three nodes start");
    if let Some(memory) = memory {
        cluster.limit_memory(memory).expect("the nodes start with less memory");
    }
    scene::play(&mut cluster, plan, &mut StdRng::seed_from_u64(seed)).expect("every promise is kept");
    for node in cluster.nodes() {
        assert_eq!(
            node.killed_for_memory().expect("count"),
            0,
            "{} ran out of memory",
            node.name
        );
    }
}

#[test]
fn mixed_traffic_survives_random_kills() {
    let plan = Plan {
        // Queues move in the second.
        rounds: 2,
        round: Duration::from_secs(18),
    };
    run(plan, None);
}

#[test]
#[ignore = "an hour: make mixed"]
fn mixed_traffic_survives_one_random_kill_per_minute() {
    let plan = Plan {
        rounds: setting("MIXED_MINUTES", 60),
        round: Duration::from_secs(60),
    };
    run(plan, Some(SMALL_POD));
}
