//! Models one queue that moves between Raft groups, using the real state machines of the broker and the controllers.
//!
//! The leader that executes a move (`broker/tasks/src/queue_moves.rs`) is modelled with minimal assumptions. It may
//! take a step whenever it has once received the response that the step needs, however long ago, even if it no longer
//! leads. It may cancel a move at any time, and its assignments may come from arbitrarily stale metadata. Messages are
//! appended and trimmed between the steps.

mod controllers;
mod group;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use controllers::Controllers;
use flotilla_broker::state::{Command, MoveStep, QueueState, Reply, SegmentOpening};
use flotilla_broker::{lacking, settings_of};
use flotilla_controller::queue_move::{MoveOutcome, QueueMove};
use flotilla_controller::state::Command as ControllerCommand;
use group::Group;
use stateright::{Model, Property};

const TOPIC: &str = "T";
const QUEUE: u32 = 0;
/// A reader that is sent on more often goes round in circles.
const HOPS_MAX: usize = 8;

/// Bounds on the state space.
#[derive(Clone, Copy, Debug)]
pub struct Moves {
    /// Raft groups.
    pub groups: u16,
    /// Number of requested moves.
    pub moves: usize,
    /// Number of messages sent.
    pub messages: i64,
    /// Number of times that a group removes all its messages.
    pub trims: u8,
    /// A deliberate bug that the checker must find: the new group opens the queue before the old one has sealed it.
    pub opens_too_early: bool,
}

/// What leaders of the old group have heard of a move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Heard {
    is_reserved: bool,
    is_barred: bool,
    /// Where the segment ended, and what the new group is told.
    sealed: Option<(i64, Bytes)>,
    is_opened: bool,
    is_delivered: bool,
}

/// The global state of the model.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct World {
    controllers: Arc<Controllers>,
    /// By number, from 1 on.
    groups: Vec<Arc<Group>>,
    /// By the generation that the move opens.
    heard: BTreeMap<u32, Heard>,
    /// Messages that were acknowledged.
    messages: i64,
    /// For each of these messages, in order, whether it was removed.
    removed: Vec<bool>,
    trims: u8,
    /// A message was not put behind the last one.
    is_out_of_order: bool,
}

/// One step. A move is identified by the generation that it opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    /// Somebody asks for a move.
    Ask {
        /// Where to.
        to: u16,
    },
    /// A message comes to a group.
    Send {
        /// Which.
        group: u16,
    },
    /// A group removes its messages.
    Trim {
        /// Which.
        group: u16,
    },
    /// A group logs what metadata of some age assigns to it.
    Assign {
        /// Which.
        group: u16,
        /// The topic's version in that metadata.
        version: usize,
    },
    /// The new group logs that it may open the generation.
    Reserve(u32),
    /// The old group gives the move up.
    GiveUp(u32),
    /// The new group hears of that.
    HearGivenUp(u32),
    /// The controllers hear of that.
    EndGivenUp(u32),
    /// The new group gives up what it reserved, because the move has ended otherwise.
    Forget(u32),
    /// The old group ends its segment.
    Seal(u32),
    /// The new group opens the next one.
    Open(u32),
    /// The old group logs that it heard so.
    Note(u32),
    /// The controllers hear of that.
    EndOpened(u32),
    /// The controllers strike a segment without messages off.
    Drop {
        /// Whose leader says so.
        group: u16,
        /// The segment.
        generation: u32,
    },
    /// A group forgets segments that the controllers do not list any more.
    ForgetSegments {
        /// Which.
        group: u16,
    },
}

fn step(wanted: &QueueMove) -> MoveStep {
    MoveStep {
        topic: wanted.topic.clone(),
        uid: wanted.topic_id,
        queue: wanted.queue,
        generation: wanted.generation,
    }
}

impl World {
    fn group(&self, number: u16) -> &Arc<Group> {
        &self.groups[usize::from(number) - 1]
    }

    fn numbers(&self) -> impl Iterator<Item = u16> + use<> {
        1..=u16::try_from(self.groups.len()).expect("a few groups")
    }

    /// Has a group log a command; true if it was carried out, now or before.
    fn log(&mut self, number: u16, command: &Command) -> bool {
        let (reply, next) = self.group(number).log(command);
        self.groups[usize::from(number) - 1] = next;
        !matches!(reply, Reply::Refused(_))
    }

    fn end(&mut self, id: u64, outcome: MoveOutcome) {
        let command = ControllerCommand::EndMove { id, outcome, now_ms: 1 };
        self.controllers = self.controllers.log(command).1;
    }

    fn move_to(&self, generation: u32) -> (u64, QueueMove) {
        let mut moves = self.controllers.moves();
        let found = moves.find(|(_, known)| known.generation == generation);
        let (id, known) = found.expect("it was asked for");
        (id, known.clone())
    }

    fn send(&mut self, number: u16) {
        let (reply, next) = self.group(number).send();
        self.groups[usize::from(number) - 1] = next;
        if let Reply::Appended { queue_offset, .. } = reply {
            self.is_out_of_order |= queue_offset != self.messages;
            self.messages += 1;
            self.removed.push(false);
        }
    }

    fn trim(&mut self, number: u16) {
        let group = Arc::clone(self.group(number));
        let here = group.state.topics.get(TOPIC).into_iter().flat_map(|topic| {
            let sealed = topic.sealed_of(QUEUE).map(|sealed| &sealed.queue);
            sealed.chain(topic.queue(QUEUE))
        });
        for segment in here {
            for offset in segment.min_offset..segment.max_offset {
                // Another check finds messages that are out of order.
                if let Some(removed) = usize::try_from(offset)
                    .ok()
                    .and_then(|offset| self.removed.get_mut(offset))
                {
                    *removed = true;
                }
            }
        }
        self.groups[usize::from(number) - 1] = group.trim().1;
        self.trims += 1;
    }

    fn assign(&mut self, number: u16, version: usize) {
        let topic = &self.controllers.versions()[version];
        let known = self.group(number).state.topics.get(TOPIC);
        let here = known.map(|topic| (topic.uid, topic.version));
        for command in lacking(TOPIC, (Some(topic), topic.epoch), number, here) {
            self.log(number, &command);
        }
    }

    /// The groups in which the queue takes messages.
    fn writers(&self) -> impl Iterator<Item = (u16, u32)> {
        self.numbers().filter_map(|number| {
            let (_, open) = self.group(number).state.topics.queue(TOPIC, QUEUE)?;
            Some((number, open.generation))
        })
    }

    /// Returns whether no move is in progress and the controllers know the queue's location.
    fn is_settled(&self) -> bool {
        let open = self.controllers.segments().last().expect("an open segment");
        let in_progress = self.controllers.moves().any(|(_, known)| known.is_in_flight());
        !in_progress && self.writers().eq([(open.group, open.generation)])
    }

    /// Whether a reader finds the message, beginning where the controllers say.
    fn finds(&self, offset: i64) -> bool {
        let mut segments = self.controllers.segments().iter().rev();
        let Some(first) = segments.find(|segment| segment.start <= offset) else {
            return false;
        };
        let mut number = first.group;
        for _ in 0..HOPS_MAX {
            let Some(topic) = self.group(number).state.topics.get(TOPIC) else {
                return false;
            };
            let segment = topic.segment_at(QUEUE, offset);
            if segment.is_some_and(|segment| (segment.min_offset..segment.max_offset).contains(&offset)) {
                return true;
            }
            let mut sealed = topic.sealed_of(QUEUE);
            let behind = sealed
                .find(|sealed| Some(&sealed.queue) == segment)
                .map(|sealed| sealed.to);
            match behind.or_else(|| Some(topic.moved_to(QUEUE)?.group)) {
                Some(next) => number = next,
                None => return false,
            }
        }
        false
    }
}

impl Moves {
    /// Returns whether a move in progress finishes when every step runs once, in order, and no other move is requested.
    fn is_settled_in_the_end(&self, world: &World) -> bool {
        let mut world = world.clone();
        let newest = world.controllers.versions().len() - 1;
        for group in world.numbers() {
            world.assign(group, newest);
        }
        let in_progress = world.controllers.moves().find(|(_, known)| known.is_in_flight());
        let Some(generation) = in_progress.map(|(_, known)| known.generation) else {
            return world.is_settled();
        };
        for step in [
            Act::Reserve,
            Act::Seal,
            Act::Open,
            Act::Note,
            Act::EndOpened,
            Act::GiveUp,
            Act::EndGivenUp,
        ] {
            let (wanted, mut acts) = (world.move_to(generation).1, Vec::new());
            self.acts_of_move(&world, &wanted, &mut acts);
            if wanted.is_in_flight() && acts.contains(&step(generation)) {
                world.carry_out(step(generation), generation);
            }
        }
        world.is_settled()
    }

    fn acts_of_move(&self, world: &World, wanted: &QueueMove, acts: &mut Vec<Act>) {
        let generation = wanted.generation;
        let unheard = Heard::default();
        let heard = world.heard.get(&generation).unwrap_or(&unheard);
        acts.extend([Act::Reserve(generation), Act::GiveUp(generation)]);
        if heard.is_reserved {
            acts.push(Act::Seal(generation));
        }
        if heard.sealed.is_some() || self.opens_too_early && heard.is_reserved {
            acts.push(Act::Open(generation));
        }
        if heard.is_opened {
            acts.push(Act::Note(generation));
        }
        if heard.is_delivered {
            acts.push(Act::EndOpened(generation));
        }
        if heard.is_barred {
            acts.extend([Act::HearGivenUp(generation), Act::EndGivenUp(generation)]);
        }
        if !wanted.is_in_flight() {
            acts.push(Act::Forget(generation));
        }
    }

    fn acts_of_group(&self, world: &World, number: u16, acts: &mut Vec<Act>) {
        if world.messages < self.messages {
            acts.push(Act::Send { group: number });
        }
        if world.trims < self.trims && world.messages > 0 {
            acts.push(Act::Trim { group: number });
        }
        let versions = 0..world.controllers.versions().len();
        acts.extend(versions.map(|version| Act::Assign { group: number, version }));
        let Some(topic) = world.group(number).state.topics.get(TOPIC) else {
            return;
        };
        let first = world.controllers.segments()[0];
        for sealed in topic.sealed_of(QUEUE).filter(|sealed| sealed.delivered) {
            let generation = sealed.queue.generation;
            if generation < first.generation {
                acts.push(Act::ForgetSegments { group: number });
            } else if generation == first.generation && sealed.queue.min_offset == sealed.queue.max_offset {
                acts.push(Act::Drop {
                    group: number,
                    generation,
                });
            }
        }
    }
}

impl Model for Moves {
    type State = World;
    type Action = Act;

    fn init_states(&self) -> Vec<World> {
        let groups = (0..self.groups).map(|_| Arc::default());
        vec![World {
            controllers: Controllers::founded(self.groups),
            groups: groups.collect(),
            heard: BTreeMap::new(),
            messages: 0,
            removed: Vec::new(),
            trims: 0,
            is_out_of_order: false,
        }]
    }

    fn actions(&self, world: &World, acts: &mut Vec<Act>) {
        for (_, wanted) in world.controllers.moves() {
            self.acts_of_move(world, wanted, acts);
        }
        if world.controllers.moves().count() < self.moves {
            acts.extend(world.numbers().map(|to| Act::Ask { to }));
        }
        for number in world.numbers() {
            self.acts_of_group(world, number, acts);
        }
    }

    fn next_state(&self, world: &World, act: Act) -> Option<World> {
        let mut next = world.clone();
        match act {
            Act::Ask { to } => next.controllers = world.controllers.ask(to),
            Act::Send { group } => next.send(group),
            Act::Trim { group } => next.trim(group),
            Act::Assign { group, version } => next.assign(group, version),
            Act::Drop { group: _, generation } => {
                let topic = world.controllers.topic();
                let command = ControllerCommand::DropSegment {
                    topic: TOPIC.to_owned(),
                    topic_id: topic.id,
                    queue: QUEUE,
                    generation,
                };
                next.controllers = world.controllers.log(command).1;
            }
            Act::ForgetSegments { group } => {
                let command = Command::ForgetSegments(MoveStep {
                    topic: TOPIC.to_owned(),
                    uid: world.controllers.topic().id,
                    queue: QUEUE,
                    generation: world.controllers.segments()[0].generation,
                });
                next.log(group, &command);
            }
            Act::Reserve(generation)
            | Act::GiveUp(generation)
            | Act::HearGivenUp(generation)
            | Act::EndGivenUp(generation)
            | Act::Forget(generation)
            | Act::Seal(generation)
            | Act::Open(generation)
            | Act::Note(generation)
            | Act::EndOpened(generation) => next.carry_out(act, generation),
        }
        (!next.is_same(world)).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("a queue has one writer at most", |_, world: &World| {
                world.writers().count() <= 1
            }),
            Property::always("every message is put behind the last one", |_, world: &World| {
                !world.is_out_of_order
            }),
            Property::always("every message is found until it is removed", |_, world: &World| {
                (0..)
                    .zip(&world.removed)
                    .all(|(offset, removed)| *removed || world.finds(offset))
            }),
            Property::always("a move can be ended at any time", |model: &Self, world: &World| {
                model.is_settled_in_the_end(world)
            }),
            Property::sometimes("a queue comes back to a group that it left", |_, world: &World| {
                world.groups.iter().any(|group| {
                    let topic = group.state.topics.get(TOPIC);
                    topic.is_some_and(|topic| topic.queue(QUEUE).is_some() && topic.sealed_of(QUEUE).count() > 0)
                })
            }),
            Property::sometimes("a move is given up behind its reservation", |_, world: &World| {
                world.heard.values().any(|heard| heard.is_reserved && heard.is_barred)
            }),
        ]
    }
}

impl World {
    /// Does a step of a move.
    fn carry_out(&mut self, act: Act, generation: u32) {
        let (id, wanted) = self.move_to(generation);
        let (from, to, step) = (wanted.from, wanted.to, step(&wanted));
        let mut heard = self.heard.get(&generation).cloned().unwrap_or_default();
        match act {
            Act::Reserve(_) => {
                let reserve = Command::Reserve {
                    topic: settings_of(self.controllers.topic()),
                    queue: QUEUE,
                    generation,
                };
                heard.is_reserved |= self.log(to, &reserve);
            }
            Act::GiveUp(_) => heard.is_barred |= self.log(from, &Command::Bar(step)),
            Act::HearGivenUp(_) | Act::Forget(_) => drop(self.log(to, &Command::Bar(step))),
            Act::EndGivenUp(_) => self.end(id, MoveOutcome::Cancelled { reason: String::new() }),
            Act::Seal(_) => {
                let seal = Command::Seal {
                    step: step.clone(),
                    to,
                    now_ms: 1,
                };
                self.log(from, &seal);
                if let Some(opening) = self.group(from).state.opening(&step) {
                    heard.sealed = Some((opening.start, Command::Open(opening).encode()));
                }
            }
            Act::Open(_) => {
                let open = match &heard.sealed {
                    Some((_, frame)) => Command::decode(frame).expect("commands survive their frames"),
                    None => Command::Open(SegmentOpening {
                        start: self.messages,
                        state: QueueState::default(),
                        copied: None,
                        step,
                    }),
                };
                heard.is_opened |= self.log(to, &open);
            }
            Act::Note(_) => heard.is_delivered |= self.log(from, &Command::Delivered(step)),
            Act::EndOpened(_) => {
                let end_offset = heard.sealed.as_ref().map_or(self.messages, |(end, _)| *end);
                let outcome = MoveOutcome::Opened {
                    end_offset,
                    writer_pause_ms: None,
                    bytes_copied: 0,
                };
                self.end(id, outcome);
            }
            _ => unreachable!("no step of a move"),
        }
        if heard != Heard::default() {
            self.heard.insert(generation, heard);
        }
    }

    /// Whether a step led nowhere: what did not change is shared.
    fn is_same(&self, before: &Self) -> bool {
        let mut groups = self.groups.iter().zip(&before.groups);
        Arc::ptr_eq(&self.controllers, &before.controllers)
            && groups.all(|(now, before)| Arc::ptr_eq(now, before))
            && (&self.heard, self.messages, self.trims) == (&before.heard, before.messages, before.trims)
    }
}
