//! Tracks the unacknowledged messages of push consumers. They are also indexed by client, because every receive looks
//! up its client.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_api::message::view;
use flotilla_request_handlers::pop::PoppedMessage;
use flotilla_state::{PopAck, light};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum unacknowledged messages of push consumers per node.
const HELD_MESSAGES_MAX: usize = 500_000;
/// Above this number, only clients with less than their fair share get more messages.
const FAIR_SHARE_THRESHOLD: usize = HELD_MESSAGES_MAX / 2;

/// A message's invisible time is renewed when less than this remains.
const RENEW_AHEAD: Duration = Duration::from_secs(20);
/// After this long, renewal stops and the message is redelivered.
pub(super) const HELD_MS_MAX: i64 = 3 * 3_600_000;
const HELD_MAX: Duration = Duration::from_millis(HELD_MS_MAX as u64);

/// Consumer group or scoped group, topic, queue and queue offset.
type MessageKey = (String, String, u32, i64);

/// The client that holds a message, and the id of the receive attempt that delivered it, which may be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Holder {
    pub(super) client_id: Arc<str>,
    pub(super) attempt: Arc<str>,
}

/// The details of the pop that delivered a message.
#[derive(Clone, Copy, Debug)]
struct PopInfo {
    pop_time: i64,
    invisible_ms: i64,
    ordered: bool,
}

impl PopInfo {
    /// Builds a [`PoppedMessage`] without the message's record.
    fn to_received(self, (group, topic, queue, offset): &MessageKey) -> PoppedMessage {
        PoppedMessage {
            record: Bytes::new(),
            ack: PopAck {
                group: group.clone(),
                topic: topic.clone(),
                queue: *queue,
                pop_time: self.pop_time,
                offsets: vec![*offset],
            },
            invisible_ms: self.invisible_ms,
            ordered: self.ordered,
        }
    }
}

#[derive(Debug)]
struct UnackedMessage {
    holder: Holder,
    pop: PopInfo,
    /// Deliveries before this one.
    retries: i32,
    since: Instant,
    until: Instant,
}

#[derive(Debug, Default)]
struct UnackedTable {
    held: HashMap<Arc<MessageKey>, UnackedMessage>,
    by_client: HashMap<Arc<str>, HashSet<Arc<MessageKey>>>,
}

impl UnackedTable {
    fn insert(&mut self, key: MessageKey, message: UnackedMessage) {
        self.remove(&key);
        let key = Arc::new(key);
        let client = self.by_client.entry(message.holder.client_id.clone()).or_default();
        client.insert(key.clone());
        self.held.insert(key, message);
    }

    fn remove(&mut self, key: &MessageKey) -> Option<UnackedMessage> {
        let message = self.held.remove(key)?;
        let client_id = &message.holder.client_id;
        if let Some(client) = self.by_client.get_mut(client_id) {
            client.remove(key);
            if client.is_empty() {
                self.by_client.remove(client_id);
            }
        }
        Some(message)
    }
}

#[derive(Debug, Default)]
pub(super) struct UnackedMessages(Mutex<UnackedTable>);

impl UnackedMessages {
    /// Records that a message was delivered to a client.
    pub(super) fn hold(&self, holder: &Holder, received: &PoppedMessage) {
        let now = Instant::now();
        let message = UnackedMessage {
            holder: holder.clone(),
            pop: PopInfo {
                pop_time: received.ack.pop_time,
                invisible_ms: received.invisible_ms,
                ordered: received.ordered,
            },
            retries: view(&received.record).map_or(0, |stored| stored.reconsume_times),
            since: now,
            until: now + Duration::from_millis(received.invisible_ms.unsigned_abs()),
        };
        self.0.lock().insert(key_of(&received.ack), message);
    }

    /// Returns whether a client must wait for acknowledgements, its own or others', before it gets more messages.
    pub(super) fn is_full_for(&self, client_id: &str) -> bool {
        let table = self.0.lock();
        let all = table.held.len();
        let of_client = table.by_client.get(client_id).map_or(0, HashSet::len);
        all >= FAIR_SHARE_THRESHOLD
            && (of_client * table.by_client.len() >= FAIR_SHARE_THRESHOLD || all >= HELD_MESSAGES_MAX)
    }

    /// Returns how often a message was retried, if an unordered push consumer holds it.
    pub(super) fn retries_of(&self, ack: &PopAck) -> Option<usize> {
        let table = self.0.lock();
        let message = table.held.get(&key_of(ack))?;
        let is_match = message.pop.pop_time == ack.pop_time && !message.pop.ordered;
        usize::try_from(message.retries).ok().filter(|_| is_match)
    }

    /// Removes a message that its client acknowledged or returned.
    pub(super) fn forget(&self, ack: &PopAck) {
        let mut table = self.0.lock();
        if table.held.is_empty() {
            return;
        }
        let key = key_of(ack);
        // It may have been redelivered to another client since.
        let message = table.held.get(&key);
        if message.is_some_and(|message| message.pop.pop_time == ack.pop_time) {
            table.remove(&key);
        }
    }

    /// Removes and returns a client's messages from one attempt, or from all.
    pub(super) fn take(&self, client_id: &str, attempt: Option<&str>) -> Vec<PoppedMessage> {
        self.take_if(client_id, |_, holder| {
            attempt.is_none_or(|attempt| &*holder.attempt == attempt)
        })
    }

    /// Removes and returns a client's messages for these consumer groups.
    pub(super) fn take_for_groups(&self, client_id: &str, groups: &HashSet<String>) -> Vec<PoppedMessage> {
        self.take_if(client_id, |(group, ..), _| groups.contains(light::split(group).0))
    }

    /// Returns the consumer groups in which a client has unacknowledged messages.
    pub(super) fn groups_of(&self, client_id: &str) -> HashSet<String> {
        let table = self.0.lock();
        let keys = table.by_client.get(client_id).into_iter().flatten();
        keys.map(|key| light::split(&key.0).0.to_owned()).collect()
    }

    fn take_if(&self, client_id: &str, matches: impl Fn(&MessageKey, &Holder) -> bool) -> Vec<PoppedMessage> {
        let mut table = self.0.lock();
        let keys = table.by_client.get(client_id).into_iter().flatten();
        let selected = |key: &&Arc<MessageKey>| {
            let message = table.held.get(&***key);
            message.is_some_and(|message| matches(key, &message.holder))
        };
        let keys: Vec<Arc<MessageKey>> = keys.filter(selected).cloned().collect();
        let taken = keys.into_iter().filter_map(|key| Some((table.remove(&key)?.pop, key)));
        taken.map(|(pop, key)| pop.to_received(&key)).collect()
    }

    /// Returns the clients that have unacknowledged messages, with one consumer group of each.
    pub(super) fn clients(&self) -> HashMap<Arc<str>, String> {
        let table = self.0.lock();
        let clients = table.by_client.iter();
        let clients = clients.filter_map(|(client_id, keys)| {
            let (group, ..) = &**keys.iter().next()?;
            Some((client_id.clone(), light::split(group).0.to_owned()))
        });
        clients.collect()
    }

    /// Returns the messages whose invisible time must be renewed now. Removes those that were held for too long.
    pub(super) fn due_for_renewal(&self, now: Instant) -> Vec<PoppedMessage> {
        let mut due = Vec::new();
        let mut too_long = Vec::new();
        let mut table = self.0.lock();
        for (key, message) in &table.held {
            if now.duration_since(message.since) >= HELD_MAX {
                too_long.push(key.clone());
            } else if message.until < now + RENEW_AHEAD {
                due.push((message.pop, key.clone()));
            }
        }
        for key in &too_long {
            table.remove(key);
        }
        // Release the lock early, because every acknowledgement needs it.
        drop(table);
        due.iter().map(|(pop, key)| pop.to_received(key)).collect()
    }

    /// Records that a message is now invisible until `until`.
    pub(super) fn record_renewal(&self, ack: &PopAck, until: Instant) {
        if let Some(message) = self.0.lock().held.get_mut(&key_of(ack)) {
            message.until = until;
        }
    }
}

fn key_of(ack: &PopAck) -> MessageKey {
    let offset = ack.offsets.first().copied().unwrap_or_default();
    (ack.group.clone(), ack.topic.clone(), ack.queue, offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(offset: i64) -> PoppedMessage {
        PoppedMessage {
            record: Bytes::from_static(b"record"),
            ack: PopAck {
                group: "G".to_owned(),
                topic: "T".to_owned(),
                queue: 0,
                pop_time: 7,
                offsets: vec![offset],
            },
            invisible_ms: 60_000,
            ordered: false,
        }
    }

    #[test]
    fn unacknowledged_messages_stay_hidden_until_they_are_settled() {
        let unacked = UnackedMessages::default();
        let client = Holder {
            client_id: Arc::from("c"),
            attempt: Arc::from("a"),
        };
        for offset in [1, 2, 3] {
            unacked.hold(&client, &received(offset));
        }
        unacked.forget(&received(1).ack);
        let now = Instant::now();
        assert!(unacked.due_for_renewal(now).is_empty());
        let later = now + Duration::from_secs(45);
        let due = unacked.due_for_renewal(later);
        assert_eq!(due.len(), 2);
        unacked.record_renewal(&due[0].ack, later + Duration::from_mins(1));
        assert_eq!(unacked.due_for_renewal(later).len(), 1);
        assert!(unacked.take("d", None).is_empty());
        assert!(unacked.due_for_renewal(now + HELD_MAX).is_empty(), "others get it");
        assert!(unacked.take("c", None).is_empty());
    }

    #[test]
    fn held_messages_are_released_by_client_attempt_or_group() {
        let unacked = UnackedMessages::default();
        for (offset, client_id, attempt) in [(1, "c", "a"), (2, "c", "b"), (3, "d", "a")] {
            let holder = Holder {
                client_id: Arc::from(client_id),
                attempt: Arc::from(attempt),
            };
            unacked.hold(&holder, &received(offset));
        }
        let offsets = |taken: Vec<PoppedMessage>| {
            taken
                .into_iter()
                .flat_map(|taken| taken.ack.offsets)
                .collect::<Vec<_>>()
        };
        assert_eq!(offsets(unacked.take("c", Some("a"))), [1]);
        assert_eq!(unacked.clients().len(), 2);
        assert!(unacked.take_for_groups("c", &["H".to_owned()].into()).is_empty());
        assert_eq!(offsets(unacked.take("c", None)), [2]);
        assert_eq!(unacked.clients(), [(Arc::from("d"), "G".to_owned())].into());
        assert_eq!(offsets(unacked.take_for_groups("d", &unacked.groups_of("d"))), [3]);
    }

    #[test]
    fn client_at_its_fair_share_does_not_block_other_clients() {
        let unacked = UnackedMessages::default();
        let holder = |client_id: &str| Holder {
            client_id: Arc::from(client_id),
            attempt: Arc::from(""),
        };
        for offset in 0..FAIR_SHARE_THRESHOLD as i64 {
            assert!(!unacked.is_full_for("stuck"));
            unacked.hold(&holder("stuck"), &received(offset));
        }
        assert!(unacked.is_full_for("stuck"));
        assert!(!unacked.is_full_for("new"));
        unacked.hold(&holder("new"), &received(-1));
        assert!(!unacked.is_full_for("new") && unacked.is_full_for("stuck"));
        unacked.take("stuck", None);
        assert!(!unacked.is_full_for("stuck"));
    }
}
