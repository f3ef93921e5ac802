//! Tracks clients that change their subscriptions while they consume.
//!
//! A consumer filters the messages that it receives by the subscription that it pulled with. It drops messages that
//! match only a later subscription, and never requests them again. So a pull from before a change is returned for the
//! client to retry. Only the client's own change counts, because only that changes its next pull.

use std::collections::BTreeMap;

use flotilla_state::Subscription;

/// A client's subscriptions by consumer group.
pub type Subscriptions = BTreeMap<String, Vec<Subscription>>;

/// The last change of one subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubscriptionChange {
    /// The first version known before any change.
    first: i64,
    /// The first version after the last change.
    since: i64,
    times: u64,
}

impl SubscriptionChange {
    /// Returns whether this change is newer than a pull with this subscription version. Some clients send no version.
    pub fn is_after(self, version: i64) -> bool {
        (self.first..self.since).contains(&version)
    }
}

/// One client's subscription changes by consumer group and topic. Topics that it no longer subscribes to are pruned.
#[derive(Debug, Default)]
pub struct Resubscriptions(BTreeMap<String, BTreeMap<String, SubscriptionChange>>);

impl Resubscriptions {
    /// Returns the last change of a subscription.
    pub fn get(&self, group: &str, topic: &str) -> Option<SubscriptionChange> {
        self.0.get(group)?.get(topic).copied()
    }

    /// Records the subscriptions whose filter changed. Returns false if none did.
    pub fn record_changes(&mut self, before: &Subscriptions, after: &Subscriptions) -> bool {
        let mut differs = false;
        for (group, topics) in after {
            let Some(before) = before.get(group).filter(|before| *before != topics) else {
                continue;
            };
            for now in topics {
                let was = before.iter().find(|was| was.topic == now.topic);
                let Some(was) = was.filter(|was| filter_of(was) != filter_of(now)) else {
                    continue;
                };
                differs = true;
                let changes = self.0.entry(group.clone()).or_default();
                let change = changes.entry(now.topic.clone()).or_insert(SubscriptionChange {
                    first: was.version,
                    since: 0,
                    times: 0,
                });
                change.since = now.version;
                change.times += 1;
            }
        }
        if differs {
            self.0.retain(|group, changes| {
                let topics = after.get(group).map_or(&[][..], Vec::as_slice);
                changes.retain(|topic, _| topics.iter().any(|now| now.topic == *topic));
                !changes.is_empty()
            });
        }
        differs
    }
}

fn filter_of(subscription: &Subscription) -> (&str, &str) {
    (&subscription.expression_type, &subscription.expression)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns one subscription of the consumer group G.
    pub fn subscribed(topic: &str, expression: &str, version: i64) -> Subscriptions {
        let subscription = Subscription {
            topic: topic.to_owned(),
            expression_type: "TAG".to_owned(),
            expression: expression.to_owned(),
            version,
        };
        BTreeMap::from([("G".to_owned(), vec![subscription])])
    }

    #[test]
    fn pulls_from_before_subscription_change_are_detected() {
        let mut changes = Resubscriptions::default();
        let (first, same) = (subscribed("T", "y", 10), subscribed("T", "y", 20));
        assert!(
            !changes.record_changes(&first, &same),
            "the client's queues changed, but not its filter"
        );
        assert_eq!(changes.get("G", "T"), None);
        let more = subscribed("T", "y || z", 30);
        assert!(changes.record_changes(&same, &more));
        let change = changes.get("G", "T").unwrap();
        assert!(change.is_after(20) && change.is_after(29) && !change.is_after(30));
        assert!(!change.is_after(0), "a client that says no version");
        let back = subscribed("T", "y", 40);
        assert!(changes.record_changes(&more, &back));
        let again = changes.get("G", "T").unwrap();
        assert!(again != change && again.is_after(20) && again.is_after(30) && !again.is_after(40));
        assert!(
            !changes.record_changes(&back, &subscribed("U", "y", 50)),
            "another topic"
        );
        assert!(changes.record_changes(&subscribed("U", "a", 50), &subscribed("U", "b", 60)));
        assert_eq!(
            changes.get("G", "T"),
            None,
            "what is subscribed to no more is forgotten"
        );
    }
}
