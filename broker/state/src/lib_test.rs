//! Tests the state machine by applying commands and comparing the exact replies and state. After each test, the state
//! loaded from the records must equal the one in memory.

use std::collections::BTreeMap;
use std::convert::Infallible;

use bytes::BytesMut;
use flotilla_api::message::{MessageParts, encode};
use flotilla_api::properties;
use flotilla_controller::coordinator_slots;
use flotilla_controller::topic::TopicConfig;
use flotilla_raft_store::invariant::CheckSchedule;

use super::effects::RecordChange;
use super::limits::{LOCK_LEASE_MS, LOCKS_MAX, QUEUES_PER_TOPIC_MAX, STORED_MESSAGE_BYTES_MIN};
use crate::*;

/// The controller's id of every topic here, unless a test is about ids.
pub const UID: u64 = 11;

/// A new topic of which these queues are this Raft group's, from their first offset on.
pub fn assignment(topic: &str, queues: u32, open: impl IntoIterator<Item = u32>) -> Assignment {
    Assignment {
        config: TopicConfig::new(topic, queues),
        uid: UID,
        version: 1,
        created_ms: 1,
        open: open.into_iter().map(|queue| opened(queue, 0)).collect(),
    }
}

/// A queue whose first segment starts at this offset.
pub fn opened(queue: u32, start: i64) -> OpenQueue {
    OpenQueue {
        queue,
        generation: 1,
        start,
    }
}

/// Deletes the topic of this name and id.
pub fn delete_topic(topic: &str, uid: u64) -> Command {
    let topic = topic.to_owned();
    Command::DeleteTopic { topic, uid }
}

/// Topic, queue and proposed store time of a message.
pub type Sent<'a> = (&'a str, u32, i64);

/// A state with its records, and a plain model of the queue index.
#[derive(Default)]
pub struct Bench {
    pub state: State,
    records: BTreeMap<Vec<u8>, Vec<u8>>,
    index: Vec<(QueueId, BatchStart)>,
    pub log_index: u64,
    pub effects: Effects,
    rounds: CheckSchedule,
}

impl Bench {
    /// Applies an entry of one command.
    pub fn apply(&mut self, command: Command) -> Reply {
        self.log_index += 1;
        let mut effects = Effects::default();
        let index = &self.index;
        let after = |queue: QueueId, offsets: Range<i64>, upto| {
            let of_queue = index
                .iter()
                .filter(|(id, batch)| *id == queue && batch.log_index > upto);
            let behind = of_queue
                .map(|(_, batch)| *batch)
                .filter(|batch| batch.first_offset < offsets.end);
            // The last batch that begins at or before the first offset holds it.
            let (before, after): (Vec<_>, Vec<_>) = behind.partition(|batch| batch.first_offset <= offsets.start);
            Ok::<_, Infallible>(before.last().or(after.first()).copied())
        };
        let Ok(reply) = self.state.apply(command, self.log_index, after, &mut effects);
        self.end_entry(&mut effects);
        self.carry_out(effects);
        reply
    }

    /// Applies an entry of messages: topic, queue, proposed store time.
    pub fn append(&mut self, messages: &[(&str, u32, i64)]) -> Vec<Reply> {
        let messages: Vec<_> = messages.iter().map(|message| (*message, None)).collect();
        self.append_marked(&messages)
    }

    /// Applies an entry of messages, some of which came through other nodes.
    pub fn append_marked(&mut self, messages: &[(Sent<'_>, Option<ForwardMark>)]) -> Vec<Reply> {
        let messages: Vec<_> = messages.iter().map(|(sent, mark)| (*sent, *mark, None)).collect();
        self.messages(&messages)
    }

    /// Applies an entry with a message that does `head`.
    pub fn message(&mut self, sent: Sent<'_>, head: FrameHead) -> Reply {
        self.messages(&[(sent, None, Some(head))]).remove(0)
    }

    pub fn messages(&mut self, messages: &[(Sent<'_>, Option<ForwardMark>, Option<FrameHead>)]) -> Vec<Reply> {
        self.messages_of(messages, &[0; STORED_MESSAGE_BYTES_MIN])
    }

    /// Applies an entry with a message that has this unique key.
    pub fn append_with_key(&mut self, sent: Sent<'_>, key: &str) -> Reply {
        let address = "127.0.0.1:1".parse().expect("an address");
        let mut message = BytesMut::new();
        let parts = MessageParts {
            topic: sent.0,
            queue: sent.1,
            flag: 0,
            sys_flag: 0,
            born_timestamp: 1,
            born_host: address,
            store_timestamp: 0,
            store_host: address,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: b"body",
            properties: &properties::encode([(properties::UNIQUE_KEY, key)]),
            queue_offset: 0,
            position: 0,
        };
        encode(&parts, &mut message).expect("it is small");
        self.append_whole(sent, &message)
    }

    /// Applies an entry with a message of this wire form.
    pub fn append_whole(&mut self, sent: Sent<'_>, message: &[u8]) -> Reply {
        self.messages_of(&[(sent, None, None)], message).remove(0)
    }

    fn messages_of(
        &mut self,
        messages: &[(Sent<'_>, Option<ForwardMark>, Option<FrameHead>)],
        content: &[u8],
    ) -> Vec<Reply> {
        self.log_index += 1;
        let mut effects = Effects::default();
        let mut cached = None;
        let mut replies = Vec::new();
        for (((topic, queue, store_time), mark, head), slot) in messages.iter().zip(0..) {
            let head = *head;
            let open = self.state.topics.queue(topic, *queue);
            let header = AppendHeader {
                topic,
                queue: *queue,
                generation: open.map_or(1, |(_, queue)| queue.generation),
                tag_hash: 5,
                store_time: *store_time,
                keys: KeyHashes::none(),
                mark: *mark,
            };
            let frame = header.frame(content);
            let append = Append::parse(&frame).unwrap();
            replies.push(
                self.state
                    .message(head, &append, (self.log_index, slot), &mut cached, &mut effects),
            );
        }
        self.end_entry(&mut effects);
        for batch in &effects.batches {
            let start = BatchStart {
                first_offset: batch.first_offset,
                log_index: self.log_index,
                store_time: batch.store_time,
            };
            self.index.push((batch.queue, start));
        }
        self.carry_out(effects);
        replies
    }

    fn end_entry(&mut self, effects: &mut Effects) {
        self.state.end_entry(self.log_index, effects);
        let checked = self.state.check_entry(self.log_index, effects);
        checked.unwrap_or_else(|found| panic!("{found}"));
        if self.rounds.is_due(self.state.weight()) {
            self.state
                .check(self.log_index)
                .unwrap_or_else(|found| panic!("{found}"));
        }
    }

    fn carry_out(&mut self, effects: Effects) {
        for change in &effects.records {
            match change {
                RecordChange::Put { key, value } => drop(self.records.insert(key.clone(), value.clone())),
                RecordChange::Delete { key } => drop(self.records.remove(key)),
                RecordChange::DeleteRange { from, to } => self.records.retain(|key, _| !(from..to).contains(&key)),
            }
        }
        if !effects.forwarded.is_empty() {
            let (key, value) =
                forwarded::entry_record(self.log_index, &effects.forwarded, codec::NumberEncoding::Deltas);
            self.records.insert(key, value);
        }
        self.effects = effects;
    }

    /// Reopening must give the same state, except for each queue's last entry: that is not recorded if it lies far back.
    pub fn check_records(&self) {
        let mut loaded = State::default();
        let small = self.records.iter().filter(|(key, _)| key[0] < records::SMALL_TO);
        for (key, value) in small {
            loaded.load(key, value).unwrap_or_else(|_| panic!("record {key:02x?}"));
        }
        loaded.loaded();
        loaded.topics = loaded.topics.without_open_batches();
        let expected = State {
            topics: self.state.topics.without_open_batches(),
            ..self.state.clone()
        };
        assert_eq!(loaded, expected);
    }

    /// Records of this kind.
    pub fn count(&self, kind: u8) -> usize {
        self.records.keys().filter(|key| key[0] == kind).count()
    }

    /// Applies an assignment.
    pub fn assign(&mut self, assignment: Assignment) -> Reply {
        self.apply(Command::AssignTopic(assignment))
    }

    /// All coordinator slots are here.
    pub fn assign_slots(&mut self) {
        self.assign_topic(coordinator_slots::TOPIC, coordinator_slots::SLOTS);
    }

    /// A topic all of whose queues are here.
    pub fn assign_topic(&mut self, name: &str, queues: u32) {
        assert_eq!(self.assign(assignment(name, queues, 0..queues)), Reply::Done);
    }
}

fn update(group: &str, topic: &str, queue: u32, offset: i64) -> Command {
    let (group, topic) = (group.to_owned(), topic.to_owned());
    Command::UpdateConsumerOffsets(vec![OffsetUpdate {
        group,
        topic,
        queue,
        offset,
    }])
}

fn lock(client_id: &str, queues: &[u32], now_ms: i64) -> Command {
    lock_of("CG", client_id, queues, now_ms)
}

fn lock_of(group: &str, client_id: &str, queues: &[u32], now_ms: i64) -> Command {
    let queues = queues.iter().map(|queue| ("T".to_owned(), *queue)).collect();
    Command::LockQueues {
        group: group.to_owned(),
        client_id: client_id.to_owned(),
        queues,
        now_ms,
    }
}

fn locked(queues: &[u32]) -> Reply {
    Reply::Locked(queues.iter().map(|queue| ("T".to_owned(), *queue)).collect())
}

fn join(client: &str, node: &str, group: &str, now_ms: i64) -> Command {
    Command::Join(Join {
        client_id: client.to_owned(),
        node: node.to_owned(),
        language: 0,
        version: 479,
        groups: vec![JoinGroup {
            group: group.to_owned(),
            shape: GroupShape::default(),
            subscriptions: None,
        }],
        now_ms,
    })
}

fn members(bench: &Bench, group: &str) -> Vec<String> {
    let group = bench.state.coordinator.consumer_group(group);
    group.map_or_else(Vec::new, |group| group.members.keys().cloned().collect())
}

#[test]
fn consumer_offsets_are_stored_as_given() {
    let mut bench = Bench::default();
    assert_eq!(bench.assign(assignment("T", 3, [0, 1])), Reply::Done);
    assert_eq!(
        bench.apply(update("CG", "X", 0, 5)),
        Reply::Refused(Refusal::TopicNotExist)
    );
    for elsewhere in [2, 3] {
        assert_eq!(
            bench.apply(update("CG", "T", elsewhere, 5)),
            Reply::Refused(Refusal::QueueOutOfRange),
            "a queue of another group, and one that no group has"
        );
    }
    assert_eq!(bench.state.consumer_offsets, ConsumerOffsets::default());
    assert_eq!(bench.apply(update("CG", "T", 1, 5)), Reply::Done);
    assert_eq!(bench.state.consumer_offsets.get("CG", "T", 1), Some(5));
    assert_eq!(
        bench.apply(update("CG", "T", 1, 3)),
        Reply::Done,
        "an update may go back"
    );
    assert_eq!(bench.state.consumer_offsets.get("CG", "T", 1), Some(3));
    assert_eq!(bench.apply(update("CG", "T", 1, 3)), Reply::Done);
    assert!(bench.effects.records.is_empty(), "the same offset again writes nothing");
    assert_eq!(bench.state.consumer_offsets.get("CG", "T", 0), None);
    bench.check_records();
}

#[test]
fn batch_offset_update_skips_unknown_queues() {
    let mut bench = Bench::default();
    assert_eq!(bench.assign(assignment("T", 3, [0, 2])), Reply::Done);
    let of = |topic: &str, queue| OffsetUpdate {
        group: "CG".to_owned(),
        topic: topic.to_owned(),
        queue,
        offset: 9,
    };
    let updates = vec![of("T", 2), of("T", 1), of("T", 0), of("X", 0), of("T", 3)];
    assert_eq!(bench.apply(Command::UpdateConsumerOffsets(updates)), Reply::Done);
    assert_eq!(
        bench.state.consumer_offsets.of_group("CG").collect::<Vec<_>>(),
        [("T", 0, 9), ("T", 2, 9)]
    );
    bench.check_records();
}

#[test]
fn deleting_topic_removes_only_its_offsets_and_locks() {
    let mut bench = Bench::default();
    bench.assign_topic("T", 1);
    bench.assign_topic("TT", 1);
    bench.apply(update("CG", "T", 0, 5));
    bench.apply(update("CG", "TT", 0, 6));
    bench.apply(lock("c1", &[0], 0));
    assert_eq!(bench.apply(delete_topic("T", UID)), Reply::Done);
    assert_eq!(
        bench.state.consumer_offsets.of_group("CG").collect::<Vec<_>>(),
        [("TT", 0, 6)]
    );
    assert_eq!(bench.state.locks, Locks::default());
    assert_eq!(
        bench.apply(delete_topic("T", UID)),
        Reply::Refused(Refusal::TopicNotExist)
    );
    bench.check_records();
}

#[test]
fn stale_delete_keeps_recreated_topic_with_its_offsets_and_locks() {
    let mut bench = Bench::default();
    let mut again = assignment("T", 1, [0]);
    again.uid = UID + 1;
    assert_eq!(bench.assign(again), Reply::Done);
    bench.append(&[("T", 0, 10)]);
    bench.apply(update("CG", "T", 0, 1));
    bench.apply(lock("c1", &[0], 0));
    let before = bench.state.clone();
    for other in [UID, UID + 2, 0] {
        assert_eq!(
            bench.apply(delete_topic("T", other)),
            Reply::Refused(Refusal::TopicNotExist)
        );
        assert_eq!(bench.state, before);
        assert_eq!(bench.effects.records, []);
    }
    assert_eq!(bench.apply(delete_topic("T", UID + 1)), Reply::Done);
    assert!(bench.state.topics.get("T").is_none());
    assert_eq!(bench.state.consumer_offsets, ConsumerOffsets::default());
    assert_eq!(bench.state.locks, Locks::default());
    bench.check_records();
}

#[test]
fn lock_expires_one_lease_after_last_renewal() {
    let mut bench = Bench::default();
    bench.assign_topic("T", 4);
    assert_eq!(bench.apply(lock("c1", &[0, 1], 1_000)), locked(&[0, 1]));
    assert_eq!(
        bench.apply(lock("c2", &[1, 2], 2_000)),
        locked(&[2]),
        "only the free one"
    );
    assert_eq!(bench.apply(lock("c1", &[1], 30_000)), locked(&[1]), "renewed");
    assert_eq!(bench.apply(lock("c2", &[0, 1], 1_000 + LOCK_LEASE_MS - 1)), locked(&[]));
    assert_eq!(bench.apply(lock("c2", &[0, 1], 1_000 + LOCK_LEASE_MS)), locked(&[0]));
    assert_eq!(bench.apply(lock("c2", &[1], 30_000 + LOCK_LEASE_MS)), locked(&[1]));
    // After a leader whose clock was a day ahead the holder has another lease.
    let day = 86_400_000;
    assert_eq!(bench.apply(lock("c2", &[1], day)), locked(&[1]));
    assert_eq!(bench.apply(lock("c3", &[1], day - 2 * LOCK_LEASE_MS)), locked(&[]));
    assert_eq!(bench.apply(lock("c3", &[1], 200_000)), locked(&[]));
    assert_eq!(bench.apply(lock("c3", &[1], 199_999 + LOCK_LEASE_MS)), locked(&[]));
    assert_eq!(bench.apply(lock("c3", &[1], 200_000 + LOCK_LEASE_MS)), locked(&[1]));
    bench.check_records();
}

#[test]
fn lock_fence_increases_on_owner_change_but_not_on_renewal() {
    let mut bench = Bench::default();
    bench.assign_topic("T", 4);
    let fence = |bench: &Bench| bench.state.locks.get("CG", "T", 0).unwrap().fence;
    bench.apply(lock("c1", &[0], 0));
    let given = bench.log_index;
    assert_eq!(fence(&bench), given);
    bench.apply(lock("c1", &[0], 10));
    assert_eq!(fence(&bench), given);
    bench.apply(lock("c2", &[0], LOCK_LEASE_MS + 10));
    assert_eq!(fence(&bench), given + 2);
}

#[test]
fn renewal_with_earlier_timestamp_does_not_shorten_lock() {
    let mut bench = Bench::default();
    bench.assign_topic("T", 4);
    bench.apply(lock("c1", &[0], 100_000));
    bench.apply(lock("c1", &[0], 50_000));
    assert_eq!(bench.state.locks.get("CG", "T", 0).unwrap().renewed_ms, 100_000);
    // Until it is known to be right.
    assert!(bench.state.runs_ahead(50_000));
    bench.apply(Command::SetBack { now_ms: 50_000 });
    bench.check_records();
    assert_eq!(bench.apply(lock("c2", &[0], 110_000)), locked(&[0]));
}

#[test]
fn only_lock_holder_can_unlock() {
    let mut bench = Bench::default();
    bench.assign_topic("T", 4);
    bench.apply(lock("c1", &[0, 1], 0));
    let unlock = |client: &str| Command::UnlockQueues {
        group: "CG".to_owned(),
        client_id: client.to_owned(),
        queues: vec![("T".to_owned(), 0), ("T".to_owned(), 9)],
    };
    assert_eq!(bench.apply(unlock("c2")), Reply::Done);
    assert_eq!(bench.apply(lock("c2", &[0], 1)), locked(&[]));
    assert_eq!(bench.apply(unlock("c1")), Reply::Done);
    assert_eq!(bench.apply(lock("c2", &[0, 1], 1)), locked(&[0]));
    bench.check_records();
}

#[test]
fn expired_locks_are_swept_at_capacity() {
    let mut bench = Bench::default();
    let queues: Vec<u32> = (0..QUEUES_PER_TOPIC_MAX).collect();
    bench.assign_topic("T", QUEUES_PER_TOPIC_MAX);
    let mut now_ms = 0;
    let mut left = LOCKS_MAX;
    while left > 0 {
        let some = queues.len().min(left);
        bench.apply(lock_of(&format!("CG{now_ms}"), "c1", &queues[..some], now_ms));
        left -= some;
        now_ms += 1;
    }
    let last = format!("CG{}", now_ms - 1);
    let more = |now_ms| lock("c2", &[0], now_ms);
    let refused = Reply::Refused(Refusal::LimitReached("locks"));
    assert_eq!(bench.apply(more(LOCK_LEASE_MS - 1)), refused);
    assert_eq!(bench.apply(more(LOCK_LEASE_MS)), locked(&[0]));
    assert!(bench.state.locks.get("CG0", "T", 0).is_none(), "of the first command");
    assert!(bench.state.locks.get(&last, "T", 0).is_some());
    bench.check_records();
}

#[test]
fn deleting_group_removes_members_locks_and_optionally_offsets() {
    let mut bench = Bench::default();
    bench.assign_slots();
    bench.assign_topic("T", 1);
    for group in ["CG", "CGG"] {
        bench.apply(join("c1", "n1", group, 0));
        bench.apply(update(group, "T", 0, 7));
    }
    bench.apply(lock("c1", &[0], 0));
    bench.check_records();

    let forget = |clean_offsets| Command::ForgetSubscriptionGroup {
        group: "CG".to_owned(),
        clean_offsets,
    };
    assert_eq!(bench.apply(forget(false)), Reply::Done);
    assert_eq!(members(&bench, "CG"), [""; 0]);
    assert!(bench.effects.memberships.contains("CG"), "its clients are told");
    assert_eq!(bench.state.locks, Locks::default());
    assert_eq!(bench.state.consumer_offsets.get("CG", "T", 0), Some(7));
    bench.check_records();

    assert_eq!(bench.apply(forget(true)), Reply::Done);
    assert_eq!(
        bench.state.consumer_offsets.get("CG", "T", 0),
        None,
        "offsets go even if the group is gone already"
    );
    assert!(bench.effects.memberships.is_empty());
    bench.check_records();

    let before = bench.state.clone();
    assert_eq!(bench.apply(forget(true)), Reply::Done, "of a group nobody knows");
    assert_eq!(bench.effects.records, []);
    assert_eq!(bench.state, before);
    assert_eq!(members(&bench, "CGG"), ["c1"], "another group stays");
    assert_eq!(bench.state.consumer_offsets.get("CGG", "T", 0), Some(7));
}

#[test]
fn deleting_group_keeps_locks_of_other_groups() {
    let mut bench = Bench::default();
    bench.assign_topic("T", 4);
    bench.apply(lock("c1", &[0], 0));
    bench.apply(Command::ForgetSubscriptionGroup {
        group: "C".to_owned(),
        clean_offsets: true,
    });
    assert!(bench.state.locks.get("CG", "T", 0).is_some());
    bench.check_records();
}

#[test]
fn digest_point_emits_effect_without_changing_state() {
    let mut bench = Bench::default();
    let before = bench.state.clone();
    assert_eq!(bench.apply(Command::DigestPoint { nonce: 4 }), Reply::Done);
    assert_eq!(bench.effects.digest_points, [4]);
    assert_eq!(bench.state, before);
}
