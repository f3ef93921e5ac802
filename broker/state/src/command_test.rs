//! Tests that every command round-trips, that invalid bytes are rejected, and that the encoding is stable.

use std::collections::BTreeMap;

use flotilla_controller::topic::{TopicConfig, TopicKind};
use proptest::prelude::*;

use super::*;
use crate::coordinator::{ConsumerGroup, GroupShape, JoinGroup, Member};
use crate::effects::StoredAt;
use crate::limits::QUEUES_PER_TOPIC_MAX;
use crate::pop::{InFlight, PopBasis, PopPage};
use crate::records::QueueId;
use crate::resets::Reset;
use crate::testing::subscription;
use crate::topics::OpenQueue;
use crate::topics::moves::CopyProgress;
use crate::unique_keys::UniqueKeyEntry;
use crate::waiting::{WaitingChange, WaitingId};
use crate::{QueueState, QueueStateDelta};

fn every_command() -> Vec<Command> {
    let mut config = TopicConfig::new("T", 8);
    config.kind = TopicKind::Fifo;
    config.retention_ms = Some(3_600_000);
    config.attributes = BTreeMap::from([("message.type".to_owned(), "FIFO".to_owned())]).into();
    let queues = vec![("T".to_owned(), 0), ("T".to_owned(), 7)];
    vec![
        Command::AssignTopic(Assignment {
            config,
            uid: 15,
            version: 16,
            created_ms: 17,
            open: vec![open(2, 1, 0), open(5, 3, 1_000)],
        }),
        Command::DeleteTopic {
            topic: "T".to_owned(),
            uid: 15,
        },
        Command::ForgetSubscriptionGroup {
            group: "CG".to_owned(),
            clean_offsets: true,
        },
        Command::UpdateConsumerOffsets(vec![OffsetUpdate {
            group: "CG".to_owned(),
            topic: "T".to_owned(),
            queue: 3,
            offset: 1 << 40,
        }]),
        Command::AdvanceOffset {
            update: crate::testing::offset_update("CG", "T", 3, 9),
            from: 7,
        },
        Command::LockQueues {
            group: "CG".to_owned(),
            client_id: "c1".to_owned(),
            queues: queues.clone(),
            now_ms: 18,
        },
        Command::UnlockQueues {
            group: "CG".to_owned(),
            client_id: "c1".to_owned(),
            queues,
        },
        Command::Join(join()),
        Command::Leave {
            client_id: "c1".to_owned(),
            node: "n1".to_owned(),
            groups: vec!["CG".to_owned()],
        },
        Command::Trim { log_index: 20 },
        Command::FreeLog { log_index: 35 },
        Command::Offload(Offload {
            topic: "T".to_owned(),
            uid: 15,
            object: crate::topics::tiers::TieredObject {
                name: "O".to_owned(),
                ..Default::default()
            },
            blocks: vec![Default::default()],
        }),
        Command::Compact(Compact {
            segment: step(),
            basis: 36,
            action: crate::topics::compaction::CompactAction::Copy { to: 37, now_ms: 38 },
            removed: vec![Default::default()],
        }),
        Command::DigestPoint { nonce: 21 },
        Command::Reserve {
            topic: Assignment {
                config: TopicConfig::new("T", 8),
                uid: 15,
                version: 16,
                created_ms: 17,
                open: Vec::new(),
            },
            queue: 3,
            generation: 22,
        },
        Command::Bar(step()),
        Command::Seal {
            step: step(),
            to: 23,
            now_ms: 28,
        },
        Command::Open(SegmentOpening {
            step: step(),
            start: 1 << 41,
            state: QueueState {
                last_store_time: 24,
                offsets: vec![("CG".to_owned(), 25)],
                locks: vec![("CG".to_owned(), "c1".to_owned(), 26)],
                ..QueueState::default()
            },
            copied: None,
        }),
        Command::Open(SegmentOpening {
            step: step(),
            start: 5,
            state: QueueState {
                last_store_time: 24,
                resets: vec![("CG".to_owned(), Reset { offset: 29, at_ms: 30 })],
                ..QueueState::default()
            },
            copied: None,
        }),
        Command::ResetConsumerOffsets {
            resets: vec![OffsetUpdate {
                group: "CG".to_owned(),
                topic: "T".to_owned(),
                queue: 31,
                offset: 32,
            }],
            now_ms: 33,
        },
        Command::EndReset {
            group: "CG".to_owned(),
            topic: "T".to_owned(),
            queue: 34,
        },
        Command::Open(SegmentOpening {
            step: step(),
            start: 0,
            state: QueueState {
                last_store_time: 30,
                relayed: vec![(31, 32), (33, 34)],
                ..QueueState::default()
            },
            copied: None,
        }),
        Command::Open(SegmentOpening {
            step: step(),
            start: 0,
            state: QueueState {
                last_store_time: 30,
                unique_keys: vec![UniqueKeyEntry {
                    hash: 31,
                    group: 32,
                    stored: StoredAt {
                        log_index: 33,
                        slot: 34,
                        queue_offset: 35,
                        store_time: 36,
                    },
                }],
                ..QueueState::default()
            },
            copied: None,
        }),
        Command::Waiting(WaitingChange::Commit {
            id: WaitingId(35),
            due_ms: 36,
        }),
        Command::Waiting(WaitingChange::RollBack { id: WaitingId(37) }),
        Command::Waiting(WaitingChange::Recall { id: WaitingId(38) }),
        Command::Waiting(WaitingChange::Checked {
            ids: vec![WaitingId(39), WaitingId(40)],
            next_ms: 41,
            counted: true,
        }),
        Command::Waiting(WaitingChange::Dispatch {
            queue: QueueId(44),
            ids: vec![WaitingId(45)],
        }),
        Command::Waiting(WaitingChange::Settle {
            queue: QueueId(46),
            first: 47,
        }),
        Command::Open(SegmentOpening {
            step: step(),
            start: 0,
            state: QueueState {
                last_store_time: -1,
                consumers: vec![
                    ("CG".to_owned(), consumer_group()),
                    ("G".to_owned(), ConsumerGroup::default()),
                ],
                ..QueueState::default()
            },
            copied: None,
        }),
        Command::Open(SegmentOpening {
            step: step(),
            start: 3,
            state: QueueState {
                last_store_time: 48,
                ..QueueState::default()
            },
            copied: Some(CopyProgress { copy: 49, parts: 50 }),
        }),
        Command::Copy(QueueStatePart {
            step: step(),
            after: CopyProgress { copy: 51, parts: 52 },
            changes: QueueStateDelta {
                gone: vec!["G".to_owned()],
                keys_from: 56,
                state: QueueState {
                    last_store_time: -1,
                    offsets: vec![("CG".to_owned(), 53)],
                    resets: vec![("CG".to_owned(), Reset { offset: 54, at_ms: 55 })],
                    ..QueueState::default()
                },
            },
        }),
        Command::SetBack { now_ms: 60 },
        Command::DispatchPaged(PagedDispatch {
            queue: QueueId(72),
            keys: vec![crate::waiting::paged::PagedKey::first(QueueId(72), -73)],
            log_index: 74,
        }),
        Command::PopPaging(pop_scope(), PopPaging::Out(vec![75, 76])),
        Command::PopPaging(pop_scope(), PopPaging::In(pop_page())),
        Command::CopyPopPages(CopiedPopPages {
            step: step(),
            after: CopyProgress { copy: 77, parts: 78 },
            group: "CG".to_owned(),
            pages: vec![pop_page()],
        }),
        Command::PopDiscount {
            scope: pop_scope(),
            pop_time: 79,
        },
        Command::ForgetOffsets {
            group: "CG".to_owned(),
            topic: "T".to_owned(),
        },
        Command::SetChecks(vec![CheckCount {
            id: WaitingId(80),
            checks: 81,
            next_ms: 82,
            is_parked: true,
        }]),
        Command::SkipAndRenumber(crate::OffsetSkip {
            ends: Vec::new(),
            recovery: 70,
            gap: 71,
        }),
        Command::SkipOffsets(crate::OffsetSkip {
            ends: vec![crate::KnownEnd {
                topic: "T".to_owned(),
                uid: 66,
                queue: 3,
                offset: 67,
            }],
            recovery: 68,
            gap: 69,
        }),
        Command::Expire {
            topic: "T".to_owned(),
            uid: 64,
            log_index: 65,
        },
        Command::SetDue(DueCorrection {
            id: WaitingId(61),
            due_ms: 62,
            since_ms: 63,
        }),
        Command::Delivered(step()),
        Command::ForgetSegments(step()),
        Command::Pop(Pop {
            group: "CG".to_owned(),
            topic: "T".to_owned(),
            queue: 3,
            generation: 30,
            basis: PopBasis::Cursor(31),
            after: 39,
            again: vec![7, 9],
            fresh: vec![32, 38],
            gone: vec![8, 30],
            pop_time: 33,
            visible_at: 34,
            attempt: None,
            from_first: false,
        }),
        Command::Pop(ordered_pop()),
        Command::PopAck(PopAck {
            group: "CG".to_owned(),
            topic: "T".to_owned(),
            queue: 3,
            pop_time: 35,
            offsets: vec![7, 32],
        }),
        Command::PopChange(PopChange {
            group: "CG".to_owned(),
            topic: "T".to_owned(),
            queue: 3,
            offset: 7,
            pop_time: 36,
            new_pop_time: 37,
            visible_at: 38,
        }),
    ]
}

fn pop_scope() -> PopScope {
    PopScope {
        group: "G".to_owned(),
        topic: "T".to_owned(),
        queue: 2,
    }
}

fn pop_page() -> PopPage {
    let message = |pop_time, visible_at, attempts| InFlight {
        visible_at,
        pop_time,
        attempts,
    };
    PopPage::new(vec![(5, message(10, 20, 2)), (6, message(9, 90, 2))]).unwrap()
}

fn ordered_pop() -> Pop {
    Pop {
        group: "G".to_owned(),
        topic: "T".to_owned(),
        queue: 3,
        generation: 1,
        basis: PopBasis::Stored(2),
        after: 5,
        again: Vec::new(),
        fresh: vec![4],
        gone: Vec::new(),
        pop_time: 6,
        visible_at: 7,
        attempt: Some("a".to_owned()),
        from_first: false,
    }
}

fn step() -> MoveStep {
    MoveStep {
        topic: "T".to_owned(),
        uid: 15,
        queue: 3,
        generation: 27,
    }
}

fn consumer_group() -> ConsumerGroup {
    let member = |client: &str| Member {
        client_id: client.to_owned(),
        node: "n1".to_owned(),
        language: 1,
        version: 479,
        since_ms: 29,
    };
    ConsumerGroup {
        shape: GroupShape {
            consume_type: 1,
            message_model: 1,
            consume_from_where: 4,
        },
        members: ["c1", "c2"].map(|client| (client.to_owned(), member(client))).into(),
        subscriptions: ["T", "U"]
            .map(|topic| (topic.to_owned(), subscription(topic, "*", 5)))
            .into(),
    }
}

fn open(queue: u32, generation: u32, start: i64) -> OpenQueue {
    OpenQueue {
        queue,
        generation,
        start,
    }
}

fn join() -> Join {
    let shape = GroupShape {
        consume_type: 1,
        message_model: 1,
        consume_from_where: 0,
    };
    Join {
        client_id: "c1".to_owned(),
        node: "n1".to_owned(),
        language: 0,
        version: 479,
        groups: vec![
            JoinGroup {
                group: "CG".to_owned(),
                shape,
                subscriptions: Some(vec![subscription("T", "A || B", 5)]),
            },
            JoinGroup {
                group: "CG2".to_owned(),
                shape,
                subscriptions: None,
            },
        ],
        now_ms: 22,
    }
}

#[test]
fn every_command_round_trips() {
    for command in every_command() {
        assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(&command));
    }
}

#[test]
fn truncated_or_extended_commands_are_rejected() {
    for command in every_command() {
        let mut bytes = command.encode().to_vec();
        for end in 0..bytes.len() {
            assert_eq!(
                Command::decode(&bytes[..end]),
                Err(Malformed),
                "{command:?} cut at {end}"
            );
        }
        bytes.push(0);
        assert_eq!(
            Command::decode(&bytes),
            Err(Malformed),
            "{command:?} with one byte more"
        );
    }
}

#[test]
fn commands_match_golden_bytes() {
    let bytes = |command: Command| command.encode().to_vec();
    assert_eq!(bytes(Command::Trim { log_index: 20 }), [13, 1, 0, 0, 0, 0, 0, 0, 0, 20]);
    assert_eq!(
        bytes(Command::DeleteTopic {
            topic: "T".to_owned(),
            uid: 258
        }),
        [3, 1, 0, 1, b'T', 0, 0, 0, 0, 0, 0, 1, 2]
    );
    assert_eq!(
        bytes(Command::ForgetSubscriptionGroup {
            group: "G".to_owned(),
            clean_offsets: true
        }),
        [5, 1, 0, 1, b'G', 1]
    );
    let offsets = vec![OffsetUpdate {
        group: "G".to_owned(),
        topic: "T".to_owned(),
        queue: 2,
        offset: 258,
    }];
    assert_eq!(
        bytes(Command::UpdateConsumerOffsets(offsets)),
        [
            6, 1, 0, 0, 0, 1, 0, 1, b'G', 0, 1, b'T', 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 1, 2
        ]
    );
}

#[test]
fn pop_page_matches_golden_bytes() {
    let frame = Command::PopPaging(pop_scope(), PopPaging::In(pop_page())).encode();
    assert_eq!(frame[..12], [74, 1, 0, 1, b'G', 0, 1, b'T', 0, 0, 0, 2]);
    assert_eq!(frame[12..], [1, 0, 0, 0, 2, 10, 20, 40, 4, 2, 1, 140, 1, 0]);
}

#[test]
fn pop_command_matches_golden_bytes() {
    let mut golden = vec![30, 1, 0, 1, b'G', 0, 1, b'T', 0, 0, 0, 3, 0, 0, 0, 1];
    golden.extend([2, 0, 0, 0, 0, 0, 0, 0, 2]); // basis
    golden.extend([0, 0, 0, 0, 0, 0, 0, 5]); // after
    golden.extend([0, 0, 0, 0]); // again
    golden.extend([0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 4]); // fresh
    golden.extend([0, 0, 0, 0, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 0, 7]); // times
    golden.extend([1, 0, 1, b'a']); // attempt
    assert_eq!(Command::Pop(ordered_pop()).encode().to_vec(), golden);
    let from_first = Pop {
        from_first: true,
        ..ordered_pop()
    };
    let frame = Command::Pop(from_first.clone()).encode();
    assert_eq!((frame[1], Command::decode(&frame)), (3, Ok(Command::Pop(from_first))));
    let gone = Pop {
        gone: vec![1],
        ..ordered_pop()
    };
    golden[1] = 2;
    let without = [golden.clone(), vec![0, 0, 0, 0]].concat();
    assert_eq!(
        Command::decode(&without),
        Err(Malformed),
        "without what its version is for"
    );
    golden.extend([0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1]); // gone
    assert_eq!(Command::Pop(gone).encode().to_vec(), golden);
}

#[test]
fn join_command_matches_golden_bytes() {
    let mut heartbeat = join();
    heartbeat.groups.truncate(1);
    let mut golden = vec![9, 1];
    golden.extend([0, 2, b'c', b'1', 0, 2, b'n', b'1', 0, 0, 0, 1, 0xdf]); // client, node, language, version
    golden.extend([0, 0, 0, 1, 0, 2, b'C', b'G', 1, 1, 0]); // groups: name, shape
    golden.extend([1, 0, 0, 0, 1, 0, 1, b'T', 0, 3, b'T', b'A', b'G', 0, 6]); // subscriptions
    golden.extend(b"A || B");
    golden.extend([0, 0, 0, 0, 0, 0, 0, 5]); // the subscription's version
    golden.extend([0, 0, 0, 0]); // producer groups
    golden.extend([0, 0, 0, 0, 0, 0, 0, 22]); // time
    assert_eq!(Command::Join(heartbeat).encode().to_vec(), golden);
    let place = golden.len() - 9;
    golden[place] = 1;
    golden.splice(place + 1..place + 1, [0, 2, b'P', b'G']);
    assert_eq!(Command::decode(&golden), Err(Malformed), "producers are not logged");
}

#[test]
fn open_command_matches_golden_bytes() {
    let opening = |consumers| {
        let state = QueueState {
            last_store_time: 3,
            consumers,
            ..QueueState::default()
        };
        let opening = SegmentOpening {
            step: step(),
            start: 2,
            state,
            copied: None,
        };
        Command::Open(opening)
    };
    let mut golden = vec![18, 1];
    golden.extend([0, 1, b'T', 0, 0, 0, 0, 0, 0, 0, 15, 0, 0, 0, 3, 0, 0, 0, 27]); // the step
    golden.extend([0, 0, 0, 0, 0, 0, 0, 2]); // start
    golden.extend([0, 0, 0, 0, 0, 0, 0, 3]); // store time
    golden.extend([0; 8]); // offsets, locks
    assert_eq!(opening(Vec::new()).encode().to_vec(), golden);
    golden[1] = 2;
    assert_eq!(
        Command::decode(&golden),
        Err(Malformed),
        "without what its version is for"
    );
    golden.extend([0, 0, 0, 0]);
    assert_eq!(Command::decode(&golden), Err(Malformed), "with none of it");
    golden.truncate(golden.len() - 4);
    golden.extend([0, 0, 0, 1, 0, 2, b'C', b'G', 1, 1, 4]); // groups: name, shape
    golden.extend([0, 0, 0, 1, 0, 2, b'c', b'1', 0, 2, b'n', b'1', 1, 0, 0, 1, 0xdf]); // members
    golden.extend([0, 0, 0, 0, 0, 0, 0, 29]); // since
    golden.extend([0, 0, 0, 1, 0, 1, b'T', 0, 3, b'T', b'A', b'G', 0, 1, b'*']); // subscriptions
    golden.extend([0, 0, 0, 0, 0, 0, 0, 5]); // version
    let mut group = consumer_group();
    group.members.remove("c2");
    group.subscriptions.remove("U");
    assert_eq!(opening(vec![("CG".to_owned(), group)]).encode().to_vec(), golden);
    golden[0] = 17;
    assert_eq!(
        Command::decode(&golden),
        Err(Malformed),
        "no other kind has the version"
    );
}

#[test]
fn unassigned_command_kinds_are_rejected() {
    for kind in [0, 1, 4, 11, 12, 15] {
        let frame = [kind, 1, 0, 1, b'n', 0, 0, 0, 0];
        assert_eq!(Command::decode(&frame), Err(Malformed), "{kind}");
    }
}

#[test]
fn assign_topic_command_matches_golden_bytes() {
    let mut config = TopicConfig::new("T", 8);
    config.kind = TopicKind::Fifo;
    config.retention_ms = Some(259);
    config.attributes = BTreeMap::from([("a".to_owned(), "b".to_owned())]).into();
    let assignment = Assignment {
        config,
        uid: 258,
        version: 3,
        created_ms: 4,
        open: vec![open(2, 1, 0), open(7, 5, 1_000)],
    };
    let mut golden = vec![2, 1];
    golden.extend([0, 0, 0, 0, 0, 0, 1, 2]); // uid
    golden.extend([0, 0, 0, 0, 0, 0, 0, 3]); // version
    golden.extend([0, 0, 0, 0, 0, 0, 0, 4]); // created
    golden.extend([0, 1, b'T', 0, 0, 0, 8, 6, 2]); // name, queues, perm, kind
    golden.extend([1, 0, 0, 0, 0, 0, 0, 1, 3, 0, 0]); // retention: time, bytes; order
    golden.extend([0, 0, 0, 1, 0, 1, b'a', 0, 1, b'b']); // attributes
    golden.extend([0, 0, 0, 2]); // open queues: number, generation, start
    golden.extend([0, 0, 0, 2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0]);
    golden.extend([0, 0, 0, 7, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 3, 0xe8]);
    assert_eq!(Command::AssignTopic(assignment).encode().to_vec(), golden);
}

#[test]
fn topic_kinds_have_stable_encodings() {
    for (kind, byte) in TopicKind::ALL.into_iter().zip(0..) {
        let mut config = TopicConfig::new("T", 1);
        config.kind = kind;
        let command = assign(config, Vec::new());
        let mut frame = command.encode().to_vec();
        let place = 2 + 3 * 8 + 3 + 4 + 1;
        assert_eq!(frame[place], byte, "{kind:?}");
        assert_eq!(Command::decode(&frame), Ok(command));
        frame[place] = 5;
        assert_eq!(Command::decode(&frame), Err(Malformed), "no kind has this byte");
    }
}

#[test]
fn assignment_over_queue_limit_is_rejected() {
    let queues = |count| (0..count).map(|queue| open(queue, 1, 0)).collect::<Vec<_>>();
    let most = assign(
        TopicConfig::new("T", QUEUES_PER_TOPIC_MAX),
        queues(QUEUES_PER_TOPIC_MAX),
    );
    assert_eq!(Command::decode(&most.encode()), Ok(most));
    let too_many = assign(TopicConfig::new("T", QUEUES_PER_TOPIC_MAX + 1), Vec::new());
    assert_eq!(Command::decode(&too_many.encode()), Err(Malformed));
    let too_many = assign(TopicConfig::new("T", 1), queues(QUEUES_PER_TOPIC_MAX + 1));
    assert_eq!(Command::decode(&too_many.encode()), Err(Malformed));
}

fn assign(config: TopicConfig, open: Vec<OpenQueue>) -> Command {
    Command::AssignTopic(Assignment {
        config,
        uid: 1,
        version: 2,
        created_ms: 3,
        open,
    })
}

#[test]
fn unknown_command_version_is_rejected() {
    let mut bytes = Command::Trim { log_index: 1 }.encode().to_vec();
    bytes[1] = 2;
    assert_eq!(Command::decode(&bytes), Err(Malformed));
}

proptest! {
    #[test]
    fn arbitrary_bytes_round_trip_or_are_rejected(kind in 0_u8..20, bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let mut frame = vec![kind, 1];
        frame.extend(bytes);
        if let Ok(command) = Command::decode(&frame) {
            prop_assert_eq!(command.encode().to_vec(), frame);
        }
    }

    #[test]
    fn a_damaged_command_never_panics(number in 0..every_command().len(), place in any::<prop::sample::Index>(), byte in any::<u8>()) {
        let mut frame = every_command()[number].encode().to_vec();
        let place = place.index(frame.len());
        frame[place] = byte;
        if let Ok(command) = Command::decode(&frame) {
            prop_assert_eq!(command.encode().to_vec(), frame);
        }
    }
}
