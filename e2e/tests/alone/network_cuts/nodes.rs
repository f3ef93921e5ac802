//! Partitions one node from the other nodes and the controllers, but not from its clients. It leads one Raft group and
//! follows in two. Its own clients get timely errors; other clients see one short pause.

use std::time::Instant;

use flotilla_e2e::client::Client;
use flotilla_e2e::network::Direction;
use flotilla_e2e::progress;
use flotilla_e2e::settings::sized;
use flotilla_e2e::traffic::{Attempt, CLIENT_TIMEOUT};
use flotilla_e2e::{time_bound, timing};

use super::measurements::Figures;
use super::scene::{ANSWERED, Led, NODES, QUEUES, Scene, TOPIC, refusals};

/// Of each kind of cut, in the long form.
const TRIALS: usize = 5;

fn trial(scene: &Scene, victim: usize, direction: Direction, figures: &mut Figures) {
    scene.restore_leaders();
    let before = scene.leaders();
    let machine = scene.cluster.nodes()[victim].name.as_str();
    let begin = scene.isolate(machine, direction);
    let mut words = Vec::new();
    for Led { queue, leader, .. } in &before {
        let others = (0..NODES).filter(|node| *node != victim);
        let served = others.map(|node| {
            scene
                .await_served(node, *queue, begin)
                .expect("the others serve every queue")
        });
        if let Some(served) = served.max().filter(|_| *leader == victim) {
            words.push(figures.add(&format!("{direction:?}: next send acknowledged"), served));
        }
    }
    // A reader that must not be told what was true once is told nothing.
    for Led { queue, .. } in before.iter().filter(|led| led.leader == victim) {
        let client = Client::connect_to(scene.cluster.remoting(victim), timing::timeout(CLIENT_TIMEOUT));
        let asked = client.expect("the client is not cut off").max_offset(TOPIC, *queue);
        assert!(
            asked.is_err(),
            "a node that was replaced says where queue {queue} ends: {asked:?}"
        );
    }
    for queue in 0..QUEUES {
        scene.await_some(victim, queue, begin).expect("an answer");
    }
    let end = Instant::now();
    let told = what_it_told(scene, victim, begin, end);
    for Led { queue, .. } in before.iter().filter(|led| led.leader != victim) {
        for node in (0..NODES).filter(|node| *node != victim) {
            let pause = scene.untouched(node, *queue, begin, end).expect("a queue that goes on");
            words.push(figures.add(&format!("{direction:?}: pause of a queue led by another"), pause));
        }
    }
    let told = refusals(&told);
    words.push(figures.add_heal(&format!("{direction:?}"), scene.heal()));
    // Neither while it is away nor when it comes back does it disturb those who go on without it.
    words.push(format!(
        "{} elections that no cut explains",
        figures.add_elections(&before, &scene.leaders(), |led| led.leader != victim)
    ));
    progress::line(format!(
        "{machine} cut off {direction:?}: {}; it says {told:?}",
        words.join(", ")
    ));
}

/// What a client of the node that is cut off was told: in time, and never that something was done.
fn what_it_told(scene: &Scene, victim: usize, begin: Instant, end: Instant) -> Vec<Attempt> {
    let mut told = scene.traffic().since(begin);
    told.retain(|attempt| attempt.node == victim && attempt.end < end);
    for attempt in &told {
        assert!(
            !attempt.is_acked(),
            "acknowledged by a node that is cut off: {attempt:?}"
        );
    }
    let is_in_time = |attempt: &Attempt| attempt.told.starts_with("code ") && attempt.time() < ANSWERED;
    let late: Vec<_> = told.iter().filter(|attempt| !is_in_time(attempt)).collect();
    time_bound!(late.is_empty(), "no response in time: {late:?}");
    told
}

#[test]
fn partitioned_node_acknowledges_no_sends_and_others_keep_serving() {
    let Some(scene) = Scene::set() else { return };
    let mut figures = Figures::default();
    for number in 0..sized(1, TRIALS) {
        for (place, direction) in Direction::ALL.into_iter().enumerate() {
            trial(&scene, (number + place) % NODES, direction, &mut figures);
        }
    }
    figures.conclude();
    scene.check();
}
