//! A cluster of the released program is upgraded one node and one controller after another, under official clients of both
//! lines: two of each are rolled back and go forward again, then the upgrade is finished. While versions are mixed, each
//! leads Raft groups that the other follows, queues move between them, and disks that were lost are filled by the other
//! version. No send fails, nothing is lost, doubled or out of order, consumer offsets stay, and all replicas are alike.
//!
//! `UPGRADE_TURNS` (0) adds turns at random, forward and back, in which processes are killed at every stage; `UPGRADE_SEED`
//! (printed) repeats them. Then sends may fail, as they may when a node dies.

mod clients;
mod probes;
mod scene;

use flotilla_e2e::cluster::Shape;
use flotilla_e2e::process;
use flotilla_e2e::progress;
use flotilla_e2e::released::Release;
use flotilla_e2e::settings::setting;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use crate::alone;
use scene::Programs;

/// The neighbour: what clusters run before they get this program.
const BEFORE: &str = "d6a685d";

#[test]
fn a_cluster_is_upgraded_rolled_back_and_upgraded_and_nobody_notices() {
    // Clients whose heartbeats are late hand queues over, which is not what is looked at here.
    let _alone = alone();
    let Some(release) = Release::named(BEFORE).expect("releases") else {
        return;
    };
    let programs = Programs {
        before: release.program().expect("the released program"),
        // Another one to go to, for a try of the test itself.
        after: setting("UPGRADE_TO", process::program().expect("this program")),
    };
    let turns = setting("UPGRADE_TURNS", 0);
    let seed = setting("UPGRADE_SEED", std::process::id().into());
    if turns > 0 {
        progress::line(format!("UPGRADE_SEED={seed}"));
    }
    // Here, so that it is alive when an assertion fails: then its logs stay.
    let shape = Shape::of(3).leave_seconds(clients::LEAVE_SECONDS);
    let mut cluster = shape.start_with(&programs.before).expect("three nodes start");
    scene::play(&mut cluster, &programs, turns, &mut StdRng::seed_from_u64(seed)).expect("every promise is kept");
}
