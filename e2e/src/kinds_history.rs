//! Checks the guarantees of delayed, half and popped messages:
//!
//! * an acknowledged message is stored in its queue exactly once if it is due or committed, at most once if its outcome
//!   is unknown, and never if it was rejected or rolled back;
//! * no message is delivered before it is due or committed;
//! * every stored message is delivered, and a pop that begins after its acknowledgement completed does not deliver it
//!   again.
//!
//! Due times follow the leader's clock, so a message may be early by up to the clock skew.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Dump, Outcome};

/// The intended outcome of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It comes when its time has come.
    Later,
    /// Its producer commits it.
    Commit,
    /// Its producer takes it back.
    RollBack,
}

impl Fate {
    pub const ALL: [Self; 3] = [Self::Later, Self::Commit, Self::RollBack];

    /// Returns the body prefix of messages with this outcome.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Later => "later",
            Self::Commit => "commit",
            Self::RollBack => "rollback",
        }
    }

    /// Parses the intended outcome from a message body.
    pub fn of(text: &str) -> Option<Self> {
        let name = text.split('/').next()?;
        Self::ALL.into_iter().find(|fate| fate.name() == name)
    }
}

/// One send of a message.
#[derive(Clone, Debug)]
pub struct Sent {
    pub text: String,
    pub fate: Fate,
    pub outcome: Outcome,
}

impl Sent {
    /// How often it may stand in its queue, at least and at most.
    fn copies(&self) -> (usize, usize) {
        match (self.fate, self.outcome) {
            (Fate::RollBack, _) | (_, Outcome::Failed) => (0, 0),
            (_, Outcome::Unknown) => (0, 1),
            (_, Outcome::Stored(_)) => (1, 1),
        }
    }
}

/// One delivery of a message. Times are simulated milliseconds.
#[derive(Clone, Debug)]
pub struct Delivery {
    pub text: String,
    /// Start time of the pop.
    pub begin: u64,
    /// End time of the pop.
    pub end: u64,
}

/// The observations of all clients.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    pub sent: Vec<Sent>,
    pub deliveries: Vec<Delivery>,
    /// Completion time of the first acknowledgement, by message body.
    pub acknowledged: BTreeMap<String, u64>,
    /// From when on it may come, by text.
    ready: BTreeMap<String, u64>,
}

impl Seen {
    /// Records that a message may be delivered from `at` on, unless an earlier time is already recorded.
    pub fn may_come(&mut self, text: &str, at: u64) {
        self.ready.entry(text.to_owned()).or_insert(at);
    }

    /// Returns whether any required message is missing from `stored`.
    pub fn is_missing_some(&self, stored: &Dump) -> bool {
        let copies = copies(stored);
        let missing = |sent: &Sent| sent.copies().0 > copies.get(sent.text.as_str()).copied().unwrap_or(0);
        self.sent.iter().any(missing)
    }
}

fn copies(stored: &Dump) -> BTreeMap<&str, usize> {
    let mut copies = BTreeMap::new();
    for (_, text) in stored.0.values().flat_map(|read| &read.messages) {
        *copies.entry(text.as_str()).or_default() += 1;
    }
    copies
}

/// Returns the violations in the stored messages.
pub fn check_stored(seen: &Seen, stored: &Dump) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut copies = copies(stored);
    for sent in &seen.sent {
        let (least, most) = sent.copies();
        let found = copies.remove(sent.text.as_str()).unwrap_or(0);
        if !(least..=most).contains(&found) {
            wrong.push(format!("{} stands {found} times, it was {:?}", sent.text, sent.outcome));
        }
    }
    wrong.extend(copies.keys().map(|text| format!("nobody sent {text}")));
    wrong
}

/// Returns the violations in the deliveries, after consumers have reached the end of `stored`. `clocks_apart` is the
/// largest clock skew in milliseconds.
pub fn check_deliveries(seen: &Seen, stored: &Dump, clocks_apart: u64) -> Vec<String> {
    let mut wrong = Vec::new();
    for Delivery { text, begin, end } in &seen.deliveries {
        let early_max = match Fate::of(text) {
            Some(Fate::Later) => clocks_apart,
            // The word comes when it comes, whatever a clock says.
            _ => 0,
        };
        match seen.ready.get(text) {
            None => wrong.push(format!("{text} came without a word of its producer")),
            Some(ready) if end + early_max < *ready => {
                wrong.push(format!("{text} came at {end} ms, {} ms early", ready - end));
            }
            Some(_) => {}
        }
        if seen.acknowledged.get(text).is_some_and(|acked| acked < begin) {
            wrong.push(format!("{text} was popped at {begin} ms, after it was acknowledged"));
        }
    }
    let delivered: BTreeSet<&str> = seen.deliveries.iter().map(|delivery| delivery.text.as_str()).collect();
    let skipped = copies(stored).into_keys().filter(|text| !delivered.contains(text));
    wrong.extend(skipped.map(|text| format!("{text} was never popped")));
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Place, QueueDump};

    const STORED: Outcome = Outcome::Stored(Place { queue: 0, offset: 0 });

    fn sent(text: &str, outcome: Outcome) -> Sent {
        let fate = Fate::of(text).unwrap();
        let text = text.to_owned();
        Sent { text, fate, outcome }
    }

    fn stored(texts: &[&str]) -> Dump {
        let messages = (0..).zip(texts.iter().map(|text| (*text).to_owned())).collect();
        let read = QueueDump {
            first_offset: 0,
            end_offset: texts.len() as i64,
            messages,
        };
        Dump([(0, read)].into())
    }

    fn delivery(text: &str, begin: u64, end: u64) -> Delivery {
        let text = text.to_owned();
        Delivery { text, begin, end }
    }

    fn good() -> Seen {
        let mut seen = Seen {
            sent: vec![
                sent("later/1", STORED),
                sent("commit/2", STORED),
                sent("rollback/3", STORED),
                sent("later/4", Outcome::Unknown),
                sent("later/5", Outcome::Failed),
            ],
            deliveries: vec![delivery("later/1", 90, 100), delivery("commit/2", 40, 60)],
            acknowledged: [("later/1".to_owned(), 110)].into(),
            ..Seen::default()
        };
        seen.may_come("later/1", 100);
        seen.may_come("later/1", 500);
        seen.may_come("commit/2", 50);
        seen
    }

    #[test]
    fn valid_history_passes() {
        let seen = good();
        for texts in [&["later/1", "commit/2"][..], &["commit/2", "later/1", "later/4"]] {
            assert_eq!(check_stored(&seen, &stored(texts)), Vec::<String>::new());
            assert!(!seen.is_missing_some(&stored(texts)));
        }
        assert!(seen.is_missing_some(&stored(&["later/1"])));
        let all = stored(&["later/1", "commit/2"]);
        assert_eq!(check_deliveries(&seen, &all, 0), Vec::<String>::new());
    }

    #[test]
    fn missing_duplicate_and_unexpected_stored_messages_are_detected() {
        for texts in [
            &["later/1"][..],
            &["later/1", "commit/2", "commit/2"],
            &["later/1", "commit/2", "rollback/3"],
            &["later/1", "commit/2", "later/4", "later/4"],
            &["later/1", "commit/2", "later/5"],
            &["later/1", "commit/2", "later/6"],
        ] {
            assert_eq!(check_stored(&good(), &stored(texts)).len(), 1, "{texts:?}");
        }
    }

    #[test]
    fn invalid_and_missing_deliveries_are_detected() {
        let all = stored(&["later/1", "commit/2"]);
        for (delivery, clocks_apart, wrong) in [
            (delivery("later/1", 80, 99), 0, 1),
            (delivery("later/1", 80, 99), 1, 0),
            (delivery("later/1", 110, 120), 0, 0),
            (delivery("later/1", 111, 120), 0, 1),
            (delivery("commit/2", 30, 49), 1, 1),
            (delivery("rollback/3", 10, 20), 0, 1),
        ] {
            let mut seen = good();
            seen.deliveries.push(delivery.clone());
            assert_eq!(check_deliveries(&seen, &all, clocks_apart).len(), wrong, "{delivery:?}");
        }
        let more = stored(&["later/1", "commit/2", "later/4"]);
        assert_eq!(check_deliveries(&good(), &more, 0), ["later/4 was never popped"]);
    }
}
