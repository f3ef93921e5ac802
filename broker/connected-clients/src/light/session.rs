//! Tracks the light queues that may have a message for one subscriber.
//!
//! A *pending* name is only a hint: a receive takes it, checks the state and the index, and drops it if there is nothing
//! to deliver. Invariant: a subscribed name with a deliverable message is pending, taken, or ahead of a running scan. A
//! change that happens while the name is taken makes it pending again.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::SetChange;

/// Maximum pending names of a subscriber to all names. Beyond this, a scan of the index finds them.
const PENDING_MAX: usize = 100_000;
/// Maximum waiting receives of a client, and of a whole consumer group that subscribes to all names. A leader does not
/// learn that a receive got its messages elsewhere, so the oldest waiter is released.
const CLIENT_WAITERS_MAX: usize = 32;
const WILDCARD_WAITERS_MAX: usize = 4_096;
/// The pause after a scan, per scanned name, before a recheck starts another. Bounds the share of time spent on scans.
const SCAN_PAUSE_PER_NAME: Duration = Duration::from_millis(1);

/// When a name is due in Unix milliseconds, or 0 for now; then the order of arrival.
type Turn = (i64, u64);

/// Where a scan of all names continues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanPosition {
    pub queue: u32,
    /// The last name that was scanned in that queue, or empty.
    pub after: String,
}

/// One subscriber at one leader.
#[derive(Debug)]
pub struct Session {
    pub consumer_group: String,
    /// Held while the set of names changes, or a page is scanned.
    pub turn: tokio::sync::Mutex<()>,
    work: Mutex<Work>,
}

#[derive(Debug)]
struct Work {
    /// `None` for all names.
    names: Option<BTreeSet<Arc<str>>>,
    /// When the client last changed its set.
    synced_ms: i64,
    used: Instant,
    pending: HashMap<Arc<str>, Turn>,
    by_turn: BTreeMap<Turn, Arc<str>>,
    arrivals: u64,
    waiters: VecDeque<oneshot::Sender<()>>,
    is_closed: bool,
    scan: Option<ScanPosition>,
    /// A name that the running scan may have passed was not made pending.
    must_rescan: bool,
    /// Names that the running scan has passed.
    scanned: u32,
    next_scan: Instant,
}

/// A session that has nothing to do now.
#[derive(Debug)]
pub struct Idle {
    /// Completes on a change. Fails if the waiter was released.
    pub changed: oneshot::Receiver<()>,
    /// When the next pending name is due.
    pub due_ms: Option<i64>,
}

impl Work {
    fn mark(&mut self, name: &str, due_ms: i64) {
        self.arrivals += 1;
        self.mark_turn(name, (due_ms, self.arrivals));
    }

    /// Makes a subscribed name pending. Of two turns, the earlier one stays.
    fn mark_turn(&mut self, name: &str, turn: Turn) {
        if self.pending.get(name).is_some_and(|known| *known <= turn) {
            return;
        }
        let name = match &self.names {
            Some(names) => names.get(name).cloned(),
            None => Some(name.into()),
        };
        let Some(name) = name else { return };
        self.unmark(&name);
        self.pending.insert(name.clone(), turn);
        self.by_turn.insert(turn, name);
        if self.by_turn.first_key_value().is_some_and(|(first, _)| *first == turn) {
            self.wake();
        }
    }

    fn unmark(&mut self, name: &str) {
        if let Some(turn) = self.pending.remove(name) {
            self.by_turn.remove(&turn);
        }
    }

    fn wake(&mut self) {
        for waiter in self.waiters.drain(..) {
            // The receive may have ended.
            let _ = waiter.send(());
        }
    }

    fn start_scan(&mut self) {
        self.must_rescan = self.scan.is_some();
        self.scan.get_or_insert_default();
        self.wake();
    }

    fn scan_position(&self) -> Option<&ScanPosition> {
        self.scan.as_ref().filter(|_| self.pending.len() < PENDING_MAX)
    }
}

impl Session {
    /// Creates a session without names or, with `is_wildcard`, one for all names, which begins with a scan.
    pub(super) fn new(consumer_group: &str, is_wildcard: bool) -> Self {
        let work = Work {
            names: (!is_wildcard).then(BTreeSet::new),
            synced_ms: 0,
            used: Instant::now(),
            pending: HashMap::new(),
            by_turn: BTreeMap::new(),
            arrivals: 0,
            waiters: VecDeque::new(),
            is_closed: false,
            scan: is_wildcard.then(ScanPosition::default),
            must_rescan: false,
            scanned: 0,
            next_scan: Instant::now(),
        };
        Self {
            consumer_group: consumer_group.to_owned(),
            turn: tokio::sync::Mutex::new(()),
            work: Mutex::new(work),
        }
    }

    pub(super) fn touch(&self) {
        self.work.lock().used = Instant::now();
    }

    pub(super) fn unused_for(&self) -> Duration {
        self.work.lock().used.elapsed()
    }

    /// Returns the subscribed names; none for a subscriber to all names.
    pub fn names(&self) -> Vec<Arc<str>> {
        self.work.lock().names.iter().flatten().cloned().collect()
    }

    /// Returns whether the session subscribes to a name.
    pub fn has(&self, name: &str) -> bool {
        self.work.lock().names.as_ref().is_none_or(|names| names.contains(name))
    }

    pub(super) fn pending(&self) -> usize {
        self.work.lock().pending.len()
    }

    /// Returns the names that a change, which the client made at `synced_ms`, removes. A whole set that is older than
    /// another change removes nothing: a node is only repeating it.
    pub fn removed_by(&self, change: SetChange, names: &BTreeSet<String>, synced_ms: i64) -> Vec<Arc<str>> {
        let mut work = self.work.lock();
        let is_newest = synced_ms >= work.synced_ms;
        work.synced_ms = work.synced_ms.max(synced_ms);
        let Some(present) = &work.names else {
            return Vec::new();
        };
        match change {
            SetChange::Remove => names
                .iter()
                .filter_map(|name| present.get(name.as_str()).cloned())
                .collect(),
            SetChange::Replace if is_newest => present
                .iter()
                .filter(|name| !names.contains(&***name))
                .cloned()
                .collect(),
            SetChange::Add | SetChange::Replace => Vec::new(),
        }
    }

    /// Subscribes to a name and makes it pending. Returns whether it is new.
    pub(super) fn add(&self, name: &Arc<str>) -> bool {
        let mut work = self.work.lock();
        let is_new = work.names.as_mut().is_some_and(|names| names.insert(name.clone()));
        work.mark(name, 0);
        is_new
    }

    /// Unsubscribes from a name. Returns whether it was subscribed.
    pub(super) fn remove(&self, name: &str) -> bool {
        let mut work = self.work.lock();
        work.unmark(name);
        work.names.as_mut().is_some_and(|names| names.remove(name))
    }

    /// Reports that a name may have a message.
    pub(super) fn notify(&self, name: &str) {
        let mut work = self.work.lock();
        if work.names.is_none() && work.pending.len() >= PENDING_MAX && !work.pending.contains_key(name) {
            work.start_scan();
        } else {
            work.mark(name, 0);
        }
    }

    /// Checks all subscribed names again. Unless `is_urgent`, a subscriber to all names does so only after a pause.
    pub fn recheck(&self, is_urgent: bool) {
        let mut work = self.work.lock();
        match work.names.clone() {
            Some(names) => names.iter().for_each(|name| work.mark(name, 0)),
            None if is_urgent || (work.scan.is_none() && Instant::now() >= work.next_scan) => work.start_scan(),
            None => {}
        }
    }

    /// Returns where the running scan continues, if there is room for the names that it may find.
    pub fn scan_position(&self) -> Option<ScanPosition> {
        self.work.lock().scan_position().cloned()
    }

    /// Records a page of `count` scanned names, of which `unread` have messages. `next` is `None` after the last page.
    pub fn scanned(&self, count: usize, unread: &[&str], next: Option<ScanPosition>) {
        let mut work = self.work.lock();
        unread.iter().for_each(|name| work.mark(name, 0));
        work.scanned = work.scanned.saturating_add(u32::try_from(count).unwrap_or(u32::MAX));
        work.scan = next;
        if work.scan.is_none() {
            work.next_scan = Instant::now() + SCAN_PAUSE_PER_NAME * std::mem::take(&mut work.scanned);
            if work.must_rescan {
                work.start_scan();
            }
        }
    }

    /// Takes up to `max` names that are due, in the order in which they became due.
    pub fn take(self: &Arc<Self>, max: usize, now_ms: i64) -> Candidates {
        let mut work = self.work.lock();
        let timers = work.by_turn.range((1, 0)..);
        let timers = timers.take_while(|(turn, _)| turn.0 <= now_ms);
        let expired: Vec<Arc<str>> = timers.map(|(_, name)| name.clone()).collect();
        expired.iter().for_each(|name| work.mark(name, 0));
        let due = work.by_turn.range(..(1, 0)).take(max);
        let taken: Vec<(Arc<str>, Turn)> = due.map(|(turn, name)| (name.clone(), *turn)).collect();
        taken.iter().for_each(|(name, _)| work.unmark(name));
        Candidates {
            session: self.clone(),
            taken,
        }
    }

    /// Registers a waiter, unless a name is due or a scan can continue.
    pub fn idle(&self, now_ms: i64) -> Option<Idle> {
        let mut work = self.work.lock();
        let due_ms = work.by_turn.first_key_value().map(|(turn, _)| turn.0);
        if due_ms.is_some_and(|due_ms| due_ms <= now_ms) || work.scan_position().is_some() {
            return None;
        }
        let waiters_max = match work.names {
            Some(_) => CLIENT_WAITERS_MAX,
            None => WILDCARD_WAITERS_MAX,
        };
        if work.waiters.len() >= waiters_max {
            work.waiters.retain(|waiter| !waiter.is_closed());
        }
        if work.waiters.len() >= waiters_max {
            work.waiters.pop_front();
        }
        let (waiter, changed) = oneshot::channel();
        if !work.is_closed {
            work.waiters.push_back(waiter);
        }
        Some(Idle { changed, due_ms })
    }

    /// Releases all waiters and every later one, because the session has ended. A waiter keeps its replica open.
    pub(super) fn close(&self) {
        let mut work = self.work.lock();
        work.is_closed = true;
        work.waiters.clear();
    }
}

/// Names taken from a session. Those that are not resolved get their turns back, also if the receive is cancelled.
#[derive(Debug)]
pub struct Candidates {
    session: Arc<Session>,
    taken: Vec<(Arc<str>, Turn)>,
}

impl Candidates {
    pub fn is_empty(&self) -> bool {
        self.taken.is_empty()
    }

    /// Returns the names that are not resolved yet.
    pub fn names(&self) -> Vec<Arc<str>> {
        self.taken.iter().map(|(name, _)| name.clone()).collect()
    }

    /// Gives a name up until `due_ms` or, with `None`, until its next change. With 0 it goes behind the other due names.
    pub fn resolve(&mut self, name: &str, due_ms: Option<i64>) {
        self.taken.retain(|(taken, _)| **taken != *name);
        if let Some(due_ms) = due_ms {
            self.session.work.lock().mark(name, due_ms.max(0));
        }
    }
}

impl Drop for Candidates {
    fn drop(&mut self) {
        let mut work = self.session.work.lock();
        for (name, turn) in &self.taken {
            work.mark_turn(name, *turn);
        }
    }
}
