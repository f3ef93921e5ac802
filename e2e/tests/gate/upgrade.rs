//! A short rolling upgrade from the previous release, under official Java clients of both versions. Nothing acknowledged is
//! lost or changed, and the replicas of both versions stay identical. The long form is `tests/alone/rolling_upgrade`.

use std::time::Duration;

use anyhow::{Context as _, Result};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::upgrade::{Binaries, Clients, Step, TOPIC, Upgrade};
use flotilla_e2e::{moves, process, released};

const MOVED_WITHIN: Duration = Duration::from_secs(30);

fn run(cluster: &mut Cluster, binaries: &Binaries) -> Result<usize> {
    let clients = Clients::start(cluster, &[])?;
    let mut upgrade = Upgrade::begin(cluster, binaries, clients)?;
    upgrade.restart(Step::upgrade(2))?;

    // One queue moves from a leader of the old version to a leader of the new one, and back.
    let groups = upgrade.spread_leaders()?;
    let (old, new) = (&groups[0], &groups[2]);
    let http = upgrade.cluster.http(0);
    let queue = (0..).zip(http.owners(TOPIC)?).find(|(_, owner)| owner == old);
    let (queue, _) = queue.with_context(|| format!("{old} owns no queue"))?;
    for group in [new, old] {
        moves::complete(&http, TOPIC, queue, group, MOVED_WITHIN)?;
        upgrade.clients.await_progress()?;
    }
    upgrade.await_alike()?;

    // The old binary reopens the data that the new one wrote as a leader and as a follower.
    upgrade.restart(Step::rollback(2))?;
    upgrade.await_alike()?;

    for node in [2, 1, 0] {
        upgrade.restart(Step::upgrade(node))?;
    }
    if upgrade.finish()? {
        upgrade.expect_refused_rollback()?;
    }
    upgrade.clients.await_progress()?;
    upgrade.verify()
}

#[test]
fn a_rolling_upgrade_from_the_previous_release_with_a_rollback_loses_nothing() {
    let Some(old) = released::binary(released::PREVIOUS).expect("the released binary") else {
        return;
    };
    let new = process::program().expect("the binary of this build");
    let binaries = Binaries { old, new };
    let mut cluster = binaries.start_cluster().expect("three nodes start");
    let acked = run(&mut cluster, &binaries).expect("the upgrade succeeds");
    println!("figure: R10 acknowledged messages checked: {acked}");
}
