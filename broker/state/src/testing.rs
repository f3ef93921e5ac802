//! The test bench of the state machine, and the builders of the commands that tests apply to it.

use std::collections::BTreeMap;
use std::convert::Infallible;

use bytes::BytesMut;
use flotilla_api::message::{MessageParts, encode};
use flotilla_api::properties;
use flotilla_controller::coordinator_slots;
use flotilla_controller::link::LinkPhase;
use flotilla_controller::topic::TopicConfig;
use flotilla_raft_store::invariant::CheckSchedule;

use crate::effects::RecordChange;
use crate::limits::STORED_MESSAGE_BYTES_MIN;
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

pub fn forget_group(group: &str, clean_offsets: bool) -> Command {
    let group = group.to_owned();
    Command::ForgetSubscriptionGroup { group, clean_offsets }
}

pub fn offset_update(group: &str, topic: &str, queue: u32, offset: i64) -> OffsetUpdate {
    OffsetUpdate {
        group: group.to_owned(),
        topic: topic.to_owned(),
        queue,
        offset,
    }
}

/// Stores one consumer offset.
pub fn commit(group: &str, topic: &str, queue: u32, offset: i64) -> Command {
    Command::UpdateConsumerOffsets(vec![offset_update(group, topic, queue, offset)])
}

pub fn subscription(topic: &str, expression: &str, version: i64) -> Subscription {
    Subscription {
        topic: topic.to_owned(),
        expression_type: "TAG".to_owned(),
        expression: expression.to_owned(),
        version,
    }
}

pub fn heartbeat(client: &str, node: &str, groups: Vec<JoinGroup>, now_ms: i64) -> Join {
    Join {
        client_id: client.to_owned(),
        node: node.to_owned(),
        language: 0,
        version: 479,
        groups,
        now_ms,
    }
}

pub fn leave(client: &str, node: &str, groups: &[&str]) -> Command {
    Command::Leave {
        client_id: client.to_owned(),
        node: node.to_owned(),
        groups: groups.iter().map(|group| (*group).to_owned()).collect(),
    }
}

/// The move that opens this generation of a queue.
pub fn move_step(topic: &str, queue: u32, generation: u32) -> MoveStep {
    MoveStep {
        topic: topic.to_owned(),
        uid: UID,
        queue,
        generation,
    }
}

/// Reserves the segment that `step` opens.
pub fn reserve(topic: Assignment, step: &MoveStep) -> Command {
    Command::Reserve {
        topic,
        queue: step.queue,
        generation: step.generation,
    }
}

pub fn appended(queue_offset: i64, store_time: i64) -> Reply {
    Reply::Appended {
        queue_offset,
        store_time,
    }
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
    /// A Raft group that has accepted this assignment.
    pub fn assigned(assignment: Assignment) -> Self {
        let mut bench = Self::default();
        assert_eq!(bench.assign(assignment), Reply::Done);
        bench
    }

    /// A Raft group with all queues of one topic.
    pub fn with_topic(name: &str, queues: u32) -> Self {
        Self::assigned(assignment(name, queues, 0..queues))
    }

    /// A Raft group with all coordinator slots.
    pub fn coordinating() -> Self {
        Self::with_topic(coordinator_slots::TOPIC, coordinator_slots::SLOTS)
    }

    /// A Raft group that mirrors the only queue of the topic T.
    pub fn mirroring() -> Self {
        let mut topic = assignment("T", 1, [0]);
        let phase = LinkPhase::Mirroring.name();
        topic.config.attributes.set_link_phase(Some(phase));
        Self::assigned(topic)
    }

    /// Applies a command as it is read from the log, and checks the records.
    pub fn apply_logged(&mut self, command: Command) -> Reply {
        assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(&command));
        let reply = self.apply(command);
        self.check_records();
        reply
    }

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
        self.append_with_property(sent, properties::UNIQUE_KEY, key)
    }

    /// Applies an entry with a message that has one property.
    pub fn append_with_property(&mut self, sent: Sent<'_>, name: &str, value: &str) -> Reply {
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
            properties: &properties::encode([(name, value)]),
            queue_offset: 0,
            position: 0,
        };
        encode(&parts, &mut message).expect("it is small");
        self.messages_of(&[(sent, None, None)], &message).remove(0)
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

    /// Returns a pop that delivers nothing, based on the present state of the consumer group. `after` is its cursor.
    pub fn empty_pop(&self, group: &str, topic: &str, queue: u32) -> Pop {
        let popped = self.state.pops.get(group, topic, queue);
        let stored = self.state.consumer_offsets.get(group, topic, queue);
        let (basis, cursor) = match (popped, stored) {
            (Some(popped), _) => (PopBasis::Cursor(popped.cursor()), popped.cursor()),
            (None, Some(stored)) => (PopBasis::Stored(stored), stored),
            (None, None) => (PopBasis::Nothing, 0),
        };
        Pop {
            group: group.to_owned(),
            topic: topic.to_owned(),
            queue,
            generation: self.state.topics.queue(topic, queue).expect("open").1.generation,
            basis,
            after: cursor,
            again: Vec::new(),
            fresh: Vec::new(),
            gone: Vec::new(),
            pop_time: 0,
            visible_at: 0,
            attempt: None,
            from_first: false,
        }
    }

    /// Returns the value of a record.
    pub fn record(&self, key: &[u8]) -> &[u8] {
        &self.records[key]
    }

    /// Records of this kind.
    pub fn count(&self, kind: u8) -> usize {
        self.records.keys().filter(|key| key[0] == kind).count()
    }

    /// Applies an assignment.
    pub fn assign(&mut self, assignment: Assignment) -> Reply {
        self.apply(Command::AssignTopic(assignment))
    }

    /// A topic all of whose queues are here.
    pub fn assign_topic(&mut self, name: &str, queues: u32) {
        assert_eq!(self.assign(assignment(name, queues, 0..queues)), Reply::Done);
    }
}
