//! The state that the clients, the operators and the procedures of one seed share.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_group_simulator::random::Random;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::sleep;

use super::coverage::Event;
use super::history::Stored;
use super::model::{Kind, Outcome, Topic};
use super::{Feature, Plan};
use crate::caller::Caller;
use crate::clients::now;
use crate::cluster::SmallSite;
use crate::http;
use crate::trace::Trace;

/// A cluster that clients can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Site {
    Main,
    Small(SmallSite),
}

pub struct State {
    /// Every incarnation of every topic. Tasks refer to them by index.
    pub topics: Vec<Topic>,
    /// Where the applications and operators are.
    pub active: Site,
    /// A site that mirrors the active one.
    pub standby: Option<Site>,
    /// The id of the active cluster's newest restore point that an operator has requested, and the time of the request.
    pub restore_point: Option<(String, u64)>,
    /// The main site's nodes that are not absent, and the number of all that it ever had.
    pub nodes: (Vec<u16>, u16),
    /// Whether operators leave the replicas where they are.
    pub pauses_placement: bool,
    pub sends: bool,
    /// Lengthens the pauses of clients and operators during a long wait, whose traffic would cost most of the CPU time.
    pub slowdown: Duration,
    /// Whether operators work several times as fast, as they do while a copy is falling behind.
    pub is_busy: bool,
    /// Whether the consumer group that makes dead letters runs.
    pub fails_messages: bool,
    pub reached: BTreeSet<Feature>,
    pub events: BTreeSet<Event>,
    pub violations: Vec<String>,
    pub bodies: u64,
}

/// Clones share the state.
#[derive(Clone)]
pub struct World {
    pub state: Arc<Mutex<State>>,
    /// Held during a change of a topic, and by a procedure during which the manual allows none.
    pub topic_changes: Arc<tokio::sync::Mutex<()>>,
    pub plan: Arc<Plan>,
    pub random: Random,
    pub trace: Trace,
}

impl World {
    pub fn new(plan: Plan, random: Random, trace: Trace) -> Self {
        let state = State {
            topics: Vec::new(),
            active: Site::Main,
            standby: None,
            restore_point: None,
            nodes: (Vec::new(), 0),
            pauses_placement: false,
            sends: true,
            slowdown: Duration::ZERO,
            is_busy: false,
            fails_messages: true,
            reached: BTreeSet::new(),
            events: BTreeSet::new(),
            violations: Vec::new(),
            bodies: 0,
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            topic_changes: Arc::default(),
            plan: Arc::new(plan),
            random,
            trace,
        }
    }

    pub fn active(&self) -> Site {
        self.state.lock().active
    }

    pub fn is_main_active(&self) -> bool {
        self.active() == Site::Main
    }

    /// Waits between two requests of a client or operator.
    pub async fn pause(&self, millis: Range<u64>) {
        let slowdown = self.state.lock().slowdown;
        sleep(slowdown + self.random.millis(millis)).await;
    }

    pub fn reach(&self, feature: Feature) {
        self.state.lock().reached.insert(feature);
    }

    pub fn note(&self, event: Event, has_occurred: bool) {
        self.state.lock().events.extend(has_occurred.then_some(event));
    }

    /// Records a failed check of a task that goes on.
    pub fn report(&self, checked: Result<()>) {
        let violation = checked.err().map(|violation| format!("{violation:#}"));
        self.state.lock().violations.extend(violation);
    }

    /// Checks messages that a reader has just received from a site.
    pub fn observe(&self, site: Site, index: usize, received: &[Stored]) {
        // Other sites append messages of their own, at offsets that no client uses.
        let is_active = site == self.active();
        let checked = self.with_topic(index, |topic| {
            received.iter().try_for_each(|stored| {
                topic.check_received(&stored.body, now())?;
                if is_active { topic.place(stored) } else { Ok(()) }
            })
        });
        self.report(checked);
    }

    pub fn with_topic<T>(&self, index: usize, action: impl FnOnce(&mut Topic) -> T) -> T {
        action(&mut self.state.lock().topics[index])
    }

    pub fn for_each_topic(&self, action: impl FnMut(&mut Topic)) {
        self.state.lock().topics.iter_mut().for_each(action);
    }

    /// Returns the index of a random topic that exists and matches. Ordinary topics are more likely, so that several operations
    /// meet in one queue.
    pub fn pick_topic(&self, matches: impl Fn(&Topic) -> bool) -> Option<usize> {
        let state = self.state.lock();
        let topics = state.topics.iter().enumerate();
        let topics = topics.filter(|(_, topic)| topic.exists_since.is_some() && matches(topic));
        let choices = topics.map(|(index, topic)| (index, if topic.kind == Kind::Plain { 3 } else { 1 }));
        self.random.weighted(&choices.collect::<Vec<_>>())
    }

    /// Returns a random node of a site.
    pub fn node(&self, site: Site) -> u16 {
        match site {
            Site::Main => self.random.pick(&self.state.lock().nodes.0),
            Site::Small(small) => small.node,
        }
    }

    /// Returns a random node of the main site, which may be down or gone. Each has founded the Raft group with its number.
    pub fn any_node(&self) -> u16 {
        self.random.one_to(self.state.lock().nodes.1)
    }

    pub fn caller(&self, site: Site) -> Caller {
        Caller::new(self.node(site))
    }

    /// Sends a request to the admin API of a random node, and returns its outcome and the response or error.
    pub async fn request(&self, site: Site, method: &str, path: &str, body: &Value) -> (Outcome, Value) {
        match http::request(self.node(site), method, path, body).await {
            Ok((200..300, response)) => (Outcome::Acknowledged(now()), response),
            Ok((status, response)) if status < 500 || response["outcome"] == "refused" => (Outcome::Refused, response),
            Ok((_, response)) => (Outcome::Unknown, response),
            Err(error) if http::is_unsent(&error) => (Outcome::Refused, error.to_string().into()),
            Err(error) => (Outcome::Unknown, error.to_string().into()),
        }
    }

    /// Like [`Self::request`], for one that must succeed. Traces it unless it only reads.
    pub async fn admin(&self, site: Site, method: &str, path: &str, body: &Value) -> Result<Value> {
        let (outcome, response) = self.request(site, method, path, body).await;
        if method != "GET" {
            let detail = &response["detail"];
            let line = format!("{method} {path} {body} at {site:?}: {outcome:?} {detail}");
            self.trace.add("operator", line);
        }
        let has_succeeded = matches!(outcome, Outcome::Acknowledged(_));
        ensure!(has_succeeded, "{method} {path} at {site:?}: {response}");
        Ok(response)
    }
}
