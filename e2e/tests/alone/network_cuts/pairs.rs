//! Partitions two nodes from each other, while both still reach the third node and the controllers.

use std::time::{Duration, Instant};

use anyhow::Result;
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::history::Outcome;
use flotilla_e2e::network::Direction;
use flotilla_e2e::progress;
use flotilla_e2e::settings::sized;
use flotilla_e2e::time_bound;
use flotilla_e2e::traffic::Attempt;

use super::measurements::Figures;
use super::scene::{ANSWERED, HEALED, Led, NODES, Scene, TOPIC, refusals};

/// Short ones of each kind of cut, in the long form of the test; a long one comes before them.
const TRIALS: usize = 2;
/// Tries at a long one in which no leader moves.
const LONG_TRIES: usize = 4;

/// Two nodes that do not reach each other.
struct Pair<'a> {
    scene: &'a Scene,
    nodes: [usize; 2],
    before: Vec<Led>,
    begin: Instant,
}

impl Pair<'_> {
    /// Whether the cut is between a client's node and the leader of its queue.
    fn is_between(&self, node: usize, leader: usize) -> bool {
        node != leader && self.nodes.contains(&node) && self.nodes.contains(&leader)
    }

    /// Waits until every lane has shown how it is served while the cut lasts; returns the pauses of those whose leader is
    /// reached.
    fn served(&self, is_long: bool) -> Result<Vec<Duration>> {
        for Led { queue, leader, .. } in &self.before {
            for node in 0..NODES {
                self.scene.await_some(node, *queue, self.begin)?;
                if !self.is_between(node, *leader) {
                    self.scene.await_served(node, *queue, self.begin)?;
                } else if is_long {
                    self.await_refused(node, *queue)?;
                }
            }
        }
        let end = Instant::now();
        let mut pauses = Vec::new();
        for Led { queue, leader, .. } in &self.before {
            for node in (0..NODES).filter(|node| !self.is_between(*node, *leader)) {
                pauses.push(self.scene.untouched(node, *queue, self.begin, end)?);
            }
        }
        Ok(pauses)
    }

    /// A node that is silent for a while is sent nothing: then it is sure that nothing is done.
    fn await_refused(&self, node: usize, queue: u32) -> Result<()> {
        let what = "a send that is refused for sure";
        let refused =
            |attempt: &Attempt| (attempt.node, attempt.queue, attempt.outcome) == (node, queue, Outcome::Failed);
        self.scene.traffic().await_send(what, HEALED, self.begin, refused)?;
        Ok(())
    }
}

/// True if no leader moved meanwhile, so that every lane was looked at.
fn trial(scene: &Scene, nodes: [usize; 2], direction: Direction, is_long: bool, figures: &mut Figures) -> bool {
    scene.restore_leaders();
    let before = scene.leaders();
    let names = nodes.map(|node| scene.cluster.nodes()[node].name.as_str());
    let begin = scene.cut(names[0], &names[1..], direction);
    let pair = Pair {
        scene,
        nodes,
        before,
        begin,
    };
    let served = pair.served(is_long);
    let attempts = scene.traffic().since(begin);
    let third = (0..NODES).find(|node| !nodes.contains(node)).expect("a third node");
    let elections = figures.add_elections(&pair.before, &scene.leaders_seen_at(third), |_| true);
    let mut words = vec![format!("{elections} elections that no cut explains")];
    let undisturbed = served.is_ok();
    match served {
        Ok(pauses) => words.extend(pauses.into_iter().map(|pause| {
            figures.add(
                &format!("{direction:?}, pair: pause of a queue whose leader is reached"),
                pause,
            )
        })),
        // A busy machine has moved a leader to where one of the two does not reach it.
        Err(error) => {
            assert!(elections > 0, "{error:#}");
            words.push(format!("{error:#}"));
        }
    }
    let late: Vec<_> = attempts.iter().filter(|attempt| attempt.time() >= ANSWERED).collect();
    time_bound!(late.is_empty(), "no response in time: {late:?}");
    words.push(figures.add_heal(&format!("{direction:?}, pair"), scene.heal()));
    let told = refusals(&attempts);
    progress::line(format!(
        "{names:?} cut {direction:?}: {}; told {told:?}",
        words.join(", ")
    ));
    undisturbed
}

#[test]
fn partition_between_two_nodes_does_not_stall_the_queues_they_lead() {
    let Some(scene) = Scene::set() else { return };
    let mut figures = Figures::default();
    for direction in [Direction::Both, Direction::Outgoing] {
        let seen = (0..LONG_TRIES).any(|_| trial(&scene, [0, 1], direction, true, &mut figures));
        time_bound!(seen, "{direction:?}: leaders moved in {LONG_TRIES} long trials");
        for number in 1..=sized(1, TRIALS) {
            let pair = [number, (number + 1) % NODES];
            trial(&scene, pair, direction, false, &mut figures);
        }
    }
    figures.conclude();
    scene.check();
}

/// Reported for Redpanda as redpanda-data/redpanda#2856.
#[test]
fn lasting_partition_between_two_nodes_moves_their_leaderships_to_the_third() -> Result<()> {
    let Some(scene) = Scene::set() else { return Ok(()) };
    scene.restore_leaders();
    let before = scene.leaders();
    scene.cut("n1", &["n2"], Direction::Both);
    flotilla_e2e::wait::until("the third node leads every queue", 3 * HEALED, || {
        Ok(scene.leaders_seen_at(2).iter().all(|led| led.leader == 2).then_some(()))
    })?;
    let moved = Instant::now();
    for Led { queue, .. } in &before {
        (0..NODES).try_for_each(|node| scene.await_served(node, *queue, moved).map(drop))?;
    }
    scene.heal();
    scene.check();
    Ok(())
}

/// Reported as apache/rocketmq#7017.
#[test]
fn isolated_node_routes_clients_to_the_other_nodes() -> Result<()> {
    let Some(scene) = Scene::set() else { return Ok(()) };
    let begin = scene.isolate("n1", Direction::Both);
    let address = |node| scene.cluster.remoting(node).to_string();
    flotilla_e2e::wait::until("the route of n1 has only other nodes", HEALED, || {
        let request = RemotingCommand::request(request::GET_ROUTEINFO_BY_TOPIC).with_field("topic", TOPIC);
        let route = scene.cluster.client(0)?.call_ok(request)?;
        let lists = |node| String::from_utf8_lossy(&route.body).contains(&address(node));
        Ok((!lists(0) && (lists(1) || lists(2))).then_some(()))
    })?;
    scene.heal();
    flotilla_e2e::wait::until("enough sends for the final check", HEALED, || {
        let acked = scene
            .traffic()
            .since(begin)
            .iter()
            .filter(|sent| sent.is_acked())
            .count();
        Ok((acked > 1_000).then_some(()))
    })?;
    scene.check();
    Ok(())
}
