//! Partitions the participants of a queue move (old leader, new leader, leading controller) from each other or from all
//! processes, at every step of the move.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::moves;
use flotilla_e2e::network::Direction;
use flotilla_e2e::progress;
use flotilla_e2e::settings::setting;
use flotilla_e2e::{retry, time_bound, verify, wait};

use super::scene::{HEALED, NODES, QUEUES, Scene, TOPIC};
use crate::requests;

/// Kinds of cuts tried at each step; the first of them is another one at each.
const KINDS_PER_STEP: usize = 1;
/// No queue is without a writer for longer while its groups have majorities: an election and a second, and what a busy
/// machine adds.
const WITHOUT_WRITER: Duration = Duration::from_secs(4);
/// How long a cut lasts at least: longer than an election.
const LASTS: Duration = Duration::from_secs(3);
const REACHED: Duration = Duration::from_secs(20);
const ENDED: Duration = Duration::from_secs(30);

/// Who is cut off from whom.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cut {
    OldFromNew,
    OldFromController,
    NewFromController,
    Old,
    New,
    Controller,
}

const KINDS: [Cut; 6] = [
    Cut::OldFromNew,
    Cut::Old,
    Cut::New,
    Cut::Controller,
    Cut::OldFromController,
    Cut::NewFromController,
];

fn trial(scene: &Scene, point: &str, cut: Cut, queue: u32) -> Result<()> {
    // An election in a stall can leave one node leading every group.
    let restore = || {
        scene.restore_leaders();
        scene.cluster.leaders()
    };
    let leaders = retry::while_transient(restore, |leaders| leaders.values().min() == leaders.values().max())?;
    let http = scene.cluster.http(0);
    let from = http.owners(TOPIC)?[queue as usize].clone();
    let old = *leaders.get(&from).context("the old leader")?;
    let others = leaders.iter().filter(|(_, leader)| **leader != old);
    let (to, new) = others.min().context("a group led by another node")?;
    let controller = scene.cluster.leading_controller()?;
    let controller = scene.cluster.controllers()[controller].name.as_str();
    let [old_name, new_name] = [old, *new].map(|place| scene.cluster.nodes()[place].name.as_str());
    scene.cluster.arm_pause(point)?;
    // Asked of a node that is not cut off, which need not hear the answer.
    let third = (0..NODES)
        .find(|node| *node != old && node != new)
        .context("a third node")?;
    let at_third = scene.cluster.http(third);
    let start = || moves::start(&at_third, TOPIC, queue, to);
    let id = requests::move_until(&scene.cluster, &at_third, point, REACHED, start)?;
    let begin = match cut {
        Cut::OldFromNew => scene.cut(old_name, &[new_name], Direction::Both),
        Cut::OldFromController => scene.cut(old_name, &[controller], Direction::Both),
        Cut::NewFromController => scene.cut(new_name, &[controller], Direction::Both),
        Cut::Old => scene.isolate(old_name, Direction::Both),
        Cut::New => scene.isolate(new_name, Direction::Both),
        Cut::Controller => scene.isolate(controller, Direction::Both),
    };
    std::thread::sleep(LASTS);
    let end = Instant::now();
    // The third node is never cut off, and every group has a majority with it.
    let pause = verify::longest_pause(scene.traffic(), [third], QUEUES, begin, end);
    let state = |id: u64| -> Result<String> {
        let document = at_third.get_ok(&format!("/v1/moves/{id}"))?;
        Ok(document["state"].as_str().unwrap_or_default().to_owned())
    };
    let meanwhile = state(id)?;
    let healed = scene.heal();
    let ended = wait::until("the move ended", ENDED, || {
        let state = state(id)?;
        Ok((state == "done" || state == "cancelled").then_some(state))
    })?;
    // The first node may learn of the end later than the third.
    let expected = if ended == "done" { to } else { &from };
    let owner = || Ok(http.owners(TOPIC)?[queue as usize].clone());
    let owner = retry::while_transient(owner, |owner| owner != expected)?;
    ensure!(owner == *expected, "{ended}, yet it is in {owner}");
    progress::line(format!(
        "{point}, {cut:?}: longest pause {pause:?}, {meanwhile} while cut, {ended} in the end, all served {:?} after the cut",
        healed[0]
    ));
    time_bound!(pause < WITHOUT_WRITER, "{pause:?} without a writer");
    Ok(())
}

#[test]
fn move_completes_despite_any_partition_at_any_step() {
    let Some(scene) = Scene::set() else { return };
    let seed = std::process::id() as usize;
    progress::line(format!("seed {seed}"));
    for (number, point) in moves::STEPS.iter().enumerate() {
        for kind in 0..setting("CUTS_PER_STEP", KINDS_PER_STEP) {
            let cut = KINDS[(seed + number + kind) % KINDS.len()];
            let queue = (number + kind) as u32 % QUEUES;
            let ended = trial(&scene, point, cut, queue);
            ended
                .with_context(|| format!("{point}, {cut:?}"))
                .expect("the move ends");
            wait::until("moves that ended", HEALED, || {
                let document = scene.cluster.http(0).get_ok("/v1/moves")?;
                let all = document["moves"].as_array().context("moves")?;
                Ok(all.iter().all(|one| one["state"] != "preparing").then_some(()))
            })
            .expect("nothing is left over");
        }
    }
    scene.check();
}
