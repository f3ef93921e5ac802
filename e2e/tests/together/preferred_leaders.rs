//! Leadership returns to the preferred node automatically, without a failed send: to the node that led before it died,
//! or to the one that an operator chose.

use std::time::{Duration, Instant};

use flotilla_e2e::admin::{GROUP, SOON, steady_three, three};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::{progress, time_bound, wait};
use serde_json::json;

const TOPIC: &str = "leadership-returns";
const QUEUES: u32 = 3;
/// A node must have been level for ten seconds before it leads again; with several Raft groups each takes its turn.
const RETURNS_WITHIN: Duration = Duration::from_secs(45);
/// Longer than it takes to go back to where it was.
const STAYS: Duration = Duration::from_secs(20);
const ALIKE_WITHIN: Duration = Duration::from_secs(30);

/// Kills the leader of `GROUP`, and starts it again once another node leads.
fn fail_over_and_restart(cluster: &mut Cluster, leader: usize) {
    cluster.kill(leader).expect("kill");
    assert_ne!(cluster.leader(GROUP).expect("another leader"), leader);
    cluster.launch(leader).expect("start again");
    cluster.await_ready().expect("ready");
}

/// Sends to every queue, again and again, until leadership of `GROUP` is at `node` in the eyes of all.
fn send_until_it_leads(cluster: &Cluster, node: usize) -> Duration {
    let begin = Instant::now();
    let name = &cluster.nodes()[node].name;
    let mut clients: Vec<_> = (0..3).map(|node| cluster.client(node).expect("connect")).collect();
    wait::until(&format!("{name} leads again"), RETURNS_WITHIN, || {
        for (place, client) in clients.iter_mut().enumerate() {
            for queue in 0..QUEUES {
                let sent = client.send(TOPIC, queue, "while leadership returns");
                time_bound!(sent.is_ok(), "send to {queue} at {place}: {sent:?}");
            }
        }
        let mut leads = true;
        for node in cluster.nodes() {
            leads &= node.http().leader(GROUP)?.as_ref() == Some(name);
        }
        Ok(leads.then_some(()))
    })
    .expect("leadership returns");
    begin.elapsed()
}

#[test]
fn leadership_returns_to_the_nodes_that_were_killed() {
    let mut cluster = three();
    cluster.http(0).create_topic(TOPIC, QUEUES).expect("topic");
    // Leadership returns to the preferred node. After a stall another one may lead.
    cluster.await_preferred_leaders().expect("every node leads its group");
    let before = cluster.preferred_leaders().expect("leaders");
    let first = before[GROUP];
    fail_over_and_restart(&mut cluster, first);
    let time = send_until_it_leads(&cluster, first);
    progress::line(format!("leadership came back {time:?} after the node did"));

    // One after another, so that the leaders are where nobody wants them.
    for node in [1, 2, 0] {
        cluster.kill_and_restart(node).expect("whole again");
    }
    let leaders = cluster.leaders().expect("leaders");
    time_bound!(leaders != before, "leadership returned before the restarts ended");
    wait::until("all leaders are where they were", RETURNS_WITHIN, || {
        Ok((cluster.leaders()? == before).then_some(()))
    })
    .expect("leadership returns");
    cluster.await_alike(ALIKE_WITHIN).expect("all replicas are alike");
}

#[test]
fn leadership_stays_on_and_returns_to_the_operator_chosen_node() {
    let mut cluster = steady_three();
    cluster.http(0).create_topic(TOPIC, QUEUES).expect("topic");
    let target = (cluster.leader(GROUP).expect("leader") + 1) % 3;
    let name = cluster.nodes()[target].name.clone();
    let path = format!("/v1/groups/{GROUP}/leader");
    let answer = cluster
        .http(2)
        .post_ok(&path, &json!({ "node": name }))
        .expect("transfer");
    assert_eq!(answer["leader"], name, "{answer}");
    // Nobody names the leader while it is stalled. The term shows that no other one led meanwhile.
    let term = || {
        let told = wait::until("the leader tells its term", SOON, || {
            let group = cluster.http(target).get_ok(&format!("/v1/groups/{GROUP}"))?;
            Ok(group["term"].as_u64().filter(|_| group["leader"].is_string()))
        });
        told.expect("a term")
    };
    let (its_term, until) = (term(), Instant::now() + STAYS);
    while Instant::now() < until {
        let now = (cluster.leader(GROUP).expect("leader"), term());
        time_bound!(
            now == (target, its_term),
            "leader and term are {now:?}, not {:?}",
            (target, its_term)
        );
        // Between two looks at the leader.
        std::thread::sleep(Duration::from_millis(100));
    }
    assert_eq!(cluster.preferred_leaders().expect("leaders")[GROUP], target);
    fail_over_and_restart(&mut cluster, target);
    send_until_it_leads(&cluster, target);
}
