//! Every lookup in a queue with offset gaps against a plain model, over appends, trims, moves and restarts.

use flotilla_config::Flush;
use flotilla_state::OffsetSkip;
use proptest::prelude::*;

use super::*;

const GAP: i64 = 1_000_000_000;

#[derive(Clone, Debug)]
enum Step {
    Append(usize),
    Skip(i64),
    /// Trims all but this many entries.
    Trim(u64),
    /// The queue leaves and returns, so that it has several segments here.
    Return,
    Reopen,
    /// Replaces the store with a repaired copy.
    Repair,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        10 => (1_usize..4).prop_map(Step::Append),
        6 => prop_oneof![Just(1), Just(3), Just(GAP)].prop_map(Step::Skip),
        2 => (0_u64..12).prop_map(Step::Trim),
        2 => Just(Step::Return),
        1 => Just(Step::Reopen),
        1 => Just(Step::Repair),
    ]
}

/// One segment: its generation, its offsets, and each retained message's offset, log index, slot and store time.
struct ModelSegment {
    generation: u32,
    offsets: Range<i64>,
    messages: Vec<(i64, u64, u16, i64)>,
}

fn append(generation: u32, store_time: i64) -> Bytes {
    let header = AppendHeader {
        generation,
        ..append_header("A", 0, store_time)
    };
    header.frame(&[7; STORED_MESSAGE_BYTES_MIN])
}

/// Seals the open segment, and opens generation `next + 1` as if the queue had been elsewhere without a message.
fn leave_and_return(node: &mut Node, next: u32) {
    let step = |generation| move_step("A", generation);
    node.apply(&[seal(step(next))]);
    let mut opening = node.reader.with(|state| state.opening(&step(next))).unwrap();
    opening.step = step(next + 1);
    let reserve = Command::Reserve {
        topic: assignment("A", 1, &[]),
        queue: 0,
        generation: next + 1,
    };
    let replies = node.apply(&[reserve.encode(), Command::Open(opening).encode()]);
    assert_eq!(replies, [Reply::Done, Reply::Done]);
}

fn check_segment(reader: &StateReader, segment: &ModelSegment) {
    let ModelSegment {
        generation,
        offsets,
        messages,
    } = segment;
    let around = messages
        .iter()
        .flat_map(|message| [message.0 - 1, message.0, message.0 + 1]);
    let middle = offsets.start + (offsets.end - offsets.start) / 2;
    for from in around
        .chain([offsets.start, middle, offsets.end - 1])
        .filter(|from| offsets.contains(from))
    {
        let rest = || messages.iter().copied().filter(move |message| message.0 >= from);
        for max in [1, 2, 1_000] {
            let expected: Vec<_> = rest().take(max).collect();
            assert_eq!(located(reader, "A", 0, from, max), expected, "{max} from {from}");
        }
        let next = rest().next().map_or(offsets.end, |message| message.0);
        assert_eq!(reader.next_readable("A", 0, from), next, "from {from}");
    }
    for time in messages
        .iter()
        .flat_map(|message| [message.3 - 1, message.3, message.3 + 1])
    {
        let search = |upper| reader.offset_by_time("A", 0, *generation, time, upper).unwrap();
        let first = messages.iter().find(|message| message.3 >= time);
        assert_eq!(
            search(false),
            first.map_or(offsets.end, |message| message.0),
            "since {time}"
        );
        let last = messages.iter().rfind(|message| message.3 <= time);
        assert_eq!(search(true), last.map_or(0, |message| message.0), "until {time}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn lookups_skip_gaps(steps in prop::collection::vec(step(), 1..30)) {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("n");
        let mut node = Node::open(directory.clone());
        node.apply(&[assign_topic("A", 1)]);
        let mut model = vec![ModelSegment { generation: 1, offsets: 0..0, messages: Vec::new() }];
        for step in steps {
            let log_index = node.machine.applied().unwrap().index + 1;
            let open = model.last_mut().unwrap();
            match step {
                Step::Append(count) => {
                    let time = 10 * log_index as i64;
                    node.apply(&vec![append(open.generation, time); count]);
                    for slot in 0..count as u16 {
                        open.messages.push((open.offsets.end, log_index, slot, time));
                        open.offsets.end += 1;
                    }
                }
                Step::Skip(gap) => {
                    let skip = OffsetSkip { ends: Vec::new(), recovery: log_index, gap };
                    prop_assert_eq!(node.apply(&[Command::SkipOffsets(skip).encode()]), [Reply::Done]);
                    open.offsets.end += gap;
                }
                Step::Trim(back) => {
                    let upto = log_index.saturating_sub(1 + back);
                    node.apply(&[trim(upto)]);
                    for segment in &mut model {
                        segment.messages.retain(|message| message.1 > upto);
                    }
                }
                Step::Return => {
                    leave_and_return(&mut node, open.generation + 1);
                    let (generation, end) = (open.generation + 2, open.offsets.end);
                    model.push(ModelSegment { generation, offsets: end..end, messages: Vec::new() });
                }
                Step::Reopen => {
                    node = node.reopen();
                }
                Step::Repair => {
                    let repaired = node.reader.repair(&[], Flush::Sync, |_| true, || false).unwrap();
                    drop(node);
                    repaired.install().unwrap();
                    node = Node::open(directory.clone());
                }
            }
            for segment in &model {
                check_segment(&node.reader, segment);
            }
            let unarchived = node.reader.unarchived(log_index + 1).unwrap().into_iter();
            let unarchived: Vec<i64> = unarchived.flat_map(|left| left.offsets).take(999).collect();
            let retained = model.iter().flat_map(|segment| &segment.messages);
            prop_assert_eq!(unarchived, retained.map(|message| message.0).collect::<Vec<_>>());
        }
    }
}
