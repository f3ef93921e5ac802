//! Replicas that end up on one machine are reported, and moved apart once another node allows it.

use flotilla_e2e::admin::SOON;
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::wait;

const BADLY_SPREAD: &str = "flotilla_raft_groups_badly_spread";

fn restart_on(cluster: &mut Cluster, node: usize, machine: &str) {
    cluster.nodes_mut()[node].set_environment([("FLOTILLA_MACHINE", machine.to_owned())]);
    cluster.kill_and_restart(node).unwrap();
}

#[test]
fn replicas_on_one_machine_are_reported_and_moved_apart() {
    let mut cluster = Shape::of(3).controllers(1).start().unwrap();
    cluster.http(0).create_topic("spread", 3).unwrap();
    cluster.client(0).unwrap().fill("spread", 3, "readers", 5, "m").unwrap();
    let stored = cluster.client(0).unwrap().dump("spread", 3).unwrap();
    for (node, machine) in ["m1", "m2", "m1"].into_iter().enumerate() {
        restart_on(&mut cluster, node, machine);
    }
    cluster
        .http(0)
        .await_metric(BADLY_SPREAD, SOON, |groups| groups == 3.0)
        .unwrap();
    let group = cluster.http(0).get_ok("/v1/groups/g1").unwrap();
    assert!(
        group["shared_site"].as_str().unwrap().ends_with("on machine m1"),
        "{group}"
    );
    let console = cluster.http(0).request("GET", "/console/", None).unwrap();
    assert!(console.text.contains("One failure can stop two replicas"));

    let added = cluster.add_node().unwrap();
    restart_on(&mut cluster, added, "m3");
    cluster
        .http(0)
        .await_metric(BADLY_SPREAD, SOON, |groups| groups == 0.0)
        .unwrap();
    wait::until("no group is on both n1 and n3", SOON, || {
        let groups = cluster.http(0).get_ok("/v1/groups")?;
        let is_apart = groups["items"].as_array().unwrap().iter().all(|group| {
            let members = group["members"].as_array().unwrap();
            let on_m1 = members.iter().filter(|one| one["node"] == "n1" || one["node"] == "n3");
            members.len() == 3 && on_m1.count() == 1
        });
        Ok(is_apart.then_some(()))
    })
    .unwrap();
    cluster.kill(0).unwrap();
    cluster.kill(2).unwrap();
    wait::until("the messages are readable without machine m1", SOON, || {
        let read = cluster.client(1)?.dump("spread", 3);
        Ok(read.is_ok_and(|read| read == stored).then_some(()))
    })
    .unwrap();
}
