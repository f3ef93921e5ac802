//! Tests the choice and the completion of the metadata that new controllers start from.

use super::*;
use crate::metadata::Policy;
use crate::state::State;
use crate::testing::{Controllers, move_request, put_topic, register, segment, start_moves};

const EPOCH: u64 = 6;

/// Three nodes and Raft groups, and the topic `t` with one queue, which is moving from g1 to g2 as generation 2.
fn copy() -> Metadata {
    let mut controllers = Controllers::new(Policy::default());
    for name in ["n1", "n2", "n3"] {
        controllers.apply(register(name, name));
    }
    controllers.apply(put_topic("t", 1, &[]));
    controllers.apply(start_moves([move_request("t", 0, 2)]));
    assert_eq!(controllers.metadata().epoch, EPOCH);
    controllers.metadata().clone()
}

fn report(node: &str) -> NodeReport {
    NodeReport {
        node: node.to_owned(),
        cluster_id: "1".to_owned(),
        revision: copy().revision(),
        replicas: (1..=3).map(|number| (number, ReplicaReport::default())).collect(),
    }
}

fn applied(name: &str, id: u64, epoch: u64, queues: u32, segments: &[(u32, Segment)]) -> AppliedTopic {
    AppliedTopic {
        id,
        epoch,
        created_ms: 0,
        config: TopicConfig::new(name, queues),
        segments: segments.to_vec(),
        sealed: Vec::new(),
    }
}

/// Plans with a replica that has applied `topics`, and checks the invariants of the result.
fn completed(topics: Vec<AppliedTopic>) -> Result<Metadata, Obstacle> {
    let mut reports = ["n1", "n2", "n3"].map(report);
    reports[0].replicas.get_mut(&1).unwrap().topics = topics;
    let metadata = plan(copy(), &reports, &[])?;
    State::refound(metadata.clone(), BTreeMap::new()).check().unwrap();
    Ok(metadata)
}

#[test]
fn rebuild_requires_every_node_to_respond_or_be_listed_as_lost() {
    let lost = ["n3".to_owned()];
    let missing = Obstacle::Missing("n2".to_owned());
    assert_eq!(plan(copy(), &[report("n1")], &lost), Err(missing));
    let planned = plan(copy(), &[report("n1"), report("n2")], &lost).unwrap();
    assert_eq!((planned.topics, planned.moves), (copy().topics, copy().moves));
}

#[test]
fn lost_node_volume_is_banned_unless_node_responds() {
    let (lost, reports) = (["n2", "n3"].map(str::to_owned), ["n1", "n2"].map(report));
    assert!(plan(copy(), &reports, &lost).unwrap().banned_volumes.is_empty());
    let mut upgraded = copy();
    upgraded.cluster.feature_level = Feature::Recovery.level();
    let planned = plan(upgraded, &reports, &lost).unwrap();
    assert!(planned.is_banned("n3") && planned.banned_volumes.len() == 1);
    assert!(planned.nodes.contains_key("n3"));
}

#[test]
fn copies_of_another_cluster_or_history_are_refused() {
    let mut reports = ["n1", "n2", "n3"].map(report);
    reports[1].revision.timeline = 5;
    assert_eq!(plan(copy(), &reports, &[]), Err(Obstacle::Diverged("n2".to_owned())));
    reports[2].cluster_id = "2".to_owned();
    assert_eq!(
        plan(copy(), &reports, &[]),
        Err(Obstacle::OtherCluster("n3".to_owned()))
    );
}

#[test]
fn only_a_group_with_a_majority_is_expected_to_elect() {
    let mut reports = ["n1", "n2"].map(report);
    reports[0].replicas.get_mut(&1).unwrap().is_current = true;
    reports[0].replicas.remove(&2);
    assert_eq!(electing_groups(&copy(), &reports), [3]);
}

#[test]
fn a_newer_topic_is_added_and_a_deleted_one_is_not() {
    let first = segment(1, 3, 0, None);
    let metadata = completed(vec![
        applied("new", 7, EPOCH + 3, 2, &[(1, first)]),
        applied("deleted", 2, EPOCH - 1, 1, &[(0, first)]),
    ])
    .unwrap();
    assert!(!metadata.topics.contains_key("deleted"));
    let new = &metadata.topics["new"];
    assert_eq!((new.id, new.epoch, metadata.epoch), (7, EPOCH + 4, EPOCH + 4));
    assert_eq!(new.queues[1], [first]);
    assert_ne!(new.queues[0][0].group, 3, "the queue that nobody opened is placed");
}

#[test]
fn a_topic_that_was_created_again_replaces_its_predecessor_and_its_moves() {
    let first = segment(1, 3, 0, None);
    let metadata = completed(vec![
        applied("t", 1, EPOCH - 1, 1, &[(0, segment(2, 2, 5, None))]),
        applied("t", 2, EPOCH + 2, 1, &[(0, first)]),
    ])
    .unwrap();
    assert_eq!(metadata.topics["t"].queues, [[first]]);
    assert!(metadata.moves.is_empty());
}

#[test]
fn finished_moves_become_segments_and_a_sealed_one_is_resumed() {
    let opened = [segment(4, 1, 9, None), segment(2, 2, 5, None), segment(3, 3, 9, None)];
    let mut topic = applied("t", 1, EPOCH - 1, 1, &opened.map(|segment| (0, segment)));
    topic.sealed = [(2, 2), (3, 5)]
        .map(|(to, generation)| SealedMove {
            queue: 0,
            to,
            generation,
            sealed_ms: 0,
        })
        .to_vec();
    let metadata = completed(vec![topic.clone(), topic]).unwrap();
    let expected = [segment(1, 1, 0, Some(5)), segment(2, 2, 5, Some(9)), opened[0]];
    assert_eq!(metadata.topics["t"].queues, [expected]);
    let moves = metadata.moves.values();
    let moves: Vec<_> = moves.map(|known| (known.from, known.to, known.generation)).collect();
    assert_eq!(moves, [(1, 3, 5)]);
}

#[test]
fn a_compacted_segment_that_starts_at_zero_replaces_the_earlier_ones() {
    let rebuilt = |opened: [Segment; 3]| {
        let mut topic = applied("t", 1, EPOCH + 1, 1, &opened.map(|segment| (0, segment)));
        topic.config.enable_compaction();
        completed(vec![topic]).unwrap().topics["t"].queues[0].clone()
    };
    let (moved, adopted) = (segment(2, 2, 5, None), segment(2, 2, 0, None));
    let (moved_again, adopted_again) = (segment(3, 3, 9, None), segment(3, 3, 0, None));
    assert_eq!(
        rebuilt([moved, adopted, moved_again]),
        [segment(2, 2, 0, Some(9)), moved_again]
    );
    assert_eq!(rebuilt([moved, moved_again, adopted_again]), [adopted_again]);
}

#[test]
fn a_segment_in_an_unknown_group_is_refused() {
    let refusal = completed(vec![applied("t", 1, EPOCH - 1, 1, &[(0, segment(3, 4, 5, None))])]);
    let topic = "t".to_owned();
    assert_eq!(refusal, Err(Obstacle::UnknownGroup { topic, group: 4 }));
}
