//! Two of four nodes die. Raft groups that lose their quorum soon report no leader and reject sends with a clear error,
//! the other groups are unaffected, and all recover when the nodes return. If the two nodes become unresponsive
//! instead, they are no longer reported as leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::cluster::Shape;
use flotilla_e2e::http::Http;
use flotilla_e2e::{time_bound, wait};
use serde_json::Value;

use crate::{alone, requests};

const TOPIC: &str = "majority-lost";
/// One queue on each Raft group.
const QUEUES: u32 = 4;
/// A send that cannot be done is answered within the clients' own time limit.
const ANSWERED_WITHIN: Duration = Duration::from_secs(3);
/// A Raft group that has its majority has a leader again.
const FAILED_OVER: Duration = Duration::from_secs(6);
/// A leader that was left alone says so.
const NOTICED: Duration = Duration::from_secs(3);
/// That nothing is heard of one any more takes longer to be sure of.
const SILENCE_NOTICED: Duration = Duration::from_secs(15);
/// What goes on needs no longer than this.
const AT_ONCE: Duration = Duration::from_secs(1);
const ALIKE_WITHIN: Duration = Duration::from_secs(60);

/// Two nodes to kill so that some Raft groups keep two of their three nodes and some do not.
fn victims(members: &BTreeMap<String, Vec<usize>>) -> [usize; 2] {
    let pairs = (0..4).flat_map(|one| (one + 1..4).map(move |other| [one, other]));
    let both = |nodes: &[usize], pair: &[usize; 2]| pair.iter().all(|node| nodes.contains(node));
    let mut splitting = pairs.filter(|pair| {
        let lost = members.values().filter(|nodes| both(nodes, pair)).count();
        lost > 0 && lost < members.len()
    });
    splitting
        .next()
        .unwrap_or_else(|| panic!("every pair hits all or none of {members:?}"))
}

#[test]
fn raft_groups_without_quorum_reject_sends_and_others_stay_available() {
    let _alone = alone();
    let mut cluster = Shape::of(3).fixed_replicas().start().expect("three nodes start");
    cluster.add_node().expect("a fourth node");
    cluster.leaders().expect("four groups");
    cluster.http(0).create_topic(TOPIC, QUEUES).expect("topic");
    let owners = cluster.http(0).owners(TOPIC).expect("owners");
    assert_eq!(owners.iter().collect::<BTreeSet<_>>().len(), 4, "{owners:?}");
    let members = cluster.replica_nodes().expect("members");
    let victims = victims(&members);
    let lives = |queue: u32| {
        !victims
            .iter()
            .all(|node| members[&owners[queue as usize]].contains(node))
    };
    let through = (0..4).find(|node| !victims.contains(node)).expect("a living node");
    let mut may_stand: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    let mut must_stand = may_stand.clone();
    for queue in 0..QUEUES {
        let sent = cluster
            .client(through)
            .and_then(|mut client| requests::append(&mut client, TOPIC, queue, 0, "before"));
        sent.expect("send");
        must_stand.entry(queue).or_default().push("before".to_owned());
    }
    for victim in victims {
        cluster.kill(victim).expect("kill");
    }
    for queue in (0..QUEUES).filter(|queue| lives(*queue)) {
        let body = format!("failed over {queue}");
        wait::until("a Raft group with a majority goes on", FAILED_OVER, || {
            cluster.client(through)?.send(TOPIC, queue, &body).map(Some)
        })
        .expect("send");
        may_stand.entry(queue).or_default().push(body);
    }
    let lost = members
        .keys()
        .filter(|group| victims.iter().all(|node| members[*group].contains(node)));
    let lost: BTreeSet<&String> = lost.collect();
    wait::until("groups without a majority name no leader", NOTICED, || {
        let groups = cluster.http(through).get_ok("/v1/groups")?;
        let mut groups = groups["items"].as_array().expect("items").iter();
        let alone =
            |group: &Value| group["leader"].is_null() == lost.contains(&group["name"].as_str().unwrap().to_owned());
        Ok(groups.all(alone).then_some(()))
    })
    .expect("leaders");
    for round in 0..3 {
        for queue in 0..QUEUES {
            let body = format!("round {round} queue {queue}");
            let mut client = cluster.client(through).expect("connect");
            let begin = Instant::now();
            let sent = match lives(queue) {
                true => requests::send(&mut client, TOPIC, queue, &body).map(drop),
                false => client.send(TOPIC, queue, &body).map(drop),
            };
            let time = begin.elapsed();
            match sent {
                Ok(()) => {
                    assert!(lives(queue), "{body} was acknowledged without a majority");
                    time_bound!(time < AT_ONCE, "{body} took {time:?}");
                    must_stand.entry(queue).or_default().push(body);
                }
                Err(error) => {
                    let told = format!("{error:#}");
                    assert!(!lives(queue), "{body}: {told}");
                    time_bound!(time < ANSWERED_WITHIN, "{body} took {time:?}: {told}");
                    // Code 14: surely not stored. A stall can make a forwarded send time out instead.
                    let is_refused = told.starts_with("code 14:");
                    assert!(is_refused || told.starts_with("code 1: [UNKNOWN]"), "{body}: {told}");
                    time_bound!(is_refused, "{body}: {told}");
                }
            }
        }
    }
    for victim in victims {
        cluster.launch(victim).expect("start again");
    }
    cluster.await_whole().expect("whole again");
    cluster.await_alike(ALIKE_WITHIN).expect("all replicas are alike");
    for node in 0..4 {
        let dump = cluster
            .client(node)
            .and_then(|mut client| client.dump(TOPIC, QUEUES))
            .expect("read");
        for queue in 0..QUEUES {
            let stand: BTreeSet<&String> = dump.0[&queue].messages.iter().map(|(_, body)| body).collect();
            let must: BTreeSet<&String> = must_stand[&queue].iter().collect();
            let may: BTreeSet<&String> = may_stand
                .get(&queue)
                .into_iter()
                .flatten()
                .chain(must.iter().copied())
                .collect();
            assert!(
                stand.is_superset(&must),
                "queue {queue} at {node}: {must:?} not in {stand:?}"
            );
            assert!(
                stand.is_subset(&may),
                "queue {queue} at {node}: {stand:?} not of {may:?}"
            );
        }
        let mut client = cluster.client(node).expect("connect");
        for queue in 0..QUEUES {
            requests::send(&mut client, TOPIC, queue, "after").expect("every queue takes messages again");
            must_stand.entry(queue).or_default().push("after".to_owned());
        }
    }

    // Two that fall silent without a word: nobody goes on naming them as leaders.
    for victim in victims {
        cluster.pause(victim).expect("pause");
    }
    let unled = |http: Http| -> Result<f64> {
        let figures = http.metrics()?;
        let figure = |name: &str| figures.get(name, &[]).with_context(|| name.to_owned());
        Ok(figure("flotilla_groups")? - figure("flotilla_groups_with_leader")?)
    };
    let living: Vec<usize> = (0..4).filter(|node| !victims.contains(node)).collect();
    wait::until("silent leaders are named no longer", SILENCE_NOTICED, || {
        let nodes = living.iter().map(|node| cluster.http(*node));
        let controllers = cluster.controllers().iter().map(|controller| controller.http());
        let unled = nodes.chain(controllers).map(unled).collect::<Result<Vec<f64>>>()?;
        ensure!(
            unled.iter().all(|count| *count == lost.len() as f64),
            "{unled:?} of {lost:?}"
        );
        Ok(Some(()))
    })
    .expect("figures");
    let needed = living
        .iter()
        .filter(|node| lost.iter().any(|group| members[*group].contains(*node)));
    for node in needed {
        wait::until("one without a majority is not ready", SILENCE_NOTICED, || {
            Ok((!cluster.http(*node).is_ready()?).then_some(()))
        })
        .expect("readiness");
    }
    for victim in victims {
        cluster.resume(victim).expect("resume");
    }
    cluster.await_whole().expect("whole once more");
}
