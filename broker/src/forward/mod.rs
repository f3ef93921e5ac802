//! One hop to the owner: what must be fresh or writes is done by the leader of the Raft group that owns it, whichever
//! node the client asked.
//!
//! The process the client is connected to (the *ingress*) sends the whole request to the node it takes for the
//! leader, with the client's address, its own name and the address it shows to clients. That node serves it or says
//! `NotLeader`; it never sends it on. The ingress looks again until its deadline, also at who owns it, so a client
//! sees a change of leader as a slow answer, not as an error.
//!
//! Holds: a request that is not [`Repeat::Harmless`] is sent again only if surely nothing was done (the other node said
//! so, or the call never left this one), or if it is a numbered send ([`Repeat::Recognised`]), which the Raft group
//! recognises when it comes again. Everything else is an unknown outcome and is told as such. `cluster/pursuit.rs` decides when
//! it is sent again; the sends of a connection to one queue stay in order meanwhile ([`crate::clients::lanes`]).

pub mod bundle;
mod tries;
mod trip;

use std::borrow::Cow;
use std::future::poll_fn;
use std::io;
use std::num::NonZeroU64;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use flotilla_api::names;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::send::SendFields;
use flotilla_raft_store::leadership::Leadership;
use futures_util::poll;
use rand::seq::IndexedRandom;
use tokio::task::unconstrained;
use tokio::time::{Instant, timeout_at};

use crate::clients::lanes::{Barred, Ticket, Way};
use crate::cluster::calls::{Call, Forwarded};
use crate::cluster::pursuit::{PAUSE_MIN, Pursuit};
use crate::cluster::replies::decode_reply;
use crate::cluster::{Broker, Directory, Leaderships, Origin, Owned};
use crate::error::Failure;
use crate::leader;
use crate::peer::{self, Question};
use crate::state::ForwardMark;
use tries::Tries;

/// How long a request is held while nobody leads: the clients' 3 s less a margin.
pub const HOLD_MAX: Duration = Duration::from_millis(2_500);

/// How long the answer of a leader may take after another one is known.
const ANSWER_OF_OLD_LEADER_MAX: Duration = Duration::from_millis(100);

/// What is asked of a Raft group.
#[derive(Clone, Copy, Debug)]
struct Asked<'a> {
    group: u16,
    request: &'a RemotingCommand,
    origin: &'a Origin,
    mark: Option<ForwardMark>,
}

/// May a request be carried out twice?
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// Yes: reads, and writes that say again what is so already.
    Harmless,
    /// No: it undoes what others wrote in between.
    Harmful,
    /// It stores messages, once: passed on to another node it is numbered, and the Raft group knows it again.
    Recognised,
}

/// Has `request` served by the leader of the Raft group that owns what it is about, here or one hop away.
///
/// Not an async function, as those it stands on: each would hold what it is given once more.
pub fn at_owner(
    broker: &Arc<Broker>,
    owned: Owned<'_>,
    request: &RemotingCommand,
    origin: &Origin,
    repeat: Repeat,
) -> impl Future<Output = Result<RemotingCommand, Failure>> + Send {
    at_owner_within(broker, owned, request, origin, repeat, HOLD_MAX)
}

/// [`at_owner`] for clients that do not wait as long as usual.
pub fn at_owner_within(
    broker: &Arc<Broker>,
    owned: Owned<'_>,
    request: &RemotingCommand,
    origin: &Origin,
    repeat: Repeat,
    patience: Duration,
) -> impl Future<Output = Result<RemotingCommand, Failure>> + Send {
    let ticket = match repeat {
        Repeat::Recognised => ticket(owned, origin),
        Repeat::Harmless | Repeat::Harmful => None,
    };
    pursue(broker, owned, request, origin, Tries::new(repeat, ticket, patience))
}

/// The queue that a send names, if it is known here and surely the one the message goes to.
pub fn named_queue<'a>(directory: &Directory, request: &'a RemotingCommand) -> Option<Owned<'a>> {
    let fields = SendFields::of(request.code);
    let queue = request.fields.get(fields.queue)?.parse().ok()?;
    let topic = request.fields.get(fields.topic)?;
    if names::group_of_retry_topic(topic).is_some() {
        return None;
    }
    let owned = Owned::Queue(topic, queue);
    directory.owner(owned).map(|_| owned)
}

/// The place of a send to a queue among those of its connection.
pub fn ticket(owned: Owned<'_>, origin: &Origin) -> Option<Ticket> {
    match (owned, &origin.connection) {
        (Owned::Queue(topic, queue), Some(connection)) => Some(connection.lanes.ticket(topic, queue)),
        _ => None,
    }
}

/// A send that may have its place among those of its connection already.
pub fn send_at_owner(
    broker: &Arc<Broker>,
    owned: Owned<'_>,
    request: &RemotingCommand,
    origin: &Origin,
    ticket: Option<Ticket>,
    patience: Duration,
) -> impl Future<Output = Result<RemotingCommand, Failure>> + Send {
    pursue(
        broker,
        owned,
        request,
        origin,
        Tries::new(Repeat::Recognised, ticket, patience),
    )
}

/// Tries until it is done, or there is no point in going on.
async fn pursue(
    broker: &Arc<Broker>,
    owned: Owned<'_>,
    request: &RemotingCommand,
    origin: &Origin,
    mut tries: Tries,
) -> Result<RemotingCommand, Failure> {
    loop {
        let before = tries.asked_before();
        let (mut group, mut seen) = look(broker, owned, before)?;
        if let Some(ticket) = &mut tries.ticket
            && !ticket.go(way(broker, owned, group, &seen))
        {
            let turn = Box::pin(turn(broker, owned, before, ticket, tries.pursuit.deadline())).await;
            (group, seen) = turn.map_err(|failure| match tries.refused.take() {
                Some(refused) => refused.0,
                None => failure,
            })?;
        }
        if let Some(refused) = tries.refused.take()
            && tries.ticket.as_ref().is_none_or(Ticket::is_alone)
        {
            Box::pin(tries.pursuit.wait(broker, refused.1)).await;
            (group, seen) = look(broker, owned, before)?;
        }
        let (repeat, deadline) = (tries.repeat, tries.deadline);
        let outcome = match broker.replicas.get(group) {
            Some(replica) if seen.is_leader && repeat != Repeat::Harmless && tries.number.is_none() => {
                let served = leader::serve(broker, &replica, request, origin);
                timeout_at(deadline, served)
                    .await
                    .unwrap_or_else(|_| Err(too_late(repeat, tries.patience)))
            }
            _ => {
                let asked = Asked {
                    group,
                    request,
                    origin,
                    mark: tries.mark(broker, group),
                };
                let attempt = attempt(broker, asked, repeat, &seen, deadline, tries.ticket.as_mut());
                // A forced yield before the call is placed would let later sends overtake it.
                Box::pin(unconstrained(attempt)).await
            }
        };
        if let Some(outcome) = tries.learn(broker, owned, (group, &seen), outcome) {
            return outcome;
        }
    }
}

/// Which Raft group is to be asked, and what is known of its leader.
fn look(broker: &Broker, owned: Owned<'_>, before: Option<u16>) -> Result<(u16, Leadership), Failure> {
    let group = before.or_else(|| broker.directory.owner(owned));
    let group = group.ok_or(Failure::NotLeader { leader: None })?;
    Ok((group, broker.leaderships.of(group)))
}

/// Stands for a connection where the leader is on this node.
const HERE: NonZeroU64 = NonZeroU64::MIN;

/// The way that this send may share with others. `None` if the leader is a guess or not connected: the send goes alone.
fn way<'a>(broker: &Broker, owned: Owned<'_>, raft_group: u16, seen: &'a Leadership) -> Option<Way<'a>> {
    let connection = connection_to(broker, seen).filter(|_| !broker.directory.owner_is_hearsay(owned))?;
    Some((raft_group, seen, connection))
}

/// The connection to the leader, if that is known and connected.
fn connection_to(broker: &Broker, seen: &Leadership) -> Option<NonZeroU64> {
    match seen.leader.as_deref()? {
        leader if leader == broker.node => Some(HERE),
        leader => broker.peers.connection(leader),
    }
}

/// Waits until a send may go, and says where it goes then.
async fn turn(
    broker: &Broker,
    owned: Owned<'_>,
    before: Option<u16>,
    ticket: &mut Ticket,
    deadline: Instant,
) -> Result<(u16, Leadership), Failure> {
    let turn = poll_fn(|context| {
        let (group, seen) = match look(broker, owned, before) {
            Ok(looked) => looked,
            Err(failure) => return Poll::Ready(Err(failure)),
        };
        ticket
            .poll_go(context, way(broker, owned, group, &seen))
            .map(|turn| match turn {
                Ok(()) => Ok((group, seen)),
                Err(Barred::Full) => Err(Failure::Busy("too many sends to this queue wait already".to_owned())),
                Err(Barred::Overtaken) => Err(Failure::Busy("later sends to this queue are stored".to_owned())),
            })
    });
    let late = || Failure::Busy("what was sent to this queue before is not stored yet".to_owned());
    timeout_at(deadline, turn).await.unwrap_or_else(|_| Err(late()))
}

/// One try at the leader that is known now, given up when it cannot be the one to answer any more.
async fn attempt(
    broker: &Arc<Broker>,
    asked: Asked<'_>,
    repeat: Repeat,
    seen: &Leadership,
    deadline: Instant,
    ticket: Option<&mut Ticket>,
) -> Result<RemotingCommand, Failure> {
    let group = asked.group;
    let served = async {
        match (broker.replicas.get(group), seen.leader.as_deref()) {
            (Some(replica), _) if seen.is_leader => {
                let numbered = Origin {
                    mark: asked.mark,
                    ..asked.origin.clone()
                };
                leader::serve(broker, &replica, asked.request, &numbered).await
            }
            (_, Some(leader)) if leader != broker.node => call(broker, leader, asked, false, deadline, ticket).await,
            // Also where there is a replica here: it may not have heard of the others yet.
            _ => match any_member(broker, group) {
                Some(member) => call(broker, &member, asked, false, deadline, ticket).await,
                None => Err(Failure::NotLeader { leader: None }),
            },
        }
    };
    // A silent leader must not hold up what another one could answer.
    tokio::select! {
        biased;
        served = timeout_at(deadline, served) => served.unwrap_or_else(|_| Err(too_late(repeat, HOLD_MAX))),
        _ = broker.leaderships.changed(group, seen), if repeat == Repeat::Harmless => {
            Err(Failure::NotLeader { leader: None })
        }
        () = superseded(&broker.leaderships, group, seen), if repeat != Repeat::Harmless && !seen.is_leader => {
            Err(Failure::Unknown("another leader was elected before the answer came".to_owned()))
        }
    }
}

/// Some node with a replica of the group, a living one if there is one: it knows who leads.
fn any_member(broker: &Broker, raft_group: u16) -> Option<String> {
    let mut members: Vec<String> = broker.metadata.read(|metadata| {
        let raft_group = metadata.groups.get(&raft_group)?;
        Some(raft_group.members.iter().map(|replica| replica.node.clone()).collect())
    })?;
    members.retain(|node| *node != broker.node);
    let living: Vec<&String> = members.iter().filter(|node| broker.peers.is_living(node)).collect();
    match living.len() {
        0 => members.choose(&mut rand::rng()).cloned(),
        _ => living.choose(&mut rand::rng()).map(|node| (*node).clone()),
    }
}

/// Returns once another node leads than `seen` says, and the one before has had the time to answer: it does after a
/// leadership transfer, and never if it is silent.
async fn superseded(leaderships: &Leaderships, raft_group: u16, seen: &Leadership) {
    leaderships.succeeded(raft_group, seen).await;
    tokio::time::sleep(ANSWER_OF_OLD_LEADER_MAX).await;
}

fn too_late(repeat: Repeat, patience: Duration) -> Failure {
    let reason = format!("no answer within {} ms", patience.as_millis());
    match repeat {
        Repeat::Harmless => Failure::Unavailable(reason),
        Repeat::Harmful | Repeat::Recognised => Failure::Unknown(reason),
    }
}

/// A request that may wait for a message, where the ingress has no replica: it waits at the owner.
pub async fn wait_at_owner(
    broker: &Arc<Broker>,
    owned: Owned<'_>,
    request: &RemotingCommand,
    origin: &Origin,
    patience: Duration,
) -> Result<RemotingCommand, Failure> {
    let begun = Instant::now();
    let deadline = begun + patience + HOLD_MAX;
    let mut is_first = true;
    let ask = |group, seen: Leadership| {
        let mut request = request.clone();
        if !std::mem::take(&mut is_first) {
            // The next one waits no longer than what is left of the client's patience.
            let left = patience.saturating_sub(begun.elapsed()).max(PAUSE_MIN);
            let left_ms = i64::try_from(left.as_millis()).unwrap_or(i64::MAX);
            request.fields.set("suspendTimeoutMillis", left_ms);
        }
        async move {
            let asked = Asked {
                group,
                request: &request,
                origin,
                mark: None,
            };
            let target = seen.leader.as_deref().map(str::to_owned);
            let node = target.or_else(|| any_member(broker, group));
            let node = node.ok_or(Failure::NotLeader { leader: None })?;
            tokio::select! {
                answered = call(broker, &node, asked, true, deadline, None) => answered,
                // The new leader wakes the pull; the old one may be silent.
                _ = broker.leaderships.changed(group, &seen) => Err(Failure::NotLeader { leader: None }),
            }
        }
    };
    Pursuit::until(deadline).ask(broker, owned, ask).await
}

async fn call(
    broker: &Arc<Broker>,
    node: &str,
    asked: Asked<'_>,
    waits: bool,
    deadline: Instant,
    mut ticket: Option<&mut Ticket>,
) -> Result<RemotingCommand, Failure> {
    let group = asked.group;
    broker.metrics.forwarded.inc();
    // What nobody waits for may take its time.
    let is_awaited = !waits && !asked.request.is_one_way();
    let call = Call::Request(Forwarded {
        group,
        waits,
        mark: asked.mark,
        client: asked.origin.hosts.client,
        store_host: asked.origin.hosts.store_host,
        ingress: &broker.node,
        request: Cow::Borrowed(asked.request),
    });
    let question = (call.kind(), call.encode()).into();
    let started = Instant::now();
    let answer = ask(broker, node, question, deadline, ticket.as_mut_slice()).await;
    if is_awaited {
        broker.metrics.forward_seconds.observe(started.elapsed().as_secs_f64());
    }
    let outcome = answer.map_err(|error| failed(node, &error)).and_then(decode_reply);
    note_leader(&broker.leaderships, group, node, outcome.as_ref().err());
    outcome
}

/// Asks a node for what the sends of these tickets want. Those behind them wait as long as it cannot be handed on.
async fn ask(
    broker: &Broker,
    node: &str,
    question: Question,
    deadline: Instant,
    tickets: &mut [&mut Ticket],
) -> io::Result<Bytes> {
    let only = tickets.first().and_then(|ticket| ticket.connection());
    let mut placing = pin!(broker.peers.place(node, question, deadline.into_std(), only));
    let placed = match poll!(&mut placing) {
        Poll::Ready(placed) => placed,
        Poll::Pending => {
            tickets.iter_mut().for_each(|ticket| ticket.hold());
            placing.await
        }
    };
    tickets.iter_mut().for_each(|ticket| ticket.handed_on());
    placed?.answer().await
}

/// What a call that failed leaves open.
fn failed(node: &str, error: &io::Error) -> Failure {
    match peer::surely_not_sent(error) {
        true => Failure::NotLeader { leader: None },
        false => Failure::Unknown(format!("call {node}: {error}")),
    }
}

/// Learns who leads a Raft group from what a node answered.
fn note_leader(leaderships: &Leaderships, raft_group: u16, node: &str, failure: Option<&Failure>) {
    match failure {
        Some(Failure::NotLeader { leader: Some(leader) }) if leader != node => {
            leaderships.told.hint(raft_group, leader)
        }
        // These come from the leader.
        Some(Failure::Moved(_) | Failure::Busy(_)) => {}
        Some(_) => leaderships.told.forget(raft_group, node),
        None => leaderships.told.hint(raft_group, node),
    }
}
