//! Models the barrier that cuts all Raft groups and the metadata for a restore point
//! (`broker/src/controller/backup/barrier.rs`, `raft-store/src/group/export.rs`).
//!
//! Writes form a chain: each is proposed, in any Raft group or to the controllers, only after the previous one has
//! committed. A retry that is followed by its consumer offset is such a chain, and so are the steps of a queue move.
//! The controller calls one node per Raft group. That node may lose and regain its leadership at any time, without
//! knowing it, and its pause may expire.

use stateright::{Model, Property};

/// The name of the property that a cut has the cause of every write in it.
pub const CONSISTENT: &str = "a restore point has every write before its last one";

/// A set of writes: bit n stands for write n of the chain.
type Writes = u8;

/// Bounds on the state space.
#[derive(Clone, Copy, Debug)]
pub struct Barrier {
    pub groups: usize,
    /// The length of the chain, at most 7.
    pub writes: u8,
    /// Elections in all Raft groups together.
    pub elections: u8,
    pub shortcut: Option<Shortcut>,
}

/// A deliberate bug that the checker must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortcut {
    /// There is no barrier: leaders go on proposing, and report their last entries independently.
    NoPause,
    /// A pause that has expired still yields a cut.
    IgnoresExpiry,
    /// The node does not confirm with a quorum that it still leads.
    IgnoresOtherLeaders,
    /// It confirms that, but not that the term is the same.
    IgnoresReelection,
    /// The metadata is not read while all leaders are paused.
    ReadsMetadataAnyTime,
}

/// How far the called node is with the barrier. `term` is the one in which it believed to lead when it paused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Running,
    Paused {
        term: u8,
        has_expired: bool,
    },
    Resumed {
        term: u8,
        cut: Writes,
    },
    Confirmed(Writes),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Group {
    committed: Writes,
    /// The called node's log.
    log: Writes,
    /// The last term in which that node was elected.
    term: u8,
    /// Whether another node has been elected since.
    is_deposed: bool,
    phase: Phase,
}

/// The global state of the model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct World {
    groups: Vec<Group>,
    /// The writes that the controllers have committed.
    metadata: Writes,
    /// Those in the restore point.
    metadata_cut: Option<Writes>,
    /// The number of committed writes.
    committed: u8,
    /// The Raft group whose leader has appended the next write.
    proposed_in: Option<usize>,
    /// The number of writes that were committed when the barrier began.
    acknowledged: Option<u8>,
    elections: u8,
}

/// One step. The number is that of a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    Propose(usize),
    Commit(usize),
    WriteMetadata,
    /// The leadership passes from the called node to another one, or back. The uncommitted write survives or is lost.
    Elect {
        group: usize,
        keeps_write: bool,
    },
    Pause(usize),
    Expire(usize),
    ReadMetadata,
    Resume(usize),
    Confirm(usize),
}

impl World {
    fn next_write(&self) -> Writes {
        1 << self.committed
    }

    /// Returns the writes in the restore point, once there is one.
    fn point(&self) -> Option<Writes> {
        let mut writes = self.metadata_cut?;
        for group in &self.groups {
            let Phase::Confirmed(cut) = group.phase else {
                return None;
            };
            writes |= cut;
        }
        Some(writes)
    }
}

impl Barrier {
    fn takes(&self, shortcut: Shortcut) -> bool {
        self.shortcut == Some(shortcut)
    }

    /// Returns the state after `act`, or `None` if it is not possible now.
    fn step(&self, mut world: World, act: Act) -> Option<World> {
        let write = world.next_write();
        let may_write = world.proposed_in.is_none() && world.committed < self.writes;
        let all_paused = world.groups.iter().all(|group| group.phase != Phase::Running);
        let is_ordered = !self.takes(Shortcut::ReadsMetadataAnyTime);
        match act {
            Act::Propose(number) => {
                let group = &mut world.groups[number];
                let is_paused = matches!(group.phase, Phase::Paused { has_expired: false, .. });
                if !may_write || (is_paused && !group.is_deposed && !self.takes(Shortcut::NoPause)) {
                    return None;
                }
                if !group.is_deposed {
                    group.log |= write;
                }
                world.proposed_in = Some(number);
            }
            Act::Commit(number) => {
                world.proposed_in.take().filter(|proposed| *proposed == number)?;
                world.groups[number].committed |= write;
                world.committed += 1;
            }
            Act::WriteMetadata if may_write => {
                world.metadata |= write;
                world.committed += 1;
            }
            Act::Elect { group, keeps_write } if world.elections < self.elections => {
                world.elections += 1;
                let is_proposed = world.proposed_in == Some(group);
                if is_proposed && !keeps_write {
                    world.proposed_in = None;
                }
                let group = &mut world.groups[group];
                group.is_deposed = !group.is_deposed;
                if !group.is_deposed {
                    group.term += 1;
                    group.log = group.committed | if is_proposed && keeps_write { write } else { 0 };
                }
            }
            Act::Pause(number) if world.groups[number].phase == Phase::Running => {
                world.acknowledged = world.acknowledged.or(Some(world.committed));
                let group = &mut world.groups[number];
                group.phase = Phase::Paused {
                    term: group.term,
                    has_expired: false,
                };
            }
            Act::Expire(number) => match &mut world.groups[number].phase {
                Phase::Paused { has_expired, .. } if !*has_expired => *has_expired = true,
                _ => return None,
            },
            Act::ReadMetadata if world.metadata_cut.is_none() && (all_paused || !is_ordered) => {
                world.metadata_cut = Some(world.metadata);
            }
            Act::Resume(number) if all_paused && (world.metadata_cut.is_some() || !is_ordered) => {
                let group = &mut world.groups[number];
                match group.phase {
                    Phase::Paused { term, has_expired } if !has_expired || self.takes(Shortcut::IgnoresExpiry) => {
                        group.phase = Phase::Resumed { term, cut: group.log };
                    }
                    _ => return None,
                }
            }
            Act::Confirm(number) => {
                let group = &mut world.groups[number];
                let Phase::Resumed { term, cut } = group.phase else {
                    return None;
                };
                let leads = !group.is_deposed || self.takes(Shortcut::IgnoresOtherLeaders);
                let is_same_term = group.term == term || self.takes(Shortcut::IgnoresReelection);
                if !leads || !is_same_term || (cut & !group.committed) != 0 {
                    return None;
                }
                group.phase = Phase::Confirmed(cut);
            }
            _ => return None,
        }
        Some(world)
    }
}

impl Model for Barrier {
    type State = World;
    type Action = Act;

    fn init_states(&self) -> Vec<World> {
        vec![World {
            groups: vec![Group::default(); self.groups],
            ..World::default()
        }]
    }

    fn actions(&self, _: &World, acts: &mut Vec<Act>) {
        acts.extend([Act::WriteMetadata, Act::ReadMetadata]);
        for group in 0..self.groups {
            acts.extend([
                Act::Propose(group),
                Act::Commit(group),
                Act::Pause(group),
                Act::Expire(group),
                Act::Resume(group),
                Act::Confirm(group),
            ]);
            acts.extend([false, true].map(|keeps_write| Act::Elect { group, keeps_write }));
        }
    }

    fn next_state(&self, world: &World, act: Act) -> Option<World> {
        self.step(world.clone(), act)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(CONSISTENT, |_, world: &World| {
                world.point().is_none_or(|writes| (writes + 1).is_power_of_two())
            }),
            Property::always(
                "a restore point has all that was acknowledged before",
                |_, world: &World| {
                    let acknowledged = u32::from(world.acknowledged.unwrap_or(0));
                    world
                        .point()
                        .is_none_or(|writes| writes.trailing_ones() >= acknowledged)
                },
            ),
            Property::always("a restore point has only committed writes", |_, world: &World| {
                world.point().is_none_or(|writes| writes < world.next_write())
            }),
            Property::sometimes("a restore point is taken amid writes everywhere", |_, world: &World| {
                let has_writes = |group: &Group| matches!(group.phase, Phase::Confirmed(cut) if cut != 0);
                let lacks_a_write = world.point().is_some_and(|writes| writes + 1 < world.next_write());
                lacks_a_write && world.groups.iter().all(has_writes)
            }),
        ]
    }
}
