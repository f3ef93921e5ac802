//! Resets the consumer offsets of a consumer group in the light queues of one queue.
//!
//! The names come from the index, because a consumer group starts at the first message of a name in which it has no offset:
//! skipping must give it one. The leader hands out the messages of light queues, so no reset stays pending.

use flotilla_errors::Failure;
use flotilla_replica::offset_commits::OffsetCommits;
use flotilla_replica::propose;
use flotilla_state::limits::CONSUMER_OFFSETS_MAX;
use flotilla_state::{Command, OffsetUpdate, State};
use flotilla_store::machine::{LightExtent, LightQuery};

use super::{LedTopic, index};
use crate::requests::light::ResetPage;
use crate::requests::scoped_group;

/// Names per page, whose commands form one log entry.
const NAMES_MAX: usize = 512;
/// A reset adds no offsets beyond this many, because those of all other topics share their limit.
const LIGHT_OFFSETS_MAX: usize = CONSUMER_OFFSETS_MAX / 2;

/// Resets one page. Returns its last name if more may follow.
pub(super) async fn reset(topic: LedTopic<'_>, page: ResetPage) -> Result<Option<String>, Failure> {
    let (replica, queue) = (topic.replica, page.queue);
    OffsetCommits::read_barrier(replica).await?;
    topic.check_open(queue)?;
    if reads_whole_queue(topic, &page.group, queue) {
        return Ok(None);
    }
    let query = LightQuery::Page {
        prefix: String::new(),
        after: page.after.clone(),
        max: NAMES_MAX,
    };
    let extents = index::whole(topic, queue, query).await?;
    let mut commands = Vec::new();
    let mut light_offsets = replica.state.with(State::light_offsets);
    for extent in &extents {
        // A consumer group cannot read a light queue if their names are too long together.
        let Ok(group) = scoped_group(&page.group, topic.name, &extent.name) else {
            continue;
        };
        let (stored, is_in_flight) = replica.state.with(|state| {
            let stored = state.consumer_offsets.get(&group, topic.name, queue);
            (stored, state.pops.get(&group, topic.name, queue).is_some())
        });
        let Some(offset) = new_offset(&page, extent, stored, is_in_flight) else {
            continue;
        };
        light_offsets += usize::from(stored.is_none());
        if stored.is_none() && light_offsets > LIGHT_OFFSETS_MAX {
            return Err(Failure::invalid(format!(
                "cannot skip more light queues: their Raft group has {LIGHT_OFFSETS_MAX} consumer offsets in light queues; \
                 delete unused consumer groups, or move queues of the topic to other Raft groups"
            )));
        }
        // One command per name: a command with several offsets does not report those that exceed the limit.
        let updates = vec![OffsetUpdate {
            group: group.clone(),
            topic: topic.name.to_owned(),
            queue,
            offset,
        }];
        if is_in_flight {
            // An update would keep a batch in flight that starts at the new offset.
            let (now_ms, topic) = (replica.clock.now_ms(), topic.name.to_owned());
            commands.push(Command::ResetConsumerOffsets {
                resets: updates,
                now_ms,
            });
            commands.push(Command::EndReset { group, topic, queue });
        } else {
            commands.push(Command::UpdateConsumerOffsets(updates));
        }
    }
    if !commands.is_empty() {
        propose::batch(replica, &commands).await?;
    }
    Ok(extents.get(NAMES_MAX - 1).map(|last| last.name.clone()))
}

/// Returns whether a consumer group reads the queue like that of an ordinary topic, and none of its light queues.
fn reads_whole_queue(topic: LedTopic<'_>, consumer_group: &str, queue: u32) -> bool {
    let config = topic.broker.directory.subscription_group(consumer_group);
    let settings = config.map(|config| config.light()).unwrap_or_default();
    let has_only_whole_offset = |state: &State| {
        state.consumer_offsets.get(consumer_group, topic.name, queue).is_some()
            && state
                .light_queues_of(consumer_group, topic.name, queue)
                .next()
                .is_none()
    };
    !settings.is_wildcard
        && settings.bound_topic.as_deref() != Some(topic.name)
        && topic.replica.state.with(has_only_whole_offset)
}

/// Returns the consumer offset to store for a light queue, unless the reset does not change what it delivers next.
fn new_offset(page: &ResetPage, extent: &LightExtent, stored: Option<i64>, is_in_flight: bool) -> Option<i64> {
    let within = |offset: i64| offset.max(extent.first).min(extent.last + 1);
    let (present, wanted) = (within(stored.unwrap_or(0)), within(page.offset));
    let changes = match wanted.cmp(&present) {
        std::cmp::Ordering::Less => true,
        std::cmp::Ordering::Equal => is_in_flight,
        std::cmp::Ordering::Greater => page.force,
    };
    changes.then_some(wanted)
}
