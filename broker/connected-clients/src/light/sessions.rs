//! Holds the sessions of this node's leaders, and finds the subscribers of a name for apply.
//!
//! A name that nobody subscribes to has no entry. While there is no session, apply pays one atomic load per entry.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use flotilla_state::effects::IndexedName;
use flotilla_state::light;
use parking_lot::Mutex;

use super::session::Session;
use super::{LIGHT_SUBSCRIPTIONS_MAX, SUBSCRIBERS_MAX, TooManySubscriptions, UNUSED_MAX};

/// Identifies a session.
#[derive(Clone, Copy, Debug)]
pub struct SessionKey<'a> {
    pub raft_group: u16,
    pub topic: &'a str,
    pub consumer_group: &'a str,
    /// `None` for the one session of a consumer group that subscribes to all names.
    pub client_id: Option<&'a str>,
}

/// The sessions of one topic in one Raft group.
#[derive(Debug, Default)]
struct TopicSessions {
    /// By consumer group and client id.
    clients: BTreeMap<(String, String), Arc<Session>>,
    /// By consumer group.
    wildcards: BTreeMap<String, Arc<Session>>,
    /// The subscribers of each name, including temporary sessions.
    by_name: HashMap<Arc<str>, Vec<Arc<Session>>>,
}

impl TopicSessions {
    fn get(&self, key: SessionKey<'_>) -> Option<&Arc<Session>> {
        match key.client_id {
            Some(client_id) => self.clients.get(&(key.consumer_group.to_owned(), client_id.to_owned())),
            None => self.wildcards.get(key.consumer_group),
        }
    }

    fn add(&mut self, session: &Arc<Session>, name: &str) -> bool {
        let name: Arc<str> = name.into();
        let is_new = session.add(&name);
        if is_new {
            self.by_name.entry(name).or_default().push(session.clone());
        }
        is_new
    }

    fn remove(&mut self, session: &Arc<Session>, name: &str) -> bool {
        if let Some(subscribers) = self.by_name.get_mut(name) {
            subscribers.retain(|other| !Arc::ptr_eq(other, session));
            if subscribers.is_empty() {
                self.by_name.remove(name);
            }
        }
        session.remove(name)
    }

    fn subscribers(&self, name: &str) -> impl Iterator<Item = &Arc<Session>> {
        let named = self.by_name.get(name).into_iter().flatten();
        named.chain(self.wildcards.values())
    }
}

#[derive(Debug, Default)]
struct SessionTable {
    groups: BTreeMap<u16, BTreeMap<String, TopicSessions>>,
    /// The number of names that clients subscribe to.
    subscriptions: usize,
}

impl SessionTable {
    fn topic(&mut self, raft_group: u16, topic: &str) -> Option<&mut TopicSessions> {
        self.groups.get_mut(&raft_group)?.get_mut(topic)
    }

    fn topic_or_new(&mut self, raft_group: u16, topic: &str) -> &mut TopicSessions {
        let topics = self.groups.entry(raft_group).or_default();
        topics.entry(topic.to_owned()).or_default()
    }
}

/// The sessions of all Raft groups that this node leads.
#[derive(Debug, Default)]
pub struct LightSessions {
    table: Mutex<SessionTable>,
    /// The number of sessions, readable without the lock. Apply loads it after its change, so a session that is counted
    /// before it checks for messages misses none.
    count: AtomicUsize,
}

impl LightSessions {
    fn admit(&self) -> Result<(), TooManySubscriptions> {
        if self.count.load(Ordering::Relaxed) >= SUBSCRIBERS_MAX {
            return Err(TooManySubscriptions);
        }
        self.count.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }

    /// Returns a session, which is created if it does not exist, and renews it.
    pub fn open(&self, key: SessionKey<'_>) -> Result<Arc<Session>, TooManySubscriptions> {
        let mut table = self.table.lock();
        let topic = table.topic_or_new(key.raft_group, key.topic);
        if let Some(session) = topic.get(key) {
            session.touch();
            return Ok(session.clone());
        }
        self.admit()?;
        let session = Arc::new(Session::new(key.consumer_group, key.client_id.is_none()));
        let consumer_group = key.consumer_group.to_owned();
        match key.client_id {
            Some(client_id) => topic
                .clients
                .insert((consumer_group, client_id.to_owned()), session.clone()),
            None => topic.wildcards.insert(consumer_group, session.clone()),
        };
        Ok(session)
    }

    /// Returns a session if it exists, without renewing it.
    pub fn get(&self, key: SessionKey<'_>) -> Option<Arc<Session>> {
        self.table.lock().topic(key.raft_group, key.topic)?.get(key).cloned()
    }

    /// Subscribes one request to one name. The client id of `key` is ignored.
    pub fn open_temporary(
        &self,
        key: SessionKey<'_>,
        name: &str,
    ) -> Result<TemporarySession<'_>, TooManySubscriptions> {
        let mut table = self.table.lock();
        self.admit()?;
        let session = Arc::new(Session::new(key.consumer_group, false));
        table.topic_or_new(key.raft_group, key.topic).add(&session, name);
        Ok(TemporarySession {
            session,
            sessions: self,
            raft_group: key.raft_group,
            topic: key.topic.to_owned(),
            name: name.to_owned(),
        })
    }

    /// Changes the names of a client's session, if that exists. Added names become pending even if they are not new.
    pub fn change(&self, key: SessionKey<'_>, added: &[&str], removed: &[&str]) -> Result<(), TooManySubscriptions> {
        let mut table = self.table.lock();
        let room = LIGHT_SUBSCRIPTIONS_MAX.saturating_sub(table.subscriptions);
        let Some(topic) = table.topic(key.raft_group, key.topic) else {
            return Ok(());
        };
        let Some(session) = topic.get(key).cloned() else {
            return Ok(());
        };
        if added.iter().filter(|name| !session.has(name)).count() > room {
            return Err(TooManySubscriptions);
        }
        let removed = removed.iter().filter(|name| topic.remove(&session, name)).count();
        let added = added.iter().filter(|name| topic.add(&session, name)).count();
        table.subscriptions = table.subscriptions + added - removed;
        Ok(())
    }

    /// Returns whether any session exists.
    pub fn is_in_use(&self) -> bool {
        self.count.load(Ordering::SeqCst) > 0
    }

    /// Reports the messages that an entry stored, and the topic and scoped group of each consumer state that it changed.
    pub fn notify(&self, raft_group: u16, stored: &[IndexedName], consumers: &[(String, String)]) {
        let table = self.table.lock();
        let Some(topics) = table.groups.get(&raft_group) else {
            return;
        };
        for IndexedName { topic, name, .. } in stored {
            let subscribers = topics.get(&**topic).into_iter();
            for session in subscribers.flat_map(|topic| topic.subscribers(name)) {
                session.notify(name);
            }
        }
        for (topic, group) in consumers {
            if let (Some(topic), (consumer_group, Some(name))) = (topics.get(topic), light::split(group)) {
                let subscribers = topic.subscribers(name);
                for session in subscribers.filter(|session| session.consumer_group == consumer_group) {
                    session.notify(name);
                }
            }
        }
    }

    /// Makes the sessions of a topic, or only those of one consumer group, check all their names again.
    pub fn recheck(&self, raft_group: u16, topic: &str, consumer_group: Option<&str>) {
        let mut table = self.table.lock();
        let Some(topic) = table.topic(raft_group, topic) else {
            return;
        };
        let is_meant = |session: &&Arc<Session>| consumer_group.is_none_or(|name| session.consumer_group == name);
        for (name, subscribers) in &topic.by_name {
            for session in subscribers.iter().filter(is_meant) {
                session.notify(name);
            }
        }
        for session in topic.wildcards.values().filter(is_meant) {
            session.recheck(true);
        }
    }

    /// Returns the consumer group and client id of up to `max` subscribers of a name.
    pub fn subscribers_of(&self, raft_group: u16, topic: &str, name: &str, max: usize) -> Vec<(String, String)> {
        let mut table = self.table.lock();
        let Some(topic) = table.topic(raft_group, topic) else {
            return Vec::new();
        };
        let clients = topic.clients.iter().filter(|(_, session)| session.has(name));
        clients.map(|(client, _)| client.clone()).take(max).collect()
    }

    /// Ends the sessions that were not used for [`UNUSED_MAX`].
    pub fn expire(&self) {
        self.end_if(|_, session| session.unused_for() >= UNUSED_MAX);
    }

    /// Ends the sessions of a Raft group that this node no longer leads.
    pub fn end_group(&self, raft_group: u16) {
        self.end_if(|number, _| number == raft_group);
        // Only temporary sessions are left. Their requests end them.
        let table = self.table.lock();
        let topics = table.groups.get(&raft_group).into_iter().flat_map(BTreeMap::values);
        for session in topics.flat_map(|topic| topic.by_name.values().flatten()) {
            session.close();
        }
    }

    fn end_if(&self, has_ended: impl Fn(u16, &Session) -> bool) {
        let mut table = self.table.lock();
        let mut unsubscribed = 0;
        for (number, topics) in &mut table.groups {
            for topic in topics.values_mut() {
                let mut ended = Vec::new();
                let mut stays = |session: &Arc<Session>| {
                    let ends = has_ended(*number, session);
                    ended.extend(ends.then(|| session.clone()));
                    !ends
                };
                topic.clients.retain(|_, session| stays(session));
                topic.wildcards.retain(|_, session| stays(session));
                for session in ended {
                    let names = session.names();
                    unsubscribed += names.iter().filter(|name| topic.remove(&session, name)).count();
                    session.close();
                    self.count.fetch_sub(1, Ordering::SeqCst);
                }
            }
            topics.retain(|_, topic| topic.clients.len() + topic.wildcards.len() + topic.by_name.len() > 0);
        }
        table.subscriptions -= unsubscribed;
    }

    /// Returns the number of names that clients subscribe to at this node's leaders.
    pub fn subscriptions(&self) -> usize {
        self.table.lock().subscriptions
    }

    /// Returns the number of names that may have a message for a subscriber.
    pub fn pending(&self) -> usize {
        let table = self.table.lock();
        let topics = table.groups.values().flat_map(BTreeMap::values);
        let sessions = topics.flat_map(|topic| topic.clients.values().chain(topic.wildcards.values()));
        sessions.map(|session| session.pending()).sum()
    }
}

/// A session that ends when it is dropped.
#[derive(Debug)]
pub struct TemporarySession<'a> {
    pub session: Arc<Session>,
    sessions: &'a LightSessions,
    raft_group: u16,
    topic: String,
    name: String,
}

impl Drop for TemporarySession<'_> {
    fn drop(&mut self) {
        let mut table = self.sessions.table.lock();
        if let Some(topic) = table.topic(self.raft_group, &self.topic) {
            topic.remove(&self.session, &self.name);
        }
        self.sessions.count.fetch_sub(1, Ordering::SeqCst);
    }
}
