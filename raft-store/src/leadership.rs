//! Tracks the leader of a Raft group, so that requests can check or wait for it cheaply.
//!
//! One task per replica watches the engine and publishes its leader, as long as that was confirmed within twice the
//! longest election timeout. A leader that has not heard from a quorum for longer stops acting as leader (the engine
//! itself never steps down; Raft dissertation, section 6.2), so requests are rejected promptly instead of ending with
//! an unknown outcome. A follower that has not heard from its leader for longer reports no leader: without a quorum no
//! new leader is elected, and the engine keeps reporting the last one. As always with Raft, a leader may not know yet
//! that it was deposed, so linearizable reads are confirmed by a quorum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{Either, select};
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::{RecvError, WatchReceiver};
use openraft::metrics::RaftServerMetrics;
use openraft::{AsyncRuntime, Instant, Raft};
use parking_lot::RwLock;
use tokio::sync::{mpsc, watch};

use crate::apply::Applier;
pub use crate::deprecated::leadership::*;
use crate::disk::Disk;
use crate::network::quiet::{HeartbeatGate, ReplicationStall};
use crate::state_machine::StateMachine;
use crate::type_config::Types;

/// How many times per timeout a leader checks that it still reaches a quorum.
const CHECKS_PER_TIMEOUT: u32 = 4;
/// A follower counts as responsive for this many timeouts, which is longer than a pause of the heartbeats.
const RESPONSIVE_TIMEOUTS: u32 = 4;
/// A follower rechecks this long after the timeout for its leader has expired.
const TIMEOUT_SLACK: Duration = Duration::from_millis(1);

/// The replica that last sent entries or heartbeats as the leader, and when.
pub type LeaderContact<I> = Option<(u64, I)>;

type Engine<Rt, D, S> = Raft<Types<Rt, <S as StateMachine>::Reply>, Applier<Rt, D, S>>;
type ServerMetrics<Rt, S> = RaftServerMetrics<Types<Rt, <S as StateMachine>::Reply>>;

/// The locally known leadership of a Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    /// The node name of the leader, if known.
    pub leader: Option<Arc<str>>,
    /// Whether this replica is the leader and in contact with a quorum.
    pub is_leader: bool,
}

/// Node names by replica id, as of the last membership seen.
#[derive(Clone, Default)]
pub struct NodeNames(Arc<RwLock<BTreeMap<u64, Arc<str>>>>);

impl NodeNames {
    /// Returns the node name of a replica.
    pub fn of(&self, replica: Option<u64>) -> Option<String> {
        self.shared(replica).map(|name| name.as_ref().to_owned())
    }

    fn shared(&self, replica: Option<u64>) -> Option<Arc<str>> {
        self.0.read().get(&replica?).cloned()
    }
}

/// Watches the leadership of one replica's engine.
#[derive(Clone)]
pub struct LeadershipWatch {
    names: NodeNames,
    now: watch::Receiver<Leadership>,
    updates: watch::Receiver<()>,
    alone: Arc<AtomicBool>,
}

impl LeadershipWatch {
    /// Starts the watch task, which also notifies the state machine when this replica gains or loses leadership. A
    /// leader that has had no contact with a quorum, or with this follower, for `timeout` is published as unknown.
    pub(crate) fn start<Rt: AsyncRuntime, D: Disk, S: StateMachine>(
        raft: Engine<Rt, D, S>,
        names: NodeNames,
        leader_contact: watch::Receiver<LeaderContact<Rt::Instant>>,
        quiet: Arc<HeartbeatGate<Rt>>,
        timeout: Duration,
    ) -> Self {
        let (sender, now) = watch::channel(Leadership::default());
        let (notify_update, updates) = watch::channel(());
        let alone = Arc::new(AtomicBool::new(false));
        let following = watch_leadership::<Rt, D, S>(
            raft,
            names.clone(),
            leader_contact,
            LeadershipSenders {
                now: sender,
                notify_update,
            },
            alone.clone(),
            quiet,
            timeout,
        );
        drop(Rt::spawn(following));
        Self {
            names,
            now,
            updates,
            alone,
        }
    }

    /// Returns the node names by replica id.
    pub fn names(&self) -> &NodeNames {
        &self.names
    }

    /// Returns whether this replica is the leader.
    pub fn is_leader(&self) -> bool {
        self.now.borrow().is_leader
    }

    /// Returns whether this replica is a leader that has lost contact with its quorum, or a follower that has lost
    /// contact with its leader.
    pub fn is_alone(&self) -> bool {
        self.alone.load(Ordering::Relaxed)
    }

    /// Returns a receiver that is notified whenever the engine's leadership or membership changes, and at least once
    /// per timeout while a leader is known. It closes when the engine stops.
    pub fn updates(&self) -> watch::Receiver<()> {
        self.updates.clone()
    }

    /// Returns the current leadership.
    pub fn now(&self) -> Leadership {
        self.now.borrow().clone()
    }

    /// Waits until the leadership differs from `seen`, and returns it. Never returns after the replica is closed.
    pub async fn changed(&self, seen: &Leadership) -> Leadership {
        let mut now = self.now.clone();
        match now.wait_for(|now| now != seen).await.map(|now| now.clone()) {
            Ok(now) => now,
            Err(_) => std::future::pending().await,
        }
    }
}

/// The channels on which [`watch_leadership`] publishes.
struct LeadershipSenders {
    /// The current leadership.
    now: watch::Sender<Leadership>,
    /// Signals every update, even if the leadership is unchanged.
    notify_update: watch::Sender<()>,
}

async fn watch_leadership<Rt: AsyncRuntime, D: Disk, S: StateMachine>(
    raft: Engine<Rt, D, S>,
    names: NodeNames,
    mut leader_contact: watch::Receiver<LeaderContact<Rt::Instant>>,
    LeadershipSenders { now, notify_update }: LeadershipSenders,
    unconfirmed: Arc<AtomicBool>,
    quiet: Arc<HeartbeatGate<Rt>>,
    timeout: Duration,
) {
    let (mut server, mut all_metrics) = (raft.server_metrics(), raft.metrics());
    // The term that this replica leads in, and since when.
    let mut led: Option<(u64, Rt::Instant)> = None;
    // The followed leader, its term, and since when.
    let mut followed: Option<(u64, u64, Rt::Instant)> = None;
    let (mut stall, mut was_stalled) = (ReplicationStall::new(), false);
    // The state machine may be busy for a long time, which must not delay leadership updates.
    let (changes, receiver) = mpsc::unbounded_channel();
    drop(Rt::spawn(notify_state_machine(raft.clone(), receiver)));
    loop {
        let metrics = server.borrow_watched().clone();
        let members = metrics.membership_config.membership().nodes();
        *names.0.write() = members.map(|(id, member)| (*id, member.node.as_str().into())).collect();
        let term = metrics.vote.leader_id.term;
        let is_leader = metrics.current_leader == Some(metrics.id);
        // With the term, because the watch may skip the moment between two terms of one leader.
        if is_leader.then_some(term) != led.map(|(term, _)| term) {
            tracing::info!(term, is_leader, "leadership changed");
            let _ = changes.send((term, is_leader));
        }
        led = is_leader.then(|| {
            led.filter(|(led, _)| *led == term)
                .unwrap_or_else(|| (term, Rt::Instant::now()))
        });
        let leader = metrics.current_leader.filter(|_| !is_leader);
        followed = leader.map(|leader| {
            let known = followed.filter(|(known, of, _)| (*known, *of) == (leader, term));
            known.unwrap_or_else(|| (leader, term, Rt::Instant::now()))
        });
        let voters = metrics.membership_config.membership().voter_ids().count();
        let confirmed = match (led, followed) {
            (Some((_, since)), _) if voters > 1 => Some(last_quorum_contact(&raft, since)),
            (None, Some((leader, _, since))) => Some(last_leader_contact::<Rt>(&leader_contact, leader, since)),
            _ => None,
        };
        let alone = confirmed.is_some_and(|at| at.elapsed() > timeout);
        let (last, followers) = replication_progress(&raft, is_leader, RESPONSIVE_TIMEOUTS * timeout);
        let is_stalled = stall.observe(last, &followers, Rt::Instant::now());
        if is_stalled && !was_stalled {
            tracing::warn!(
                term,
                "no follower receives the leader's entries; giving way; check the network and its MTU"
            );
        }
        was_stalled = is_stalled;
        quiet.set_quorum_lost(is_leader && alone || is_stalled);
        if unconfirmed.swap(alone, Ordering::Relaxed) != alone {
            let leader = names.of(metrics.current_leader);
            let change = match (alone, is_leader) {
                (true, true) => "leader lost contact with its quorum",
                (true, false) => "lost contact with the leader",
                (false, _) => "replica is no longer isolated",
            };
            tracing::warn!(term, leader, alone, "{change}");
        }
        let found = Leadership {
            term,
            leader: names.shared(metrics.current_leader.filter(|_| !alone)),
            is_leader: is_leader && !alone,
        };
        now.send_if_modified(|known| {
            let changed = *known != found;
            *known = found;
            changed
        });
        notify_update.send_replace(());
        // Silence produces no event, so leaders and followers poll. An isolated replica also rechecks on every response
        // or heartbeat.
        let check_interval = timeout / CHECKS_PER_TIMEOUT;
        let changed = match confirmed {
            Some(_) if alone && is_leader => Rt::timeout(check_interval, all_metrics.changed())
                .await
                .unwrap_or(Ok(())),
            Some(_) if alone => {
                let beat = async {
                    // Without a sender, the replica is gone and no heartbeat can arrive.
                    if leader_contact.changed().await.is_err() {
                        std::future::pending::<()>().await;
                    }
                };
                match select(
                    Box::pin(beat),
                    Box::pin(wait_for_change::<Rt, S>(&mut server, &metrics)),
                )
                .await
                {
                    Either::Left(_) => Ok(()),
                    Either::Right((changed, _)) => changed,
                }
            }
            Some(_) if is_leader => Rt::timeout(check_interval, wait_for_change::<Rt, S>(&mut server, &metrics))
                .await
                .unwrap_or(Ok(())),
            Some(at) => {
                let left = timeout.saturating_sub(at.elapsed()) + TIMEOUT_SLACK;
                Rt::timeout(left, wait_for_change::<Rt, S>(&mut server, &metrics))
                    .await
                    .unwrap_or(Ok(()))
            }
            None => wait_for_change::<Rt, S>(&mut server, &metrics).await,
        };
        if changed.is_err() {
            drop(notify_update);
            // Another leader may still be valid. A stale hint does no harm, but it expires after the timeout.
            now.send_modify(|known| {
                if std::mem::take(&mut known.is_leader) {
                    known.leader = None;
                }
            });
            let _ = Rt::timeout(timeout, now.closed()).await;
            now.send_if_modified(|known| known.leader.take().is_some());
            // Nothing will change any more, so callers wait forever.
            now.closed().await;
            return;
        }
    }
}

/// Waits until the engine's vote, role, leader or membership differs from `seen`. The engine also notifies on every
/// entry that a follower receives; those notifications are ignored.
async fn wait_for_change<Rt: AsyncRuntime, S: StateMachine>(
    server: &mut WatchReceiverOf<Types<Rt, S::Reply>, ServerMetrics<Rt, S>>,
    seen: &ServerMetrics<Rt, S>,
) -> Result<(), RecvError> {
    loop {
        server.changed().await?;
        let now = server.borrow_watched();
        if (now.vote, now.state, now.current_leader) != (seen.vote, seen.state, seen.current_leader)
            || now.membership_config.log_id() != seen.membership_config.log_id()
        {
            return Ok(());
        }
    }
}

/// Returns when the leader, followed since `since`, last made contact.
fn last_leader_contact<Rt: AsyncRuntime>(
    leader_contact: &watch::Receiver<LeaderContact<Rt::Instant>>,
    leader: u64,
    since: Rt::Instant,
) -> Rt::Instant {
    let last = leader_contact.borrow().filter(|(from, _)| *from == leader);
    last.map_or(since, |(_, at)| at.max(since))
}

/// Returns when this leader, elected at `since`, last sent a request that a quorum acknowledged.
fn last_quorum_contact<Rt: AsyncRuntime, D: Disk, S: StateMachine>(
    raft: &Engine<Rt, D, S>,
    since: Rt::Instant,
) -> Rt::Instant {
    let acknowledged = raft.metrics().borrow_watched().last_quorum_acked;
    acknowledged.map_or(since, |at| at.into_inner().max(since))
}

/// Returns the last log index of this replica and, if it leads, of each other voter that has responded `within` this time. It returns
/// no followers unless they could elect another leader.
fn replication_progress<Rt: AsyncRuntime, D: Disk, S: StateMachine>(
    raft: &Engine<Rt, D, S>,
    is_leader: bool,
    within: Duration,
) -> (u64, Vec<u64>) {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let matched = |id| {
        let responded = metrics.heartbeat.as_ref()?.get(&id)?.as_ref()?;
        let matched = metrics.replication.as_ref()?.get(&id)?;
        (responded.elapsed() < within).then(|| matched.map_or(0, |id| id.index))
    };
    let voters = || metrics.membership_config.membership().voter_ids();
    let others = voters().filter(|id| is_leader && *id != metrics.id);
    let mut followers: Vec<u64> = others.filter_map(matched).collect();
    if 2 * followers.len() <= voters().count() {
        followers.clear();
    }
    (metrics.last_log_index.unwrap_or_default(), followers)
}

/// Notifies the state machine of every leadership change, in order.
async fn notify_state_machine<Rt: AsyncRuntime, D: Disk, S: StateMachine>(
    raft: Engine<Rt, D, S>,
    mut changes: mpsc::UnboundedReceiver<(u64, bool)>,
) {
    while let Some((term, is_leader)) = changes.recv().await {
        let notified = raft.with_state_machine(move |applier: &mut Applier<Rt, D, S>| {
            applier.state().on_leadership(term, is_leader);
            Box::pin(async {})
        });
        if notified.await.is_err() {
            return;
        }
    }
}
