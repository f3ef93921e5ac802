//! Holds the sets of names that clients sent to this node, so that it can register them with new leaders.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{LIGHT_SUBSCRIPTIONS_MAX, SUBSCRIBERS_MAX, SetChange, TooManySubscriptions, UNUSED_MAX};

/// Identifies the set of one client.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientKey {
    pub topic: String,
    pub consumer_group: String,
    pub client_id: String,
}

#[derive(Debug)]
struct ClientSet {
    names: BTreeSet<String>,
    /// When the client last changed or repeated the set, by the nodes' common clock.
    synced_ms: i64,
    synced_at: Instant,
    /// Identifies the leaders that know the whole set, if any do.
    registered: Option<u64>,
}

#[derive(Debug, Default)]
struct SetTable {
    sets: BTreeMap<ClientKey, ClientSet>,
    names: usize,
}

#[derive(Debug, Default)]
pub struct ClientSets(Mutex<SetTable>);

impl ClientSets {
    /// Returns the size that a client's set would have after a change. Fails if this node has no room for it.
    pub fn size_after(
        &self,
        key: &ClientKey,
        change: SetChange,
        names: &BTreeSet<String>,
    ) -> Result<usize, TooManySubscriptions> {
        let (table, none) = (self.0.lock(), BTreeSet::new());
        let known = table.sets.get(key);
        let present = known.map_or(&none, |set| &set.names);
        let size = match change {
            SetChange::Add => present.len() + names.difference(present).count(),
            SetChange::Remove => present.len() - names.intersection(present).count(),
            SetChange::Replace => names.len(),
        };
        let is_full = (known.is_none() && table.sets.len() >= SUBSCRIBERS_MAX)
            || (size > present.len() && table.names + size - present.len() > LIGHT_SUBSCRIPTIONS_MAX);
        if is_full { Err(TooManySubscriptions) } else { Ok(size) }
    }

    /// Applies a change. `registered` identifies the leaders that accepted it, if all did.
    pub fn change(
        &self,
        key: &ClientKey,
        change: SetChange,
        names: BTreeSet<String>,
        synced_ms: i64,
        registered: Option<u64>,
    ) {
        let mut table = self.0.lock();
        let set = table.sets.entry(key.clone()).or_insert_with(|| ClientSet {
            names: BTreeSet::new(),
            synced_ms,
            synced_at: Instant::now(),
            registered,
        });
        let before = set.names.len();
        match change {
            SetChange::Add => set.names.extend(names),
            SetChange::Remove => set.names.retain(|name| !names.contains(name)),
            SetChange::Replace => set.names = names,
        }
        // Leaders that got only this change do not know the rest of the set.
        let is_whole = change == SetChange::Replace || set.registered == registered;
        set.registered = registered.filter(|_| is_whole);
        (set.synced_ms, set.synced_at) = (synced_ms, Instant::now());
        let after = set.names.len();
        table.names = table.names + after - before;
    }

    /// Returns whether a client has sent its set to this node.
    pub fn contains(&self, key: &ClientKey) -> bool {
        self.0.lock().sets.contains_key(key)
    }

    /// Returns a set, and when its client last changed it.
    pub fn get(&self, key: &ClientKey) -> Option<(BTreeSet<String>, i64)> {
        let table = self.0.lock();
        table.sets.get(key).map(|set| (set.names.clone(), set.synced_ms))
    }

    /// Records that leaders know the set as of `synced_ms`.
    pub fn set_registered(&self, key: &ClientKey, synced_ms: i64, registered: u64) {
        let mut table = self.0.lock();
        if let Some(set) = table.sets.get_mut(key).filter(|set| set.synced_ms == synced_ms) {
            set.registered = Some(registered);
        }
    }

    /// Removes the sets that their clients no longer repeat. Returns the others, each with the leaders that know it.
    pub fn live(&self) -> Vec<(ClientKey, Option<u64>)> {
        let SetTable { sets, names } = &mut *self.0.lock();
        sets.retain(|_, set| {
            let stays = set.synced_at.elapsed() < UNUSED_MAX;
            *names -= if stays { 0 } else { set.names.len() };
            stays
        });
        sets.iter().map(|(key, set)| (key.clone(), set.registered)).collect()
    }
}
