//! How many messages came in and went out lately, as tools ask for it: by topic, and by consumer group and topic, over the
//! last minute, hour and day.
//!
//! What comes in is counted by the leader of a queue's Raft group, what goes out by the node that serves it; tools ask
//! every node and add up. Not replicated, and lost with the process: a node that started an hour ago knows an hour.
//!
//! Holds: a bounded number of topics and groups is counted one by one, those at rest for a day make room for others; of
//! what has none only the sum is known.
//!
//! What is new since somebody last took it ([`Tallies::take_new`]) makes up the history of this node.

use std::collections::HashMap;
use std::time::Instant;

use parking_lot::Mutex;

/// Topics, and pairs of consumer group and topic, that are counted one by one.
pub const COUNTED_MAX: usize = 20_000;
/// How often, with so many, those at rest are looked for.
const LOOK_INTERVAL_SECONDS: u64 = 60;
/// How many are taken while sends wait: that takes some microseconds.
const TAKEN_AT_ONCE: usize = 64;

const MINUTE: Span = Span::new(10, 6);
const HOUR: Span = Span::new(600, 6);
const DAY: Span = Span::new(3_600, 24);
const BUCKETS_MAX: usize = 24;

/// A stretch of time that ends now, in parts that are forgotten one by one.
#[derive(Clone, Copy, Debug)]
struct Span {
    part_seconds: u64,
    parts: usize,
}

impl Span {
    const fn new(part_seconds: u64, parts: usize) -> Self {
        Self { part_seconds, parts }
    }

    const fn seconds(self) -> u64 {
        self.part_seconds * self.parts as u64
    }
}

/// Messages and their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    pub messages: u64,
    /// Stored bytes.
    pub bytes: u64,
}

impl Amount {
    pub fn add(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
    }
}

/// What came in and went out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flow {
    /// Stored by Raft groups that this node leads.
    pub came_in: Amount,
    /// Handed to consumers by this node.
    pub went_out: Amount,
}

impl Flow {
    pub fn add(&mut self, other: Self) {
        self.came_in.add(other.came_in);
        self.went_out.add(other.went_out);
    }
}

/// What is new in all topics, and in each that is counted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct New {
    /// All topics together.
    pub all: Flow,
    /// Only topics that had traffic.
    pub topics: HashMap<String, Flow>,
    /// Others had some too, but no room to be counted one by one.
    pub is_cut: bool,
}

/// What was counted in a span, and over how much of it anything was.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Counted {
    /// In all.
    pub amount: Amount,
    /// Length of the span, or how long it has been counted.
    pub seconds: f64,
}

/// The last minute, hour and day.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Recent {
    /// The last minute.
    pub minute: Counted,
    /// The last hour.
    pub hour: Counted,
    /// The last day.
    pub day: Counted,
}

#[derive(Clone, Debug)]
struct Ring {
    span: Span,
    /// Number of a part since the beginning, and what came in it.
    parts: [(u64, Amount); BUCKETS_MAX],
}

impl Ring {
    fn new(span: Span) -> Self {
        Self {
            span,
            parts: [(0, Amount::default()); BUCKETS_MAX],
        }
    }

    fn add(&mut self, second: u64, amount: Amount) {
        let part = second / self.span.part_seconds;
        let place = &mut self.parts[part as usize % self.span.parts];
        if place.0 != part {
            *place = (part, Amount::default());
        }
        place.1.add(amount);
    }

    fn counted(&self, second: u64, since: u64) -> Counted {
        let part = second / self.span.part_seconds;
        let oldest = (part + 1).saturating_sub(self.span.parts as u64);
        let mut all = Amount::default();
        let recent = self.parts[..self.span.parts].iter();
        recent
            .filter(|(number, _)| (oldest..=part).contains(number))
            .for_each(|(_, amount)| all.add(*amount));
        let begun = (oldest * self.span.part_seconds).max(since);
        Counted {
            amount: all,
            seconds: (second + 1 - begun.min(second)).min(self.span.seconds()) as f64,
        }
    }
}

#[derive(Clone, Debug)]
struct Tally {
    since: u64,
    /// What nobody has taken yet.
    new: Amount,
    minute: Ring,
    hour: Ring,
    day: Ring,
}

impl Tally {
    fn new(second: u64) -> Self {
        Self {
            since: second,
            new: Amount::default(),
            minute: Ring::new(MINUTE),
            hour: Ring::new(HOUR),
            day: Ring::new(DAY),
        }
    }

    /// True if it is the first since somebody took what was new.
    fn add(&mut self, second: u64, amount: Amount) -> bool {
        let is_first = self.new == Amount::default();
        self.new.add(amount);
        self.minute.add(second, amount);
        self.hour.add(second, amount);
        self.day.add(second, amount);
        is_first
    }

    fn recent(&self, second: u64) -> Recent {
        Recent {
            minute: self.minute.counted(second, self.since),
            hour: self.hour.counted(second, self.since),
            day: self.day.counted(second, self.since),
        }
    }
}

/// By topic, then by consumer group.
type Pairs = HashMap<String, HashMap<String, Tally>>;

#[derive(Debug)]
struct Tables {
    all_in: Tally,
    all_out: Tally,
    came_in: HashMap<String, Tally>,
    went_out: Pairs,
    sent_back: Pairs,
    counted: usize,
    looked_at: u64,
    /// Where something is new.
    new_in: Vec<String>,
    /// By topic and consumer group.
    new_out: Vec<(String, String)>,
    /// Something new found no room.
    is_cut: bool,
}

impl Tables {
    fn has_room(&mut self, second: u64) -> bool {
        if self.counted >= COUNTED_MAX && second >= self.looked_at + LOOK_INTERVAL_SECONDS {
            self.looked_at = second;
            let lives = |tally: &Tally| tally.day.counted(second, tally.since).amount.messages > 0;
            self.came_in.retain(|_, tally| lives(tally));
            for pairs in [&mut self.went_out, &mut self.sent_back] {
                pairs.retain(|_, groups| {
                    groups.retain(|_, tally| lives(tally));
                    !groups.is_empty()
                });
            }
            let pairs = self.went_out.values().chain(self.sent_back.values());
            let pairs: usize = pairs.map(HashMap::len).sum();
            self.counted = self.came_in.len() + pairs;
        }
        let has_room = self.counted < COUNTED_MAX;
        self.is_cut |= !has_room;
        has_room
    }

    /// True if it is the first since somebody took what was new.
    fn add_to_pair(
        &mut self,
        pairs: impl Fn(&mut Self) -> &mut Pairs,
        (topic, consumer_group): (&str, &str),
        second: u64,
        amount: Amount,
    ) -> bool {
        let known = pairs(self).get_mut(topic);
        if let Some(tally) = known.and_then(|groups| groups.get_mut(consumer_group)) {
            return tally.add(second, amount);
        }
        if !self.has_room(second) {
            return false;
        }
        self.counted += 1;
        let groups = pairs(self).entry(topic.to_owned()).or_default();
        let tally = groups.entry(consumer_group.to_owned());
        tally.or_insert_with(|| Tally::new(second)).add(second, amount)
    }
}

#[derive(Debug)]
pub struct Tallies {
    begun: Instant,
    tables: Mutex<Tables>,
}

impl Tallies {
    /// Counts from `now` on.
    pub fn new(now: Instant) -> Self {
        Self {
            begun: now,
            tables: Mutex::new(Tables {
                all_in: Tally::new(0),
                all_out: Tally::new(0),
                came_in: HashMap::new(),
                went_out: Pairs::new(),
                sent_back: Pairs::new(),
                counted: 0,
                looked_at: 0,
                new_in: Vec::new(),
                new_out: Vec::new(),
                is_cut: false,
            }),
        }
    }

    fn second(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.begun).as_secs()
    }

    /// These were stored in a topic.
    pub fn came_in(&self, topic: &str, amount: Amount, now: Instant) {
        let second = self.second(now);
        let mut tables = self.tables.lock();
        tables.all_in.add(second, amount);
        let is_first = if let Some(tally) = tables.came_in.get_mut(topic) {
            tally.add(second, amount)
        } else if tables.has_room(second) {
            tables.counted += 1;
            let tally = tables.came_in.entry(topic.to_owned());
            tally.or_insert_with(|| Tally::new(second)).add(second, amount)
        } else {
            false
        };
        if is_first {
            tables.new_in.push(topic.to_owned());
        }
    }

    /// These were handed to a consumer group.
    pub fn went_out(&self, consumer_group: &str, topic: &str, amount: Amount, now: Instant) {
        let second = self.second(now);
        let mut tables = self.tables.lock();
        tables.all_out.add(second, amount);
        if tables.add_to_pair(|tables| &mut tables.went_out, (topic, consumer_group), second, amount) {
            tables.new_out.push((topic.to_owned(), consumer_group.to_owned()));
        }
    }

    /// A consumer group sent a message of a topic back.
    pub fn sent_back(&self, consumer_group: &str, topic: &str, now: Instant) {
        let one = Amount { messages: 1, bytes: 0 };
        let mut tables = self.tables.lock();
        tables.add_to_pair(
            |tables| &mut tables.sent_back,
            (topic, consumer_group),
            self.second(now),
            one,
        );
    }

    /// What is new since this was last asked. Sends wait for moments only, however many topics there are.
    pub fn take_new(&self) -> New {
        let mut new = New::default();
        let (new_in, new_out) = {
            let mut tables = self.tables.lock();
            new.all = Flow {
                came_in: std::mem::take(&mut tables.all_in.new),
                went_out: std::mem::take(&mut tables.all_out.new),
            };
            new.is_cut = std::mem::take(&mut tables.is_cut);
            (std::mem::take(&mut tables.new_in), std::mem::take(&mut tables.new_out))
        };
        for topics in new_in.chunks(TAKEN_AT_ONCE) {
            let mut tables = self.tables.lock();
            for topic in topics {
                let tally = tables.came_in.get_mut(topic);
                let came_in = tally.map(|tally| std::mem::take(&mut tally.new));
                let flow = new.topics.entry(topic.clone()).or_default();
                flow.came_in.add(came_in.unwrap_or_default());
            }
        }
        for pairs in new_out.chunks(TAKEN_AT_ONCE) {
            let mut tables = self.tables.lock();
            for (topic, consumer_group) in pairs {
                let groups = tables.went_out.get_mut(topic);
                let tally = groups.and_then(|groups| groups.get_mut(consumer_group));
                let went_out = tally.map(|tally| std::mem::take(&mut tally.new));
                let flow = new.topics.entry(topic.clone()).or_default();
                flow.went_out.add(went_out.unwrap_or_default());
            }
        }
        new
    }

    /// What came into a topic, or into all of them.
    pub fn of_topic(&self, topic: Option<&str>, now: Instant) -> Option<Recent> {
        let (second, tables) = (self.second(now), self.tables.lock());
        let tally = match topic {
            Some(topic) => tables.came_in.get(topic)?,
            None => &tables.all_in,
        };
        Some(tally.recent(second))
    }

    /// What a consumer group got of a topic.
    pub fn of_group(&self, consumer_group: &str, topic: &str, now: Instant) -> Option<Recent> {
        let (second, tables) = (self.second(now), self.tables.lock());
        Some(tables.went_out.get(topic)?.get(consumer_group)?.recent(second))
    }

    /// How much of a topic a consumer group sent back.
    pub fn sent_back_by(&self, consumer_group: &str, topic: &str, now: Instant) -> Option<Recent> {
        let (second, tables) = (self.second(now), self.tables.lock());
        Some(tables.sent_back.get(topic)?.get(consumer_group)?.recent(second))
    }

    /// What all consumers got.
    pub fn all_out(&self, now: Instant) -> Recent {
        self.tables.lock().all_out.recent(self.second(now))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn one(bytes: u64) -> Amount {
        Amount { messages: 1, bytes }
    }

    fn messages(recent: Recent) -> [u64; 3] {
        [recent.minute, recent.hour, recent.day].map(|counted| counted.amount.messages)
    }

    #[test]
    fn what_is_long_ago_is_not_counted_any_more() {
        let begun = Instant::now();
        let tallies = Tallies::new(begun);
        let at = |seconds| begun + Duration::from_secs(seconds);
        for second in 0..7_200 {
            tallies.came_in("T", one(3), at(second));
        }
        let now = at(7_199);
        let recent = tallies.of_topic(Some("T"), now).unwrap();
        assert_eq!(messages(recent), [60, 3_600, 7_200]);
        assert_eq!(recent.day.amount.bytes, 3 * 7_200);
        assert_eq!((recent.minute.seconds, recent.day.seconds), (60.0, 7_200.0));
        assert_eq!(messages(tallies.of_topic(None, now).unwrap()), [60, 3_600, 7_200]);
        let later = tallies.of_topic(Some("T"), at(7_199 + 1_800)).unwrap();
        assert_eq!(messages(later), [0, 1_800, 7_200]);
        let next_day = tallies.of_topic(Some("T"), at(7_199 + 90_000)).unwrap();
        assert_eq!(messages(next_day), [0, 0, 0]);
        assert_eq!(tallies.of_topic(Some("U"), now), None);
    }

    #[test]
    fn groups_are_counted_apart() {
        let begun = Instant::now();
        let tallies = Tallies::new(begun);
        tallies.went_out("A", "T", one(1), begun);
        tallies.went_out("B", "T", one(1), begun);
        tallies.went_out("A", "T", one(1), begun);
        assert_eq!(messages(tallies.of_group("A", "T", begun).unwrap()), [2, 2, 2]);
        assert_eq!(messages(tallies.all_out(begun)), [3, 3, 3]);
        assert_eq!(tallies.of_group("A", "U", begun), None);
    }

    #[test]
    fn what_is_new_is_taken_once() {
        let begun = Instant::now();
        let tallies = Tallies::new(begun);
        let flow = |messages_in, messages_out| Flow {
            came_in: Amount {
                messages: messages_in,
                bytes: 10 * messages_in,
            },
            went_out: Amount {
                messages: messages_out,
                bytes: 10 * messages_out,
            },
        };
        for topic in ["T", "T", "U"] {
            tallies.came_in(topic, one(10), begun);
        }
        for group in ["A", "B", "B"] {
            tallies.went_out(group, "T", one(10), begun);
        }
        tallies.sent_back("A", "T", begun);
        let new = tallies.take_new();
        assert_eq!(new.all, flow(3, 3));
        let topics = [("T", flow(2, 3)), ("U", flow(1, 0))];
        assert_eq!(new.topics, topics.map(|(name, flow)| (name.to_owned(), flow)).into());
        assert_eq!(tallies.take_new(), New::default());
        tallies.came_in("U", one(10), begun);
        assert_eq!(tallies.take_new().topics, [("U".to_owned(), flow(1, 0))].into());
        assert_eq!(messages(tallies.of_topic(Some("U"), begun).unwrap()), [2, 2, 2]);
    }

    #[test]
    fn what_is_counted_one_by_one_has_a_bound() {
        let begun = Instant::now();
        let tallies = Tallies::new(begun);
        for number in 0..COUNTED_MAX + 5 {
            tallies.came_in(&number.to_string(), one(1), begun);
        }
        assert_eq!(tallies.tables.lock().came_in.len(), COUNTED_MAX);
        assert!(tallies.take_new().is_cut);
        tallies.came_in("0", one(1), begun);
        assert!(!tallies.take_new().is_cut, "it has its place");
        let all = tallies.of_topic(None, begun).unwrap();
        assert_eq!(all.day.amount.messages, COUNTED_MAX as u64 + 6);
        let later = begun + Duration::from_secs(100_000);
        tallies.went_out("G", "new", one(1), later);
        assert_eq!(messages(tallies.of_group("G", "new", later).unwrap()), [1, 1, 1]);
        assert_eq!(tallies.tables.lock().counted, 1, "those at rest made room");
    }
}
