//! Tests lanes against a seeded model: Raft groups that are sealed, open late, lose their leader, are busy or respond
//! in any order, and clients that disconnect.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;

use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

#[derive(Default)]
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn leads(node: &str, term: u64) -> Leadership {
    Leadership {
        term,
        leader: Some(Arc::from(node)),
        is_leader: false,
    }
}

/// Tries to start a send on the route to one group. Returns true if it started.
fn asks(ticket: &mut LaneTicket, raft_group: u16) -> bool {
    asks_over(ticket, raft_group, 1)
}

fn number(connection: u64) -> NonZeroU64 {
    NonZeroU64::new(connection).expect("counted from 1")
}

fn asks_over(ticket: &mut LaneTicket, raft_group: u16, connection: u64) -> bool {
    poll(ticket, Some((raft_group, &leads("n1", 1), number(connection)))) == Poll::Ready(Ok(()))
}

fn poll(ticket: &mut LaneTicket, route: Option<SendRoute<'_>>) -> Poll<Result<(), LaneError>> {
    ticket.poll_start(&Context::from_waker(Waker::noop()), route)
}

#[test]
fn sends_in_flight_on_the_old_connection_precede_sends_on_a_new_one() {
    let lanes = Lanes::default();
    let (mut first, mut second) = (lanes.ticket("T", 1), lanes.ticket("T", 1));
    assert!(asks_over(&mut first, 1, 1));
    assert_eq!(first.connection(), Some(number(1)));
    assert!(!asks_over(&mut second, 1, 2));
    // Its outcome is unknown, so it is retried.
    first.requeue(false);
    assert!(!asks_over(&mut second, 1, 2));
    assert!(asks_over(&mut first, 1, 2));
    first.mark_stored();
    assert!(asks_over(&mut second, 1, 2));
}

#[test]
fn sends_to_same_target_do_not_wait() {
    let lanes = Lanes::default();
    let mut tickets: Vec<_> = (0..100).map(|_| lanes.ticket("T", 1)).collect();
    assert!(tickets.iter_mut().all(|ticket| asks(ticket, 1)));
    let mut elsewhere = lanes.ticket("T", 1);
    assert!(!asks(&mut elsewhere, 2));
    let mut other_queue = lanes.ticket("T", 2);
    assert!(asks(&mut other_queue, 2));
    drop(tickets);
    assert!(asks(&mut elsewhere, 2));
    drop((elsewhere, other_queue));
    assert!(lanes.table.lock().lanes.is_empty());
}

#[test]
fn after_rejection_first_send_is_retried_alone_before_the_rest() {
    let lanes = Lanes::default();
    let mut tickets: Vec<_> = (0..4).map(|_| lanes.ticket("T", 1)).collect();
    tickets[..3].iter_mut().for_each(|ticket| assert!(asks(ticket, 1)));
    // The second is rejected first, and waits for the first.
    tickets[1].requeue(true);
    assert!(!asks(&mut tickets[1], 2));
    assert!(!asks(&mut tickets[3], 2), "one that is new waits, too");
    tickets[0].requeue(true);
    assert!(!asks(&mut tickets[0], 2), "the third is still in flight");
    tickets[2].requeue(true);
    assert!(asks(&mut tickets[0], 2));
    assert!(tickets[0].is_alone());
    assert!(!asks(&mut tickets[1], 2));
    tickets.remove(0).mark_stored();
    for ticket in &mut tickets {
        assert!(asks(ticket, 2));
        assert!(!ticket.is_alone());
    }
}

#[test]
fn overtaken_send_is_retried_only_if_its_outcome_is_unknown() {
    let lanes = Lanes::default();
    let (mut first, mut second) = (lanes.ticket("T", 1), lanes.ticket("T", 1));
    assert!(asks(&mut first, 1) && asks(&mut second, 1));
    second.mark_stored();
    first.requeue(true);
    assert_eq!(poll(&mut first, None), Poll::Ready(Err(LaneError::Overtaken)));

    // A send with an unknown outcome is retried: it is deduplicated if it was stored.
    let (mut first, mut second) = (lanes.ticket("U", 1), lanes.ticket("U", 1));
    assert!(asks(&mut first, 1) && asks(&mut second, 1));
    second.mark_stored();
    first.requeue(false);
    assert!(asks(&mut first, 1));
}

#[test]
fn held_send_blocks_later_sends_until_dispatched_or_dropped() {
    let lanes = Lanes::default();
    let (mut first, mut second) = (lanes.ticket("T", 1), lanes.ticket("T", 1));
    assert!(asks(&mut first, 1));
    first.hold();
    assert!(!asks(&mut second, 1));
    first.mark_dispatched();
    assert!(asks(&mut second, 1));
    first.hold();
    let mut third = lanes.ticket("T", 1);
    assert!(!asks(&mut third, 1));
    drop(first);
    assert!(asks(&mut third, 1));
}

#[test]
fn dispatching_a_send_does_not_release_hold_of_another() {
    let lanes = Lanes::default();
    let [mut first, mut second, mut third, mut fourth] = std::array::from_fn(|_| lanes.ticket("T", 1));
    assert!(asks(&mut first, 1) && asks(&mut second, 1));
    first.hold();
    second.hold();
    second.mark_dispatched();
    assert!(asks(&mut third, 1));
    third.hold();
    first.mark_dispatched();
    assert!(!asks(&mut fourth, 1));
}

#[test]
fn waiting_sends_per_lane_are_bounded() {
    let lanes = Lanes::default();
    let mut first = lanes.ticket("T", 1);
    assert!(asks(&mut first, 1));
    let mut waiting: Vec<_> = (0..WAITING_MAX).map(|_| lanes.ticket("T", 1)).collect();
    assert!(waiting.iter_mut().all(|ticket| !asks(ticket, 2)));
    let mut last = lanes.ticket("T", 1);
    assert_eq!(poll(&mut last, None), Poll::Ready(Err(LaneError::Full)));
}

/// The state of a send in the model.
enum Step {
    /// It has not begun, or it was woken.
    Asks,
    Waits,
    InFlight,
    /// Its pending response: whether it is stored.
    Answered(bool),
    Ended,
}

struct Send {
    ticket: Option<LaneTicket>,
    step: Step,
    woken: Arc<Flag>,
}

/// One queue: the group that takes its messages, or will once it is open, and what arrives there.
struct Model {
    owner: u16,
    open: bool,
    term: u64,
    /// Known only from a redirect.
    hearsay: bool,
    /// By route, in order.
    inbox: VecDeque<(u16, u64, usize)>,
    stored: Vec<usize>,
}

impl Model {
    fn arrive(&mut self, random: &mut StdRng, sends: &mut [Send]) {
        let Some((group, term, number)) = self.inbox.pop_front() else {
            return;
        };
        if !matches!(sends[number].step, Step::InFlight) {
            // Its client went away; it may be stored all the same.
            if group == self.owner && self.open && term == self.term {
                self.stored.push(number);
            }
            return;
        }
        let busy = random.random_ratio(1, 50);
        let takes = group == self.owner && self.open && term == self.term && !busy;
        if takes {
            self.stored.push(number);
        }
        sends[number].step = Step::Answered(takes);
    }
}

/// Runs `count` sends. Returns how many were stored and how many were rejected.
fn run(seed: u64, count: usize) -> (usize, usize) {
    let mut random = StdRng::seed_from_u64(seed);
    let lanes = Lanes::default();
    let mut model = Model {
        owner: 1,
        open: true,
        term: 1,
        hearsay: false,
        inbox: VecDeque::new(),
        stored: Vec::new(),
    };
    let mut sends: Vec<Send> = Vec::new();
    let (mut refused, mut steps, mut gone) = (0, 0, Vec::new());
    loop {
        steps += 1;
        assert!(steps < 200_000, "seed {seed}: nobody gets on");
        // After a while the faults stop, and all sends must end.
        let calm = steps > 4_000;
        match random.random_range(0..100) {
            0 if !calm => {
                model.owner += 1;
                (model.open, model.hearsay) = (false, true);
            }
            1 if !calm => model.term += 1,
            2..6 => model.open = true,
            6..12 if sends.len() < count => sends.push(Send {
                ticket: Some(lanes.ticket("T", 0)),
                step: Step::Asks,
                woken: Arc::default(),
            }),
            12..60 => model.arrive(&mut random, &mut sends),
            60 if !calm => {
                if let Some(number) = (0..sends.len()).choose(&mut random)
                    && !matches!(sends[number].step, Step::Asks | Step::Ended)
                {
                    sends[number].ticket = None;
                    sends[number].step = Step::Ended;
                    gone.push(number);
                }
            }
            _ => {}
        }
        // New sends start in arrival order; wake-ups and responses come in any order.
        let ready = |send: &Send| match send.step {
            Step::Asks | Step::Answered(_) => true,
            Step::Waits => send.woken.0.load(Ordering::Relaxed),
            _ => false,
        };
        let first_new = sends.iter().position(|send| matches!(send.step, Step::Asks));
        let eligible = (0..sends.len()).filter(|number| {
            ready(&sends[*number]) && (first_new == Some(*number) || !matches!(sends[*number].step, Step::Asks))
        });
        if let Some(number) = eligible.choose(&mut random) {
            let send = &mut sends[number];
            let mut ticket = send.ticket.take().expect("it has not ended");
            if let Step::Answered(stored) = send.step {
                if stored {
                    model.hearsay = false;
                    ticket.mark_stored();
                    send.step = Step::Ended;
                    continue;
                }
                ticket.requeue(true);
            }
            send.woken.0.store(false, Ordering::Relaxed);
            let seen = leads("n", model.term);
            let way = (!model.hearsay).then_some((model.owner, &seen, NonZeroU64::MIN));
            let waker = Waker::from(send.woken.clone());
            let goes_at_once =
                matches!(send.step, Step::Asks) && random.random_ratio(1, 2) && ticket.try_start_pipelined(way);
            let turn = match goes_at_once {
                true => Poll::Ready(Ok(())),
                false => ticket.poll_start(&Context::from_waker(&waker), way),
            };
            send.step = match turn {
                Poll::Pending => Step::Waits,
                Poll::Ready(Ok(())) => {
                    model.inbox.push_back((model.owner, model.term, number));
                    Step::InFlight
                }
                Poll::Ready(Err(barred)) => {
                    assert_eq!(barred, LaneError::Overtaken);
                    refused += 1;
                    Step::Ended
                }
            };
            if !matches!(send.step, Step::Ended) {
                send.ticket = Some(ticket);
            }
        }
        if sends.len() == count && sends.iter().all(|send| matches!(send.step, Step::Ended)) {
            break;
        }
    }
    let stored = model.stored.iter().filter(|number| !gone.contains(number));
    let stored: Vec<usize> = stored.copied().collect();
    assert!(stored.is_sorted_by(|a, b| a < b), "seed {seed}: {stored:?}");
    assert_eq!(stored.len() + refused + gone.len(), count, "seed {seed}");
    assert!(lanes.table.lock().lanes.is_empty());
    (stored.len(), refused)
}

#[test]
fn sends_stay_ordered_and_complete_under_random_faults() {
    let (mut stored, mut refused) = (0, 0);
    for seed in 0..500 {
        let run = run(seed, 200);
        stored += run.0;
        refused += run.1;
    }
    assert!(
        stored > 50 * refused && refused > 0,
        "{stored} stored, {refused} refused"
    );
}
