//! Keeps a connection's sends to each queue in order, even when some are retried after a queue move or a leader change.
//!
//! The sends of one connection to one queue form a *lane*. They are pipelined as long as they all take the same route:
//! one connection to one leader of one Raft group, which processes them in arrival order. A send that would take
//! another route, or that follows a send that must be retried, waits for the responses to the sends ahead of it. After
//! a rejection the first retry goes alone, and the rest follow once it is stored, because a node that rejected one send
//! may accept the next.
//!
//! Invariants: a send that was definitely not stored is not retried once a later send of its lane is stored; its client
//! gets the rejection instead. A waiting send is released by the sends ahead of it. Every send ends with a response,
//! with a timeout, or with its connection. Waiting sends are bounded, because each is a request in flight of the
//! connection.
//!
//! The requests of a connection are futures of one task, so it is enough to dispatch a released send before awaiting
//! it. A send that another task dispatches holds its lane until then.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use flotilla_raft_store::leadership::Leadership;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::REQUESTS_IN_FLIGHT_MAX;

/// Maximum waiting sends per lane. All requests of a connection may be for one queue.
pub const WAITING_MAX: usize = REQUESTS_IN_FLIGHT_MAX;

/// The route of a send: a Raft group, its leader and term, and the connection to that node. Sends in flight on a route
/// that has ended are retried, and no new send may take the next route before them.
pub type SendRoute<'a> = (u16, &'a Leadership, NonZeroU64);

/// Why a send must not be attempted again. It is definitely not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LaneError {
    /// It was rejected, and a later send is already stored.
    Overtaken,
    /// Too many sends wait ahead of it.
    Full,
}

/// The lanes of one connection.
#[derive(Debug, Default)]
pub struct Lanes {
    table: Arc<Mutex<LaneTable>>,
}

#[derive(Debug, Default)]
struct LaneTable {
    next_number: u64,
    /// Keyed by a hash of topic and queue. Queues that collide share a lane, which costs time but preserves order.
    lanes: BTreeMap<u64, Lane>,
}

#[derive(Debug, Default)]
struct Lane {
    in_flight: usize,
    /// The route that the sends in flight share, or `None` if one send goes alone.
    route: Option<(u16, Leadership, NonZeroU64)>,
    /// A send was rejected, and no send that went alone has been stored since.
    recovering: bool,
    /// The send in flight that has not been dispatched yet.
    held_by: Option<u64>,
    /// The newest stored send.
    stored: Option<u64>,
    waiting: BTreeMap<u64, Option<Waker>>,
}

impl Lane {
    fn can_start(&self, number: u64, route: Option<SendRoute<'_>>) -> bool {
        let is_first = self.waiting.first_key_value().is_none_or(|(first, _)| *first >= number);
        let same_route = || {
            let known = self.route.as_ref();
            let known = known.map(|(group, leadership, connection)| (*group, leadership, *connection));
            !self.recovering && known.is_some() && known == route
        };
        is_first && self.held_by.is_none() && (self.in_flight == 0 || same_route())
    }

    /// Marks a send as in flight. Returns the connection that it must use, or `None` if it goes alone.
    fn start(&mut self, number: u64, route: Option<SendRoute<'_>>) -> Option<NonZeroU64> {
        self.waiting.remove(&number);
        if self.in_flight == 0 {
            let known = route.filter(|_| !self.recovering);
            self.route = known.map(|(group, leadership, connection)| (group, leadership.clone(), connection));
        }
        self.in_flight += 1;
        self.wake_first();
        self.route.as_ref().map(|(_, _, connection)| *connection)
    }

    fn wait(&mut self, number: u64, waker: Option<Waker>) -> Result<(), LaneError> {
        if self.waiting.len() >= WAITING_MAX && !self.waiting.contains_key(&number) {
            return Err(LaneError::Full);
        }
        self.waiting.insert(number, waker);
        Ok(())
    }

    fn finish(&mut self, number: u64) {
        self.in_flight -= 1;
        if self.held_by == Some(number) {
            self.held_by = None;
        }
    }

    /// Wakes the oldest waiting send, which may be able to start now.
    fn wake_first(&mut self) {
        if let Some(waker) = self.waiting.first_entry().and_then(|mut first| first.get_mut().take()) {
            waker.wake();
        }
    }

    fn is_empty(&self) -> bool {
        self.in_flight == 0 && self.waiting.is_empty()
    }
}

impl LaneTable {
    fn take_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }
}

impl Lanes {
    /// Creates a ticket for a send to a queue. Its order is fixed once it is enqueued or started.
    pub fn ticket(&self, topic: &str, queue: u32) -> LaneTicket {
        LaneTicket {
            table: self.table.clone(),
            key: xxh3_64_with_seed(topic.as_bytes(), queue.into()),
            number: 0,
            state: TicketState::Unqueued,
            holds: false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TicketState {
    Unqueued,
    Waiting {
        /// It was rejected, so it must not be stored after a later send.
        refused: bool,
    },
    InFlight {
        /// The connection that it must use, or `None` if it goes alone.
        connection: Option<NonZeroU64>,
    },
    Stored {
        alone: bool,
    },
}

/// One send's slot in its lane, released when dropped.
#[derive(Debug)]
pub struct LaneTicket {
    table: Arc<Mutex<LaneTable>>,
    key: u64,
    number: u64,
    state: TicketState,
    /// The send is in flight but not dispatched yet. Most sends never hold their lane, which saves a lock.
    holds: bool,
}

impl LaneTicket {
    /// Adds the send to its lane without starting it.
    pub fn enqueue(&mut self) -> Result<(), LaneError> {
        if self.state != TicketState::Unqueued {
            return Ok(());
        }
        let mut table = self.table.lock();
        self.number = table.take_number();
        let waits = table.lanes.entry(self.key).or_default().wait(self.number, None);
        if waits.is_ok() {
            self.state = TicketState::Waiting { refused: false };
        }
        waits
    }

    /// Adds the send to its lane and starts it on `route` if it can be pipelined. Otherwise it waits, and this returns
    /// false.
    pub fn try_start_pipelined(&mut self, route: Option<SendRoute<'_>>) -> bool {
        debug_assert_eq!(self.state, TicketState::Unqueued, "the ticket must not be enqueued yet");
        let mut table = self.table.lock();
        self.number = table.take_number();
        let lane = table.lanes.entry(self.key).or_default();
        let can_start = route.is_some() && !lane.recovering && lane.can_start(self.number, route);
        if can_start {
            let connection = lane.start(self.number, route);
            self.state = TicketState::InFlight { connection };
        } else if lane.wait(self.number, None).is_ok() {
            self.state = TicketState::Waiting { refused: false };
        }
        can_start
    }

    /// Starts the send on `route` if its lane allows that now. A send whose route is uncertain (`None`) goes alone.
    pub fn try_start(&mut self, route: Option<SendRoute<'_>>) -> bool {
        let mut table = self.table.lock();
        if self.state == TicketState::Unqueued {
            let number = table.take_number();
            let lane = table.lanes.entry(self.key).or_default();
            if !lane.can_start(number, route) {
                // It is enqueued when it starts to wait.
                return false;
            }
            self.number = number;
            let connection = lane.start(number, route);
            self.state = TicketState::InFlight { connection };
            return true;
        }
        let Some(lane) = table.lanes.get_mut(&self.key) else {
            return false;
        };
        let can_start = self.overtaken(lane).is_none() && lane.can_start(self.number, route);
        if can_start {
            let connection = lane.start(self.number, route);
            self.state = TicketState::InFlight { connection };
        }
        can_start
    }

    /// Like [`LaneTicket::try_start`], but registers a waker for when another attempt may succeed.
    pub fn poll_start(&mut self, context: &Context<'_>, route: Option<SendRoute<'_>>) -> Poll<Result<(), LaneError>> {
        if let Err(barred) = self.enqueue() {
            return Poll::Ready(Err(barred));
        }
        if self.try_start(route) {
            return Poll::Ready(Ok(()));
        }
        let mut table = self.table.lock();
        let lane = table.lanes.entry(self.key).or_default();
        if let Some(barred) = self.overtaken(lane) {
            return Poll::Ready(Err(barred));
        }
        lane.waiting.insert(self.number, Some(context.waker().clone()));
        Poll::Pending
    }

    fn overtaken(&self, lane: &Lane) -> Option<LaneError> {
        let is_late = self.state == TicketState::Waiting { refused: true } && lane.stored > Some(self.number);
        is_late.then_some(LaneError::Overtaken)
    }

    /// Returns true if this is the lane's only send in flight, so that delaying it cannot reorder sends.
    pub fn is_alone(&self) -> bool {
        self.state == TicketState::InFlight { connection: None }
    }

    /// Returns the connection that this send must share with the other sends in flight.
    pub fn connection(&self) -> Option<NonZeroU64> {
        match self.state {
            TicketState::InFlight { connection } => connection,
            _ => None,
        }
    }

    /// Blocks later sends until [`LaneTicket::mark_dispatched`], while this one waits in a pool or for a connection.
    pub fn hold(&mut self) {
        self.holds = true;
        self.in_lane(|number, lane| lane.held_by = Some(number));
    }

    /// Releases the hold on the lane after the send is dispatched.
    pub fn mark_dispatched(&mut self) {
        if !std::mem::take(&mut self.holds) {
            return;
        }
        self.in_lane(|number, lane| {
            // A later send may hold the lane by now.
            lane.held_by.take_if(|holder| *holder == number);
            lane.wake_first();
        });
    }

    /// Queues the send for a retry, ahead of later sends. `refused` means that it is definitely not stored.
    pub fn requeue(&mut self, refused: bool) {
        if !matches!(self.state, TicketState::InFlight { .. }) {
            return;
        }
        self.in_lane(|number, lane| {
            lane.finish(number);
            lane.recovering = true;
            lane.waiting.insert(number, None);
            lane.wake_first();
        });
        (self.state, self.holds) = (TicketState::Waiting { refused }, false);
    }

    /// Completes the send as stored.
    pub fn mark_stored(mut self) {
        if let TicketState::InFlight { connection } = self.state {
            let alone = connection.is_none();
            self.state = TicketState::Stored { alone };
        }
    }

    fn in_lane(&mut self, change: impl FnOnce(u64, &mut Lane)) {
        if let Some(lane) = self.table.lock().lanes.get_mut(&self.key) {
            change(self.number, lane);
        }
    }
}

impl Drop for LaneTicket {
    fn drop(&mut self) {
        if self.state == TicketState::Unqueued {
            return;
        }
        let mut table = self.table.lock();
        let Entry::Occupied(mut entry) = table.lanes.entry(self.key) else {
            return;
        };
        let lane = entry.get_mut();
        match self.state {
            TicketState::Unqueued => {}
            TicketState::Waiting { .. } => drop(lane.waiting.remove(&self.number)),
            TicketState::InFlight { .. } => lane.finish(self.number),
            TicketState::Stored { alone } => {
                lane.finish(self.number);
                lane.stored = lane.stored.max(Some(self.number));
                lane.recovering &= !alone;
            }
        }
        lane.wake_first();
        if lane.is_empty() {
            entry.remove();
        }
    }
}

#[cfg(test)]
#[path = "lanes_test.rs"]
mod tests;
