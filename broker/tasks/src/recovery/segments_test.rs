use std::convert::Infallible;

use flotilla_controller::queue_move::{MoveState, QueueMove};
use flotilla_controller::testing::{self, adjacent_segments};
use flotilla_state::{CopyProgress, Effects, PopQueue, QueueStateDelta, QueueStatePart, Reply};

use super::*;

/// The number of the Raft group under test.
const HERE: u16 = 1;

/// The topic `t` with one queue, whose segments are given by generation, Raft group and start.
fn topic(id: u64, segments: &[(u32, u16, i64)]) -> Topic {
    Topic {
        id,
        epoch: id * 100 + u64::from(segments[segments.len() - 1].0),
        queues: vec![adjacent_segments(segments)],
        ..testing::topic("t", &[HERE])
    }
}

#[derive(Default)]
struct Survivor {
    state: State,
    metadata: Metadata,
    log_index: u64,
}

impl Survivor {
    /// A replica that has the queue's first segment open.
    fn with_first_segment() -> Self {
        let mut survivor = Self::default();
        survivor.repair(&topic(7, &[(1, HERE, 0)]));
        survivor
    }

    fn of<'a>(&'a self, topic: &'a Topic) -> TopicRepair<'a> {
        TopicRepair {
            metadata: &self.metadata,
            topic,
            raft_group: HERE,
            state: &self.state,
            now_ms: 0,
        }
    }

    fn apply(&mut self, command: Command) {
        self.log_index += 1;
        let decoded = Command::decode(&command.encode()).unwrap();
        let no_batch = |_, _, _| Ok::<_, Infallible>(None);
        let reply = self
            .state
            .apply(decoded, self.log_index, no_batch, &mut Effects::default());
        assert!(!matches!(reply, Ok(Reply::Refused(_))), "{command:?}: {reply:?}");
        self.state
            .check(self.log_index)
            .unwrap_or_else(|found| panic!("{found}"));
    }

    /// Applies the missing commands, after which none may be missing.
    fn repair(&mut self, topic: &Topic) {
        for command in self.of(topic).commands() {
            self.apply(command);
        }
        assert_eq!(self.of(topic).commands(), Vec::new());
    }

    /// Returns the generation, start and end of each local segment. The open one has no end.
    fn segments(&self) -> Vec<(u32, i64, Option<i64>)> {
        let local = self.state.topics.get("t").unwrap();
        let sealed = local.sealed_of(0).map(|sealed| &sealed.queue);
        let sealed = sealed.map(|sealed| (sealed.generation, sealed.start, Some(sealed.max_offset)));
        let open = local.queue(0).map(|open| (open.generation, open.start, None));
        sealed.chain(open).collect()
    }
}

#[test]
fn a_lost_seal_ends_the_segment_where_the_next_one_starts() {
    let mut survivor = Survivor::with_first_segment();
    survivor.repair(&topic(7, &[(1, HERE, 0), (2, 2, 50)]));
    assert_eq!(survivor.segments(), [(1, 0, Some(50))]);
}

#[test]
fn an_uncommitted_tail_raises_the_offsets_of_the_next_segment() {
    let mut survivor = Survivor::with_first_segment();
    let moved = topic(7, &[(1, HERE, 0), (2, 2, 50)]);
    let to_60 = survivor.of(&moved).skip_to(0, 60);
    survivor.apply(to_60.clone());
    survivor.repair(&moved);
    assert_eq!(survivor.of(&moved).overlaps(), [(2, to_60)]);
}

#[test]
fn an_empty_group_gets_its_sealed_and_its_open_segments() {
    let mut survivor = Survivor::default();
    survivor.repair(&topic(7, &[(1, 2, 0), (2, HERE, 10), (3, 2, 20), (4, HERE, 30)]));
    assert_eq!(survivor.segments(), [(2, 10, Some(20)), (4, 30, None)]);
}

#[test]
fn a_queue_that_left_and_returned_without_a_message_is_opened_again() {
    let mut survivor = Survivor::with_first_segment();
    survivor.repair(&topic(7, &[(1, HERE, 0), (3, HERE, 50)]));
    assert_eq!(survivor.segments(), [(1, 0, Some(50)), (3, 50, None)]);
}

#[test]
fn a_topic_that_was_created_again_replaces_the_old_one() {
    let mut survivor = Survivor::with_first_segment();
    survivor.repair(&topic(8, &[(1, HERE, 0)]));
    assert_eq!(survivor.state.topics.get("t").unwrap().uid, 8);
}

#[test]
fn a_lost_reservation_is_repeated_for_a_move_in_flight() {
    let mut survivor = Survivor::default();
    let incoming = QueueMove {
        topic: "t".to_owned(),
        topic_id: 7,
        queue: 0,
        from: 2,
        to: HERE,
        generation: 5,
        state: MoveState::Preparing,
        reason: String::new(),
        started_ms: 0,
        ended_ms: None,
        end_offset: None,
        writer_pause_ms: None,
        bytes_copied: 0,
    };
    survivor.metadata.moves.insert(1, incoming);
    survivor.repair(&topic(7, &[(1, 2, 0)]));
    let reserved: Vec<u32> = survivor.state.topics.reserved().map(|step| step.generation).collect();
    assert_eq!((reserved, survivor.segments()), (vec![5], vec![]));
}

#[test]
fn consumer_groups_of_an_unfinished_copy_resume_at_their_offsets() {
    let mut survivor = Survivor::default();
    let moved = topic(7, &[(1, 2, 0), (2, HERE, 50)]);
    survivor.apply(survivor.of(&moved).reserve(0, 2));
    let offsets = vec![("G".to_owned(), 10)];
    let state = QueueState {
        last_store_time: -1,
        offsets: offsets.clone(),
        // Offsets 10 to 39 were in the pages, which did not arrive.
        pops: vec![("G".to_owned(), PopQueue::with_unacknowledged(40, &[], 0).unwrap())],
        ..QueueState::default()
    };
    survivor.apply(Command::Copy(QueueStatePart {
        step: survivor.of(&moved).step(0, 2),
        after: CopyProgress { copy: 1, parts: 0 },
        changes: QueueStateDelta::between(&QueueState::default(), &state),
    }));
    survivor.repair(&moved);
    let opened = survivor.state.state_of_queue("t", 0);
    assert_eq!((opened.offsets, opened.pops), (offsets, Vec::new()));
}

#[test]
fn a_seal_for_a_cancelled_move_is_followed_by_a_new_segment() {
    let mut survivor = Survivor::with_first_segment();
    let unmoved = topic(7, &[(1, HERE, 0)]);
    let step = survivor.of(&unmoved).step(0, 2);
    survivor.apply(Command::Seal { step, to: 2, now_ms: 0 });
    assert_eq!(survivor.of(&unmoved).reopenings().len(), 1);
    let reopened = topic(7, &[(3, HERE, 0)]);
    survivor.repair(&reopened);
    assert_eq!(survivor.segments(), [(1, 0, Some(0)), (3, 0, None)]);
    assert_eq!(survivor.of(&reopened).reopenings(), Vec::new());
}

#[test]
fn compacted_queue_restores_segments_whose_copies_are_lost() {
    let mut moved = topic(7, &[(5, HERE, 0)]);
    let survivor = Survivor::default();
    assert_eq!(survivor.of(&moved).lacking_keys(), []);
    moved.config.enable_compaction();
    let [(0, never_opened)] = survivor.of(&moved).lacking_keys()[..] else {
        panic!("the queue is not found");
    };
    let segment = |generation, start, end| testing::segment(generation, 2, start, Some(end));
    let held = vec![
        segment(1, 0, 20),
        segment(3, 30, 40),
        segment(4, 40, 40),
        segment(6, 0, 90),
    ];
    assert_eq!(
        earlier_segments(never_opened, held.clone()),
        [segment(1, 0, 30), segment(3, 30, 40)]
    );
    let opened = |start| Segment { start, ..never_opened };
    assert_eq!(
        earlier_segments(opened(50), held[..2].to_vec()),
        [segment(1, 0, 30), segment(3, 30, 50)]
    );
    assert_eq!(earlier_segments(opened(10), held), [segment(1, 0, 10)]);
    assert_eq!(
        earlier_segments(never_opened, vec![segment(1, 0, 20), segment(3, 0, 40)]),
        [segment(3, 0, 40)]
    );
}
