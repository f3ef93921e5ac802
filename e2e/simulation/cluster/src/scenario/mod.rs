//! Scripted scenarios: long-running cases that a random seed does not reach, and upper bounds on latency.
//!
//! The bounds are on virtual time, so the machine's load cannot break them. `flotilla-sim --scenario NAME --seed S
//! --trace` prints every measured time next to its bound. Any code change alters the run of a seed, so a bound has to
//! hold for every seed.

mod async_flush;
mod bucket_faults;
mod compaction;
mod cutover;
mod delivery_limit;
mod disasters;
mod driver;
mod failover;
mod light_queues;
mod links;
mod long_kept;
mod moves;
mod pull_offsets;
mod raised_retention;
mod recreated_topic;
mod returned_queue;
mod tiering;
mod timers;
mod traffic;
mod wake_ups;
mod wrong_clock;
mod zones;

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use flotilla_broker::config::controller::BalanceReplicas;
use serde_json::Value;

use self::driver::Driver;
use crate::cluster::{Cluster, Layout};
use crate::http;

/// How long the steps of a scenario may take.
const STEPS_WITHIN: Duration = Duration::from_secs(600);
/// Leaders forget what is too old once a minute.
const LEADERS_LOOK_WITHIN: Duration = Duration::from_secs(130);

/// The available scenarios.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// A queue goes to another Raft group and comes back, then all that was in it before is too old. A client that still
    /// asks for it learns where the queue begins.
    ReturnedQueue,
    /// A topic is deleted and created again while its Raft groups have no leader. No replica serves the old messages, and
    /// the new leaders store nothing in the old topic.
    RecreatedTopic,
    /// A topic's retention time is raised while its Raft groups have no leader. The new leaders delete nothing by the old one.
    RaisedRetention,
    /// The clock of a node that leads is suddenly ten days ahead. Nobody notices, and each topic keeps what it should.
    WrongClock,
    /// One topic keeps its messages beside busy topics that do not. Old log files go, while nodes are killed, and nobody
    /// notices.
    LongKept,
    /// Each node is killed in turn. Clients of the other nodes see a short pause and no error.
    LeaderKilled,
    /// A node is frozen or cut off. It acknowledges nothing, and the others elect a leader.
    LeaderSilent,
    /// Two nodes cannot reach each other. Sends that do not need that link go on.
    LinkCut,
    /// The leading controller is killed. Sends go on, and topics can soon be created again.
    ControllerKilled,
    /// Two of four nodes are killed. Raft groups without a quorum refuse sends, and the others go on.
    QuorumLost,
    /// A queue's old Raft group loses two of its disks at each step of a move and a relay. After the recovery the queue
    /// has one writer, and its offsets have not gone back.
    MoveSourceLost,
    /// The same for the queue's new Raft group.
    MoveTargetLost,
    /// The same for both Raft groups at once.
    MoveBothLost,
    /// All controllers lose their disks during a queue move, and are rebuilt from the nodes. Nothing is lost.
    ControllersLost,
    /// Each node is stopped gracefully in turn, and no send through another node fails.
    RollingRestart,
    /// A node with a slow disk gives up its leadership until the disk recovers.
    SlowDisk,
    /// Queues move between Raft groups with a short pause and no failed send.
    QueueMoves,
    /// The old leader, the new leader or the leading controller is killed during a queue move.
    QueueMoveKills,
    /// The network is cut between them during a queue move.
    QueueMoveCuts,
    /// A node is killed while the replicas of another one move away.
    Evacuation,
    /// Backups run while the bucket fails, queues move and processes are killed. No send fails or waits because of them,
    /// and a restore on empty disks has every message that was acknowledged before its restore point.
    BucketFaults,
    /// A topic is tiered while the bucket fails, queues move and processes lose power. No send fails or waits because of
    /// the bucket, every acknowledged message is read from it, and no object outlasts the topic.
    Tiering,
    /// A topic is mirrored from a second cluster while nodes are killed, queues move, the network is cut and the source
    /// restarts. Every message has the same offset on both sides.
    Links,
    /// Sends are forwarded to a link's source through kills and a move, a consumer group switches sides, and the topic is
    /// promoted without a failed send. Late messages arrive once.
    Cutover,
    /// Keys of a compacted topic are set and deleted while its queues move and processes lose power. Lookups and readers
    /// agree with a map, and only the latest values remain.
    Compaction,
    /// Light queues deliver their own messages, all of them and in order, while queues move and processes lose power.
    LightQueues,
    /// Long polls return as soon as a message arrives, or else when they expire.
    WakeUps,
    /// A pull does not wait for its consumer offset, which is stored within a second and overwrites nothing later.
    PullOffsets,
    /// Delayed messages, retries, invisible times and transaction checks are neither early nor late.
    Timers,
    /// Pulls and pops at all nodes get their group's delivery limit, within a tenth, while a node is killed. So does a single
    /// queue with a backlog.
    DeliveryLimit,
    /// With async flush, two nodes lose power while the third is frozen, or all do after a queue move. Replicas stay equal.
    AsyncFlush,
    /// A cluster in three zones grows to six nodes, loses a zone and shrinks. Its replicas are balanced each time.
    SixNodes,
    /// The same with 30 nodes.
    ThirtyNodes,
}

impl Scenario {
    /// Returns the cluster to start with. With four nodes, each Raft group has a node without a replica, and the scenario
    /// relies on which one that is.
    pub fn layout(self) -> Layout {
        let four = Layout {
            balance: BalanceReplicas::Never,
            ..Layout::of(4)
        };
        match self {
            Self::QuorumLost | Self::Evacuation | Self::WakeUps | Self::PullOffsets => four,
            Self::MoveSourceLost | Self::MoveTargetLost | Self::MoveBothLost => four,
            Self::SixNodes | Self::ThirtyNodes => Layout {
                has_zones: true,
                ..Layout::of(3)
            },
            _ => Layout::of(3),
        }
    }

    /// Plays the scenario.
    pub fn play(self, cluster: &mut Cluster) -> Result<()> {
        match self {
            Self::ReturnedQueue => steps(cluster, returned_queue::play(cluster.nodes)),
            Self::RecreatedTopic => Driver::play(cluster, recreated_topic::play),
            Self::RaisedRetention => Driver::play(cluster, raised_retention::play),
            Self::WrongClock => wrong_clock::play(cluster),
            Self::LongKept => long_kept::play(cluster),
            Self::LeaderKilled => Driver::play(cluster, failover::leader_killed),
            Self::LeaderSilent => Driver::play(cluster, failover::leader_silent),
            Self::LinkCut => Driver::play(cluster, failover::link_cut),
            Self::ControllerKilled => Driver::play(cluster, failover::controller_killed),
            Self::QuorumLost => Driver::play(cluster, failover::quorum_lost),
            Self::MoveSourceLost => Driver::play(cluster, disasters::source_lost),
            Self::MoveTargetLost => Driver::play(cluster, disasters::target_lost),
            Self::MoveBothLost => Driver::play(cluster, disasters::both_lost),
            Self::ControllersLost => Driver::play(cluster, disasters::controllers_lost),
            Self::RollingRestart => Driver::play(cluster, failover::rolling_restart),
            Self::SlowDisk => Driver::play(cluster, failover::slow_disk),
            Self::QueueMoves => Driver::play(cluster, moves::undisturbed),
            Self::QueueMoveKills => Driver::play(cluster, moves::with_kills),
            Self::QueueMoveCuts => Driver::play(cluster, moves::with_cuts),
            Self::Evacuation => Driver::play(cluster, moves::evacuation),
            Self::BucketFaults => Driver::play(cluster, bucket_faults::play),
            Self::Tiering => Driver::play(cluster, tiering::play),
            Self::Links => Driver::play(cluster, links::play),
            Self::Cutover => Driver::play(cluster, cutover::play),
            Self::Compaction => Driver::play(cluster, compaction::play),
            Self::LightQueues => Driver::play(cluster, light_queues::play),
            Self::WakeUps => Driver::play(cluster, wake_ups::play),
            Self::PullOffsets => Driver::play(cluster, pull_offsets::play),
            Self::Timers => Driver::play(cluster, timers::play),
            Self::DeliveryLimit => Driver::play(cluster, delivery_limit::play),
            Self::SixNodes => Driver::play(cluster, |driver| zones::play(driver, 6)),
            Self::ThirtyNodes => Driver::play(cluster, |driver| zones::play(driver, 30)),
            Self::AsyncFlush => Driver::play(cluster, async_flush::play),
        }
    }
}

fn steps(cluster: &mut Cluster, steps: impl Future<Output = Result<()>> + Send + 'static) -> Result<()> {
    let taken = cluster.ask(STEPS_WITHIN, steps);
    taken.context("the scenario does not end")?
}

async fn ask(method: &str, path: &str, body: Value) -> Result<Value> {
    http::call(1, method, path, &body).await
}

/// Returns a function that draws a number below its argument.
fn random_numbers() -> impl FnMut(usize) -> usize {
    // The simulation's seed decides the keys of a hasher.
    let (hasher, mut draws) = (RandomState::new(), 0_u64);
    move |end| {
        draws += 1;
        (hasher.hash_one(draws) % end as u64) as usize
    }
}
