//! Injects faults into a trial, one at a time with pauses in between, in virtual time.

use std::time::Duration;

use clap::ValueEnum;
use flotilla_raft_store::runtime::AsyncRuntime;
use openraft_rt::Instant;

use super::cluster::Node;
use super::random::Random;
use super::runtime::{SimInstant, SimRuntime};
use super::world::World;

/// How long a leader may try to hand over.
const HAND_OVER_MAX: Duration = Duration::from_secs(1);
/// The longest way across a slow network, in milliseconds.
const SLOW_MS_MAX: u64 = 100;

/// The kinds of faults that a trial injects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Mix {
    /// Power losses, cut connections, and now and then a disk that fails or rots.
    #[default]
    Power,
    /// Slow and cut connections, killed processes and leaders that hand over; disks keep everything.
    Network,
    /// Disks that fail and rot, and power losses.
    Disks,
    /// Power losses with async flush, so that a quorum loses committed entries.
    AsyncFlush,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    LeaderLosesPower,
    OneLosesPower,
    AllLosePower,
    QuorumLosesPower,
    LeaderDies,
    OneDies,
    LeaderCutOff,
    LeaderHandsOver,
    SlowNetwork,
    SyncFails,
    LogRots,
}

impl Mix {
    /// Each as often as it stands there. Half of the power losses hit the leader: its unsynced tail is what the others may have
    /// committed.
    const fn faults(self) -> &'static [Fault] {
        use Fault::{
            AllLosePower, LeaderCutOff, LeaderDies, LeaderHandsOver, LeaderLosesPower, LogRots, OneDies, OneLosesPower,
            QuorumLosesPower, SlowNetwork, SyncFails,
        };
        match self {
            Self::Power => &[
                LeaderLosesPower,
                LeaderLosesPower,
                LeaderLosesPower,
                LeaderLosesPower,
                OneLosesPower,
                OneLosesPower,
                AllLosePower,
                SyncFails,
                LogRots,
                LeaderCutOff,
                LeaderCutOff,
                LeaderCutOff,
                LeaderCutOff,
            ],
            Self::Network => &[
                LeaderDies,
                OneDies,
                LeaderCutOff,
                LeaderCutOff,
                LeaderHandsOver,
                LeaderHandsOver,
                SlowNetwork,
                SlowNetwork,
            ],
            Self::AsyncFlush => &[
                QuorumLosesPower,
                QuorumLosesPower,
                AllLosePower,
                LeaderLosesPower,
                OneLosesPower,
                OneDies,
                LeaderHandsOver,
            ],
            Self::Disks => &[SyncFails, LogRots, LogRots, LogRots, LeaderLosesPower, OneLosesPower],
        }
    }
}

impl World {
    /// One fault after another until so much time has passed.
    pub(super) async fn suffer(&mut self, mix: Mix, duration: Duration, random: &Random) {
        let end = SimInstant::now() + duration;
        while SimInstant::now() < end {
            SimRuntime::sleep(random.millis(100..1_000)).await;
            let leader = self.leader();
            let slow = random.below(self.nodes.len() as u64) as usize;
            for (at, node) in self.nodes.iter().enumerate() {
                *node.sync_delay.lock() = if at == slow && random.one_in(2) {
                    1 + random.below(200_000)
                } else {
                    0
                };
            }
            self.reopen_closed().await;
            let fault = random.pick(mix.faults());
            self.inflict(fault, leader, slow, random).await;
            // Faster than any election, or slower.
            let pause_ms = if random.one_in(2) { 0..30 } else { 0..1_500 };
            SimRuntime::sleep(random.millis(pause_ms)).await;
            self.start_all().await;
        }
    }

    /// Does it to the leader, if there is one, to any node, or to `one`.
    async fn inflict(&mut self, fault: Fault, leader: Option<usize>, one: usize, random: &Random) {
        match (fault, leader) {
            (Fault::LeaderLosesPower, Some(leader)) => self.cut_power(leader),
            (Fault::OneLosesPower, _) => {
                let at = random.below(self.nodes.len() as u64) as usize;
                self.cut_power(at);
            }
            (Fault::AllLosePower, _) => {
                for at in 0..self.nodes.len() {
                    self.cut_power(at);
                }
                self.summary.power_losses_of_all += 1;
            }
            (Fault::QuorumLosesPower, _) => {
                // `one` keeps its log tail, and may return before or after the others have elected a leader.
                for at in (0..self.nodes.len()).filter(|at| *at != one) {
                    self.network.part(&self.nodes[one].name, &self.nodes[at].name);
                    self.cut_power(at);
                }
                self.start_all().await;
                SimRuntime::sleep(random.millis(0..3_000)).await;
                self.network.heal();
            }
            (Fault::LeaderDies, Some(leader)) => self.kill(leader),
            (Fault::OneDies, _) => self.kill(one),
            (Fault::LeaderCutOff, Some(leader)) => {
                // The network lies: the leader lives, and connections to it are refused.
                self.network.cut(&self.nodes[leader].name, random.one_in(2));
                self.summary.cuts += 1;
                SimRuntime::sleep(random.millis(0..700)).await;
                self.network.heal();
            }
            (Fault::LeaderHandsOver, Some(leader)) => {
                if let Some(group) = self.nodes[leader].group() {
                    // Without the others it leads on.
                    let _ = SimRuntime::timeout(HAND_OVER_MAX, group.transfer_leader(None)).await;
                    self.summary.hand_overs += 1;
                }
            }
            (Fault::SlowNetwork, _) => {
                self.network.slow_down(1 + random.below(SLOW_MS_MAX));
                self.summary.slow_networks += 1;
                SimRuntime::sleep(random.millis(0..3_000)).await;
                self.network.heal();
            }
            (Fault::SyncFails, _) => {
                self.nodes[one].fail_a_sync(1 + random.below(20));
                self.summary.failed_syncs += 1;
            }
            (Fault::LogRots, _) => {
                // One copy at a time: nobody can bring back what is damaged on a majority.
                let damaged = self.nodes.iter().position(Node::is_damaged);
                self.cut_power(damaged.unwrap_or(one));
                match damaged {
                    Some(damaged) => drop(self.nodes[damaged].repair()),
                    None => self.summary.damaged.0 += usize::from(self.nodes[one].damage()),
                }
            }
            (Fault::LeaderLosesPower | Fault::LeaderDies | Fault::LeaderCutOff | Fault::LeaderHandsOver, None) => {}
        }
    }
}
