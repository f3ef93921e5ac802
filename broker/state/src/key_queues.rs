//! Maps ordering keys to queues, including in topics whose queue count has grown.
//!
//! When queues are added, a key either stays or moves to one of the new queues, never to another existing queue. The
//! consumers of a queue therefore only wait for lower-numbered queues (`leader/pop/queue_growth.rs`).
//!
//! Apply uses this mapping, so it is part of the log format and must never change.

use flotilla_controller::topic::TopicConfig;
use flotilla_controller::topic::attributes::EARLIER_COUNTS;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The topic attribute that selects the mapping of Apache RocketMQ's proxy for the first queue count.
const KEY_MAPPING: &str = "flotilla.key.mapping";

/// One increase of a topic's queue count. It added the queues `from..to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Growth {
    pub from: u32,
    pub to: u32,
}

/// Makes a topic map keys as Apache RocketMQ's proxy maps message groups.
pub fn use_proxy_mapping(config: &mut TopicConfig) {
    config.attributes.insert(KEY_MAPPING, "jump");
}

fn has_proxy_mapping(config: &TopicConfig) -> bool {
    config.attributes.contains_key(KEY_MAPPING)
}

/// Lamping and Veach's jump consistent hash, with the 32-bit overflow that it has in the proxy.
fn jump_hash(hash: i32, count: u32) -> u32 {
    let (mut state, mut queue) = (i64::from(hash).cast_unsigned(), 0_u32);
    loop {
        state = state.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
        let fraction = f64::from(((state >> 33) as i32).wrapping_add(1)) / 2_147_483_648.0;
        match u32::try_from((f64::from(queue + 1) / fraction) as i64) {
            Ok(next) if next < count => queue = next,
            _ => return queue,
        }
    }
}

/// Carries the mapping and the earlier queue counts over to `changed`, and adds a count if the topic grows. Discards any
/// value that a user set, for example by importing the settings of another cluster.
pub fn record_growth(present: Option<&TopicConfig>, changed: &mut TopicConfig) {
    changed.attributes.remove(EARLIER_COUNTS);
    changed.attributes.remove(KEY_MAPPING);
    let Some(present) = present else { return };
    if has_proxy_mapping(present) {
        use_proxy_mapping(changed);
    }
    let added = (present.queues < changed.queues).then_some(present.queues);
    let counts = growths(present).map(|growth| growth.from).chain(added);
    let counts: Vec<String> = counts.map(|count| count.to_string()).collect();
    if !counts.is_empty() {
        changed.attributes.insert(EARLIER_COUNTS, counts.join("/"));
    }
}

/// Returns the recorded increases of the queue count, oldest first.
pub fn growths(config: &TopicConfig) -> impl Iterator<Item = Growth> {
    let earlier = config.attributes.get(EARLIER_COUNTS).into_iter();
    let earlier = earlier.flat_map(|counts| counts.split('/').filter_map(|count| count.parse().ok()));
    let earlier = earlier.filter(|count| (1..config.queues).contains(count));
    let later = earlier.clone().skip(1).chain([config.queues]);
    earlier.zip(later).map(|(from, to)| Growth { from, to })
}

/// Returns the queue for the key with this hash.
pub fn queue_of(config: &TopicConfig, hash: i32) -> u32 {
    trace(config, hash, |_, _| ())
}

/// Like [`queue_of`], and calls `left` with each queue that the key has left and the growth that moved it.
pub fn trace(config: &TopicConfig, hash: i32, mut left: impl FnMut(u32, Growth)) -> u32 {
    let remainder = |count: u32| hash.rem_euclid(count as i32) as u32;
    let mut growths = growths(config).peekable();
    let first = growths.peek().map_or(config.queues, |first| first.from);
    // While each count is a multiple of the one before, the queue is the plain remainder. Afterwards remainders would
    // correlate with the present queue and spread keys unevenly.
    let mut is_remainder = !has_proxy_mapping(config);
    let mut queue = match is_remainder {
        true => remainder(first),
        false => jump_hash(hash, first),
    };
    for growth in growths {
        let count = u64::from(growth.to);
        let candidate = match is_remainder {
            true => remainder(growth.to),
            false => (xxh3_64_with_seed(&hash.to_be_bytes(), count) % count) as u32,
        };
        if candidate >= growth.from {
            left(queue, growth);
            queue = candidate;
        }
        is_remainder &= growth.to.is_multiple_of(growth.from);
    }
    queue
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message_frame::FrameHead;
    use crate::testing::{Bench, assignment};
    use crate::{Refusal, Reply};

    fn grown(counts: &[u32]) -> TopicConfig {
        let configs = counts.iter().map(|count| TopicConfig::new("T", *count));
        let last = configs.reduce(|present, mut changed| {
            record_growth(Some(&present), &mut changed);
            changed
        });
        last.unwrap()
    }

    #[test]
    fn growth_by_multiples_maps_keys_by_plain_modulo() {
        for config in [grown(&[16]), grown(&[2, 8, 16])] {
            for hash in (-50..50).chain([i32::MIN, i32::MAX]) {
                assert_eq!(queue_of(&config, hash), hash.rem_euclid(16) as u32);
            }
        }
    }

    #[test]
    fn keys_move_only_to_added_queues_and_spread_evenly() {
        for counts in [&[1, 2, 3, 4, 5, 6, 7, 8][..], &[4, 6, 12, 13]] {
            for step in 1..counts.len() {
                let (before, after) = (grown(&counts[..step]), grown(&counts[..=step]));
                let mut keys = vec![0; after.queues as usize];
                for hash in 0..1_000 * after.queues as i32 {
                    let queue = queue_of(&after, hash);
                    assert!(queue == queue_of(&before, hash) || queue >= before.queues);
                    keys[queue as usize] += 1;
                }
                assert!(keys.iter().all(|keys| (880..1_120).contains(keys)), "{keys:?}");
            }
        }
    }

    #[test]
    fn the_mapping_is_stable() {
        let config = grown(&[2, 3, 7]);
        assert_eq!(
            [-3, -2, -1, 0, 1, 2, 3, 4].map(|hash| queue_of(&config, hash)),
            [1, 3, 2, 6, 6, 5, 1, 3]
        );
    }

    #[test]
    fn proxy_mapping_survives_topic_config_change() {
        let (mut present, mut changed) = (grown(&[100]), grown(&[100]));
        use_proxy_mapping(&mut present);
        record_growth(Some(&present), &mut changed);
        assert_eq!(
            [-2, -1, 0, 1, 2, 3, 4, 5].map(|hash| queue_of(&changed, hash)),
            [35, 92, 0, 55, 62, 8, 45, 59]
        );
    }

    #[test]
    fn users_cannot_change_earlier_queue_counts() {
        let present = grown(&[2, 2, 3, 8]);
        let mut changed = grown(&[5, 8]);
        record_growth(Some(&present), &mut changed);
        assert_eq!(changed.attributes[EARLIER_COUNTS], "2/3");
        record_growth(None, &mut changed);
        assert!(changed.attributes.is_empty());
    }

    #[test]
    fn queue_rejects_only_keys_remapped_to_another_queue() {
        let mut bench = Bench::default();
        let mut topic = assignment("T", 1, Some(0));
        assert_eq!(bench.assign(topic.clone()), Reply::Done);
        let send = |bench: &mut Bench, hash| bench.message(("T", 0, 10), FrameHead::Keyed { hash });
        assert!(matches!(send(&mut bench, 1), Reply::Appended { queue_offset: 0, .. }));
        topic.config = grown(&[1, 2]);
        topic.version += 1;
        assert_eq!(bench.assign(topic), Reply::Done);
        assert_eq!(send(&mut bench, 1), Reply::Refused(Refusal::KeyMoved));
        assert!(matches!(send(&mut bench, 2), Reply::Appended { queue_offset: 1, .. }));
    }
}
