//! A damaged store is repaired from stores that are behind, ahead, or damaged themselves.

use flotilla_config::Flush;
use flotilla_state::records::{ARCHIVE, ARCHIVE_KEY, KeyBuilder, QUEUE_INDEX, QueueId};
use flotilla_state::topics::archive::message_key;

use super::archive::archive;
use super::*;

/// Enough for several blocks of each kind of record.
const MESSAGES: i64 = 600;

/// All messages are archived. The last entry removes half of them, and the one before adds one.
fn log() -> Vec<Vec<Bytes>> {
    let mut log = vec![vec![assign_topic("kept", 1)]];
    log.extend((0..MESSAGES).map(|number| vec![message("kept", 0, 1_000 + number, "k")]));
    log.push(
        (0..MESSAGES)
            .map(|number| archive(number, (number as u64 + 2, 0), 1_000 + number, "k"))
            .collect(),
    );
    let log_index = MESSAGES as u64 + 1;
    log.push(vec![Command::FreeLog { log_index }.encode()]);
    log.extend([vec![message("kept", 0, 5_000, "k")], vec![trim(log_index / 2)]]);
    log
}

/// A node that applied all but the last `behind` entries, with a flipped bit in the block of the key `damaged`.
fn node(root: &TempDir, name: &str, behind: usize, damaged: Option<&[u8]>) -> Node {
    let (log, mut node) = (log(), Node::open(root.path().join(name)));
    node.machine.key_runs = KeyRunBuilder::new(RUN_KEYS);
    node.apply_all(&log[..log.len() - behind]);
    node.machine.flush().unwrap();
    let Some(key) = damaged else { return node };
    // There is one table, so this is the offset of the key's block.
    let at = node.machine.shared.kv().unwrap().bytes_within(&[], key) as usize;
    let directory = node.directory.clone();
    drop(node);
    flip_bit(&tables(&directory.join("live"))[0], at + 10);
    Node::open(directory)
}

fn archived(offset: i64) -> Vec<u8> {
    message_key(QueueId::new(0, 0), offset)
}

fn repair(node: &Node, peers: &[&Node]) -> Result<RepairedStore, RepairError> {
    let peers: Vec<&dyn PageSource> = peers.iter().map(|peer| &peer.reader as &dyn PageSource).collect();
    node.reader.repair(&peers, Flush::Sync, |_| true, || false)
}

fn install(Node { machine, directory, .. }: Node, repaired: RepairedStore) -> Node {
    drop(machine);
    repaired.install().unwrap();
    Node::open(directory)
}

fn assert_same_records(node: &Node, intact: &Node) {
    let [found, expected] = [node, intact].map(|node| node.reader.page(&[], &[u8::MAX]).unwrap());
    assert!(found.is_last && found == expected && !node.reader.is_damaged());
}

#[test]
fn every_kind_of_immutable_record_is_repaired_exactly() {
    let index = KeyBuilder::new(QUEUE_INDEX).u64(0).u64(400).finish();
    let key = KeyBuilder::new(ARCHIVE_KEY)
        .u64(flotilla_state::key_hash("kept", "k"))
        .u64(200)
        .finish();
    // The last archived message is read when the store is opened.
    for damaged in [index, archived(100), archived(MESSAGES - 1), key] {
        let root = tempfile::tempdir().unwrap();
        let (ahead, behind) = (node(&root, "ahead", 0, None), node(&root, "behind", 2, None));
        let own = node(&root, "own", 1, Some(&damaged));
        let alone = repair(&own, &[]);
        assert!(matches!(alone, Err(RepairError::Missing(_))), "{damaged:?}: {alone:?}");
        assert!(own.reader.is_damaged() && !own.reader.is_being_repaired());
        let repaired = repair(&own, &[&ahead, &behind]).unwrap();
        assert!(own.reader.is_being_repaired());
        assert_same_records(&install(own, repaired), &node(&root, "intact", 1, None));
    }
}

#[test]
fn repair_fails_until_retention_removes_message_lost_on_all_replicas() {
    let root = tempfile::tempdir().unwrap();
    let mut own = node(&root, "own", 1, Some(&archived(100)));
    let (alike, mut trimmed) = (
        node(&root, "alike", 1, Some(&archived(100))),
        node(&root, "trimmed", 0, None),
    );
    assert!(matches!(repair(&own, &[&alike, &trimmed]), Err(RepairError::Missing(key)) if key[0] == ARCHIVE));
    own.apply_all(&log());
    let repaired = repair(&own, &[]).unwrap();
    assert_eq!(install(own, repaired).digest(1), trimmed.digest(1));
}

#[test]
fn unopenable_store_supplies_missing_records_of_damaged_peer() {
    let root = tempfile::tempdir().unwrap();
    let (own, peer) = (
        node(&root, "own", 1, Some(&[])),
        node(&root, "peer", 2, Some(&archived(100))),
    );
    assert_eq!(own.reader.applied(), None);
    let directory = own.directory.clone();
    drop(own);
    let repaired = RepairedStore::from_peers(
        &directory,
        peer.reader.applied().unwrap(),
        &[&peer.reader],
        Flush::Sync,
        |_| true,
    );
    repaired.unwrap().install().unwrap();
    assert_same_records(&Node::open(directory), &node(&root, "intact", 2, None));
}

#[test]
fn a_damaged_store_is_sent_only_after_repairs_failed() {
    let root = tempfile::tempdir().unwrap();
    let (mut own, into) = (
        node(&root, "own", 1, Some(&archived(100))),
        root.path().join("snapshot"),
    );
    let verified = own
        .machine
        .checkpoint(&into)
        .unwrap()
        .copied
        .unwrap()
        .blocking_recv()
        .unwrap();
    assert!(verified.is_err() && own.reader.is_damaged());
    let alike = node(&root, "alike", 1, Some(&archived(100)));
    for _ in 0..2 {
        // These two attempts ask nobody.
        repair(&own, &[]).unwrap_err();
        own.reader
            .repair(&[&alike.reader], Flush::Sync, |_| false, || false)
            .unwrap_err();
        own.machine.checkpoint(&into).unwrap_err();
        repair(&own, &[&alike]).unwrap_err();
    }
    assert!(own.machine.checkpoint(&into).unwrap().copied.is_none());
}

#[test]
fn with_async_flush_only_a_peer_of_the_same_term_supplies_records() {
    let root = tempfile::tempdir().unwrap();
    let (mut own, mut peer) = (
        node(&root, "own", 1, Some(&archived(100))),
        node(&root, "peer", 1, None),
    );
    let elected = LogId::new(2, log().len() as u64);
    own.machine.apply_membership(elected, None).unwrap();
    let attempt = |peer: &Node| own.reader.repair(&[&peer.reader], Flush::Async, |_| true, || false);
    assert!(matches!(attempt(&peer), Err(RepairError::Missing(_))));
    peer.machine.apply_membership(elected, None).unwrap();
    attempt(&peer).unwrap();
}

#[test]
fn a_repaired_copy_does_not_replace_a_later_snapshot() {
    let root = tempfile::tempdir().unwrap();
    let (mut own, mut peer) = (
        node(&root, "own", 2, Some(&archived(100))),
        node(&root, "peer", 1, None),
    );
    let (repaired, snapshot) = (repair(&own, &[&peer]).unwrap(), root.path().join("snapshot"));
    peer.machine.checkpoint(&snapshot).unwrap();
    own.machine.restore(&snapshot).unwrap();
    repaired.install().unwrap_err();
    assert_same_records(&Node::open(own.directory.clone()), &peer);
}
