//! Defines the RPCs between nodes and their encoding. They are served in `broker/node/src/peer_calls.rs`.
//!
//! ```text
//! kind: 1 | payload
//! ```
//!
//! Nodes of adjacent releases use the same encoding. A node responds to an unknown kind as to a malformed request
//! ([`super::replies`]).

use std::borrow::Cow;
use std::io;
use std::net::SocketAddrV4;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flotilla_api::remoting::frame::{self, RemotingCommand};
use flotilla_api::remoting::hop;
use flotilla_connected_clients::delivery_credit::Demand;
use flotilla_state::ForwardMark;
use flotilla_transport::peer::CallKind;
use flotilla_transport::peer::Peers;
use futures_util::future::join_all;

use super::Broker;
use super::fields::{
    put_address, put_duration, put_name, put_tagged, put_text, take_address, take_duration, take_name, take_text,
};
use super::history::HistoryScope;
use super::sends::ForwardedSends;

/// An RPC between nodes. A decoded call borrows from its bytes.
#[derive(Clone, Debug, PartialEq)]
pub enum PeerCall<'a> {
    /// A client's request, for the leader of a Raft group.
    Request(ForwardedRequest<'a>),
    /// Bundled sends, for the leader of a Raft group. Requires `Feature::SendsTogether`.
    Sends(ForwardedSends<'a>),
    /// Lists the consumer group members that are alive on the node.
    AliveMembers,
    /// Checks whether a client is alive on the node and lists this consumer group in its heartbeats.
    Announces {
        client_id: &'a str,
        consumer_group: &'a str,
    },
    /// Notifies the node that the members of a consumer group changed.
    MembersChanged { consumer_group: &'a str },
    /// Notifies the node that a gRPC client's settings were refused. Requires `Feature::RefusedSettings`.
    SettingsRefused { client: u64, code: i32, reason: &'a str },
    /// Waits until the node's metadata has reached this epoch.
    HasEpoch(u64),
    /// Waits until the leader of a Raft group has applied `version` of a topic, or a later one.
    HasTopic { group: u16, version: u64, topic: &'a str },
    /// Requests that the leader of a Raft group log one step of a queue move.
    Step { group: u16, step: &'a [u8] },
    /// Like `Step`, but a node that does not lead the Raft group passes it to the leader.
    RelayedStep { group: u16, step: &'a [u8] },
    /// Tests the node's access to the bucket, in which it must find this object. Requires `Feature::Storage`.
    CheckStorage { marker: &'a str },
    /// Fetches the number of bytes that the node has yet to upload. Requires `Feature::Storage`.
    PendingUploads,
    /// Fetches the node's metadata changes after this epoch.
    Metadata { since: u64 },
    /// A request for a client that may be connected to the node.
    ToClient(ClientRequest<'a>),
    /// Fetches the subscriptions of a consumer group's clients on the node.
    Subscriptions { consumer_group: &'a str },
    /// Fetches the node's part of a cluster-wide response. Requires `Feature::WholeAnswers`.
    Part(Cow<'a, RemotingCommand>),
    /// Fetches the node's per-minute statistics since a time. Requires `Feature::History`.
    History { about: HistoryScope<'a>, since_ms: i64 },
    /// Lists the queues that the node's clients pull for these consumer groups. Requires `Feature::MixedConsumers`.
    PulledQueues { consumer_groups: &'a [u8] },
    /// Fetches records of a replica's store to repair another replica. Requires `Feature::StateRepair`.
    StatePage { group: u16, request: &'a [u8] },
    /// Has the leader of a Raft group pause or upload for a restore point. Requires `Feature::Backup`.
    Backup { group: u16, request: &'a [u8] },
    /// Queries a replica for a recovery from a lost quorum. Requires `Feature::Recovery`.
    Recovery { group: u16, query: &'a [u8] },
    /// Reads messages of a sealed segment for the compaction of its successor. Requires `Feature::Compaction`.
    CompactionPass { group: u16, query: &'a [u8] },
    /// Reserves time in the delivery schedule of a consumer group. Requires `Feature::DeliveryLimits`.
    ReserveDelivery { schedule: u64, demand: Demand },
    /// Fetches how far the node's clients have pulled each queue. Requires `Feature::PullOffsets`.
    PullOffsets,
    /// Fetches facts about the node, with its settings and metrics if `details` is set. Requires `Feature::Reports`.
    Report { details: bool },
    /// Redirects the next pulls of a consumer group's C++ clients on the node. Requires `Feature::PullingClients`.
    RedirectPulls {
        consumer_group: &'a str,
        topic: &'a str,
        offsets: &'a [u8],
    },
    /// Lists the node's connections that pull for a consumer group, and asks those of the `suspects` when their consumer
    /// started. Requires `Feature::PullingClients`.
    Pullers {
        consumer_group: &'a str,
        suspects: &'a [u8],
    },
}

/// A request that is forwarded, over one hop, to the leader:
///
/// ```text
/// | raft group: 2 | wait: 1 | mark: 1 | if marked: ingress process: 8, sequence: 8 |
/// | client: 6 | store host: 6 | ingress length: 1 | ingress | request |
/// ```
#[derive(Clone, Debug, PartialEq)]
pub struct ForwardedRequest<'a> {
    pub group: u16,
    /// The request is a long poll, and may wait at the leader up to its own timeout.
    pub waits: bool,
    pub mark: Option<ForwardMark>,
    pub client: SocketAddrV4,
    pub store_host: SocketAddrV4,
    /// The node that received the request from the client.
    pub ingress: &'a str,
    pub request: Cow<'a, RemotingCommand>,
}

/// A request for a client:
///
/// ```text
/// | selector: 1 | length: 2 | group | length: 2 | client id | action: 1 | limit in ms: 4 | request |
/// ```
#[derive(Clone, Debug, PartialEq)]
pub struct ClientRequest<'a> {
    pub client: ClientSelector<'a>,
    pub action: ClientAction<'a>,
}

/// Selects the client that a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientSelector<'a> {
    /// Any producer of this group.
    Producer(&'a str),
    /// The client with this id.
    Client(&'a str),
    /// The member of this consumer group with this id.
    Member(&'a str, &'a str),
}

/// What the receiving node does with the selected client.
#[derive(Clone, Debug, PartialEq)]
pub enum ClientAction<'a> {
    /// Report whether the client is connected.
    Probe,
    /// Send it a one-way request.
    Push(Cow<'a, RemotingCommand>),
    /// Send it a request and wait this long for the response.
    Call(Cow<'a, RemotingCommand>, Duration),
}

/// First byte of a call.
mod kind {
    pub const REQUEST: u8 = 1;
    pub const ALIVE_MEMBERS: u8 = 2;
    pub const ANNOUNCES: u8 = 3;
    pub const MEMBERS_CHANGED: u8 = 4;
    pub const HAS_EPOCH: u8 = 5;
    pub const HAS_TOPIC: u8 = 6;
    pub const STEP: u8 = 7;
    pub const RELAYED_STEP: u8 = 8;
    pub const METADATA: u8 = 9;
    pub const TO_CLIENT: u8 = 20;
    pub const SUBSCRIPTIONS: u8 = 21;
    pub const PART: u8 = 22;
    pub const HISTORY: u8 = 23;
    pub const SENDS: u8 = 24;
    pub const PULLED_QUEUES: u8 = 25;
    pub const STATE_PAGE: u8 = 26;
    pub const SETTINGS_REFUSED: u8 = 27;
    pub const RECOVERY: u8 = 28;
    pub const CHECK_STORAGE: u8 = 34;
    pub const PENDING_UPLOADS: u8 = 35;
    pub const BACKUP: u8 = 36;
    pub const COMPACTION_PASS: u8 = 45;
    pub const RESERVE_DELIVERY: u8 = 46;
    pub const PULL_OFFSETS: u8 = 47;
    pub const REPORT: u8 = 48;
    pub const REDIRECT_PULLS: u8 = 49;
    pub const PULLERS: u8 = 50;
}

/// The kinds that [`PeerCall::decode`] reads. A test compares them with `docs/formats.md`, so a new call cannot work
/// without a row there and a feature.
pub const KINDS: &[u8] = &[
    kind::REQUEST,
    kind::ALIVE_MEMBERS,
    kind::ANNOUNCES,
    kind::MEMBERS_CHANGED,
    kind::HAS_EPOCH,
    kind::HAS_TOPIC,
    kind::STEP,
    kind::RELAYED_STEP,
    kind::METADATA,
    kind::TO_CLIENT,
    kind::SUBSCRIPTIONS,
    kind::PART,
    kind::HISTORY,
    kind::SENDS,
    kind::PULLED_QUEUES,
    kind::STATE_PAGE,
    kind::SETTINGS_REFUSED,
    kind::RECOVERY,
    kind::CHECK_STORAGE,
    kind::PENDING_UPLOADS,
    kind::BACKUP,
    kind::COMPACTION_PASS,
    kind::RESERVE_DELIVERY,
    kind::PULL_OFFSETS,
    kind::REPORT,
    kind::REDIRECT_PULLS,
    kind::PULLERS,
];

/// [`HistoryScope`] as a byte.
mod about {
    pub const NODE: u8 = 0;
    pub const TOPIC: u8 = 1;
    pub const CONSUMER_GROUP: u8 = 2;
}

/// [`ClientSelector`] as a byte.
mod selector {
    pub const PRODUCER: u8 = 0;
    pub const CLIENT: u8 = 1;
    pub const MEMBER: u8 = 2;
}

/// [`ClientAction`] as a byte.
mod action_kind {
    pub const PROBE: u8 = 0;
    pub const PUSH: u8 = 1;
    pub const CALL: u8 = 2;
}

impl<'a> PeerCall<'a> {
    /// Classifies the call for the peer connection, so that calls that wait for messages or clients do not block
    /// others.
    pub fn kind(&self) -> CallKind {
        match self {
            Self::Request(ForwardedRequest { waits: true, .. })
            | Self::CheckStorage { .. }
            | Self::Report { .. }
            | Self::Pullers { .. }
            | Self::CompactionPass { .. }
            | Self::ToClient(ClientRequest {
                action: ClientAction::Call(..),
                ..
            }) => CallKind::LongPoll,
            _ => CallKind::Forward,
        }
    }

    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(self.estimated_len());
        match self {
            Self::Request(forwarded) => {
                out.put_u8(kind::REQUEST);
                forwarded.put(&mut out);
            }
            Self::Sends(sends) => {
                out.put_u8(kind::SENDS);
                sends.put(&mut out);
            }
            Self::AliveMembers => out.put_u8(kind::ALIVE_MEMBERS),
            Self::Announces {
                client_id,
                consumer_group,
            } => {
                out.put_u8(kind::ANNOUNCES);
                put_text(&mut out, client_id);
                put_text(&mut out, consumer_group);
            }
            Self::MembersChanged { consumer_group } => put_tagged(&mut out, kind::MEMBERS_CHANGED, consumer_group),
            Self::SettingsRefused { client, code, reason } => {
                out.put_u8(kind::SETTINGS_REFUSED);
                out.put_u64(*client);
                out.put_i32(*code);
                out.put_slice(reason.as_bytes());
            }
            Self::HasEpoch(epoch) => put_tagged(&mut out, kind::HAS_EPOCH, epoch.to_be_bytes()),
            Self::HasTopic { group, version, topic } => {
                out.put_u8(kind::HAS_TOPIC);
                out.put_u16(*group);
                out.put_u64(*version);
                out.put_slice(topic.as_bytes());
            }
            Self::Step { group, step } => put_for_group(&mut out, kind::STEP, *group, step),
            Self::RelayedStep { group, step } => put_for_group(&mut out, kind::RELAYED_STEP, *group, step),
            Self::StatePage { group, request } => put_for_group(&mut out, kind::STATE_PAGE, *group, request),
            Self::Recovery { group, query } => put_for_group(&mut out, kind::RECOVERY, *group, query),
            Self::CompactionPass { group, query } => put_for_group(&mut out, kind::COMPACTION_PASS, *group, query),
            Self::CheckStorage { marker } => put_tagged(&mut out, kind::CHECK_STORAGE, marker),
            Self::ReserveDelivery { schedule, demand } => {
                out.put_u8(kind::RESERVE_DELIVERY);
                out.put_u64(*schedule);
                put_duration(&mut out, demand.needed);
                put_duration(&mut out, demand.wanted);
            }
            Self::Report { details } => out.put_slice(&[kind::REPORT, u8::from(*details)]),
            Self::RedirectPulls {
                consumer_group,
                topic,
                offsets,
            } => {
                out.put_u8(kind::REDIRECT_PULLS);
                put_text(&mut out, consumer_group);
                put_text(&mut out, topic);
                out.put_slice(offsets);
            }
            Self::Pullers {
                consumer_group,
                suspects,
            } => {
                out.put_u8(kind::PULLERS);
                put_text(&mut out, consumer_group);
                out.put_slice(suspects);
            }
            Self::PullOffsets => out.put_u8(kind::PULL_OFFSETS),
            Self::PendingUploads => out.put_u8(kind::PENDING_UPLOADS),
            Self::Backup { group, request } => put_for_group(&mut out, kind::BACKUP, *group, request),
            Self::Metadata { since } => put_tagged(&mut out, kind::METADATA, since.to_be_bytes()),
            Self::ToClient(to_client) => {
                out.put_u8(kind::TO_CLIENT);
                to_client.put(&mut out);
            }
            Self::Subscriptions { consumer_group } => put_tagged(&mut out, kind::SUBSCRIPTIONS, consumer_group),
            Self::PulledQueues { consumer_groups } => put_tagged(&mut out, kind::PULLED_QUEUES, consumer_groups),
            Self::Part(request) => {
                out.put_u8(kind::PART);
                request.encode(&mut out);
            }
            Self::History { about, since_ms } => {
                let (kind, name) = match about {
                    HistoryScope::Node => (about::NODE, ""),
                    HistoryScope::Topic(name) => (about::TOPIC, *name),
                    HistoryScope::ConsumerGroup(name) => (about::CONSUMER_GROUP, *name),
                };
                out.put_u8(kind::HISTORY);
                out.put_i64(*since_ms);
                put_tagged(&mut out, kind, name);
            }
        }
        out.freeze()
    }

    /// Estimates the encoded length, to size the buffer.
    fn estimated_len(&self) -> usize {
        match self {
            Self::Sends(sends) => 1 + sends.encoded_len(),
            Self::Request(forwarded) => 64 + forwarded.ingress.len() + hop::encoded_len(&forwarded.request),
            Self::ToClient(asked) => 256 + asked.action.request().map_or(0, hop::encoded_len),
            Self::Step { step, .. } | Self::RelayedStep { step, .. } => 3 + step.len(),
            _ => 256,
        }
    }

    /// Decodes the output of [`PeerCall::encode`]. Returns `None` if this version does not understand it.
    pub fn decode(call: &'a Bytes) -> Option<Self> {
        let (kind, mut rest) = call.split_first()?;
        if !KINDS.contains(kind) {
            return None;
        }
        let text = |bytes: &'a [u8]| std::str::from_utf8(bytes).ok();
        Some(match *kind {
            kind::REQUEST => Self::Request(ForwardedRequest::read(call)?),
            kind::SENDS => Self::Sends(ForwardedSends::read(call)?),
            kind::ALIVE_MEMBERS => Self::AliveMembers,
            kind::ANNOUNCES => Self::Announces {
                client_id: take_text(&mut rest)?,
                consumer_group: take_text(&mut rest)?,
            },
            kind::MEMBERS_CHANGED => Self::MembersChanged {
                consumer_group: text(rest)?,
            },
            kind::SETTINGS_REFUSED => Self::SettingsRefused {
                client: rest.try_get_u64().ok()?,
                code: rest.try_get_i32().ok()?,
                reason: text(rest)?,
            },
            kind::HAS_EPOCH => Self::HasEpoch(rest.try_get_u64().ok()?),
            kind::HAS_TOPIC => Self::HasTopic {
                group: rest.try_get_u16().ok()?,
                version: rest.try_get_u64().ok()?,
                topic: text(rest)?,
            },
            kind::STEP => Self::Step {
                group: rest.try_get_u16().ok()?,
                step: rest,
            },
            kind::RELAYED_STEP => Self::RelayedStep {
                group: rest.try_get_u16().ok()?,
                step: rest,
            },
            kind::STATE_PAGE => Self::StatePage {
                group: rest.try_get_u16().ok()?,
                request: rest,
            },
            kind::RECOVERY => Self::Recovery {
                group: rest.try_get_u16().ok()?,
                query: rest,
            },
            kind::COMPACTION_PASS => Self::CompactionPass {
                group: rest.try_get_u16().ok()?,
                query: rest,
            },
            kind::BACKUP => Self::Backup {
                group: rest.try_get_u16().ok()?,
                request: rest,
            },
            kind::METADATA => Self::Metadata {
                since: rest.try_get_u64().ok()?,
            },
            kind::CHECK_STORAGE => Self::CheckStorage { marker: text(rest)? },
            kind::RESERVE_DELIVERY => Self::ReserveDelivery {
                schedule: rest.try_get_u64().ok()?,
                demand: Demand {
                    needed: take_duration(&mut rest)?,
                    wanted: take_duration(&mut rest)?,
                },
            },
            kind::PULL_OFFSETS => Self::PullOffsets,
            kind::REPORT => Self::Report {
                details: *rest.first()? != 0,
            },
            kind::REDIRECT_PULLS => Self::RedirectPulls {
                consumer_group: take_text(&mut rest)?,
                topic: take_text(&mut rest)?,
                offsets: rest,
            },
            kind::PULLERS => Self::Pullers {
                consumer_group: take_text(&mut rest)?,
                suspects: rest,
            },
            kind::PENDING_UPLOADS => Self::PendingUploads,
            kind::TO_CLIENT => Self::ToClient(ClientRequest::read(call)?),
            kind::SUBSCRIPTIONS => Self::Subscriptions {
                consumer_group: text(rest)?,
            },
            kind::PULLED_QUEUES => Self::PulledQueues { consumer_groups: rest },
            kind::PART => Self::Part(Cow::Owned(frame::decode(&mut BytesMut::from(rest)).ok()??)),
            kind::HISTORY => Self::History {
                since_ms: rest.try_get_i64().ok()?,
                about: match rest.try_get_u8().ok()? {
                    about::NODE => HistoryScope::Node,
                    about::TOPIC => HistoryScope::Topic(text(rest)?),
                    about::CONSUMER_GROUP => HistoryScope::ConsumerGroup(text(rest)?),
                    _ => return None,
                },
            },
            _ => return None,
        })
    }
}

/// Writes a call whose payload is for one Raft group, and is encoded by the caller.
fn put_for_group(out: &mut BytesMut, kind: u8, group: u16, payload: &[u8]) {
    out.put_u8(kind);
    out.put_u16(group);
    out.put_slice(payload);
}

impl<'a> ForwardedRequest<'a> {
    fn put(&self, out: &mut BytesMut) {
        out.put_u16(self.group);
        out.put_u8(u8::from(self.waits));
        out.put_u8(ForwardMark::byte(self.mark.as_ref()));
        if let Some(mark) = &self.mark {
            out.put_u64(mark.ingress);
            out.put_u64(mark.sequence);
        }
        put_address(out, self.client);
        put_address(out, self.store_host);
        put_name(out, self.ingress);
        hop::encode(&self.request, out);
    }

    fn read(call: &'a Bytes) -> Option<Self> {
        let mut rest = &call[1..];
        let group = rest.try_get_u16().ok()?;
        let waits = rest.try_get_u8().ok()? != 0;
        let mark = match ForwardMark::repeated_in(rest.try_get_u8().ok()?).ok()? {
            None => None,
            Some(repeated) => Some(ForwardMark {
                ingress: rest.try_get_u64().ok()?,
                sequence: rest.try_get_u64().ok()?,
                part: 0,
                repeated,
            }),
        };
        let client = take_address(&mut rest)?;
        let store_host = take_address(&mut rest)?;
        let ingress = take_name(&mut rest)?;
        Some(Self {
            group,
            waits,
            mark,
            client,
            store_host,
            ingress,
            request: Cow::Owned(hop::decode(call.slice_ref(rest))?),
        })
    }
}

impl<'a> ClientRequest<'a> {
    fn put(&self, out: &mut BytesMut) {
        let (kind, group, client_id) = match self.client {
            ClientSelector::Producer(group) => (selector::PRODUCER, group, ""),
            ClientSelector::Client(client_id) => (selector::CLIENT, "", client_id),
            ClientSelector::Member(group, client_id) => (selector::MEMBER, group, client_id),
        };
        out.put_u8(kind);
        put_text(out, group);
        put_text(out, client_id);
        let (kind, limit) = match &self.action {
            ClientAction::Probe => (action_kind::PROBE, Duration::ZERO),
            ClientAction::Push(_) => (action_kind::PUSH, Duration::ZERO),
            ClientAction::Call(_, limit) => (action_kind::CALL, *limit),
        };
        out.put_u8(kind);
        out.put_u32(u32::try_from(limit.as_millis()).unwrap_or(u32::MAX));
        if let Some(request) = self.action.request() {
            hop::encode(request, out);
        }
    }

    fn read(call: &'a Bytes) -> Option<Self> {
        let mut rest = &call[1..];
        let kind = rest.try_get_u8().ok()?;
        let (group, client_id) = (take_text(&mut rest)?, take_text(&mut rest)?);
        let client = match kind {
            selector::PRODUCER => ClientSelector::Producer(group),
            selector::CLIENT => ClientSelector::Client(client_id),
            selector::MEMBER => ClientSelector::Member(group, client_id),
            _ => return None,
        };
        let kind = rest.try_get_u8().ok()?;
        let limit = Duration::from_millis(u64::from(rest.try_get_u32().ok()?));
        let request = || Some(Cow::Owned(hop::decode(call.slice_ref(rest))?));
        let action = match kind {
            action_kind::PROBE => ClientAction::Probe,
            action_kind::PUSH => ClientAction::Push(request()?),
            action_kind::CALL => ClientAction::Call(request()?, limit),
            _ => return None,
        };
        Some(Self { client, action })
    }
}

impl ClientAction<'_> {
    fn request(&self) -> Option<&RemotingCommand> {
        match self {
            Self::Probe => None,
            Self::Push(request) | Self::Call(request, _) => Some(request),
        }
    }
}

/// Sends a call to a node. See [`flotilla_transport::peer::surely_not_sent`] for whether a failed call may have been executed.
pub fn call_node<'a>(
    broker: &'a Broker,
    node: &'a str,
    call: &PeerCall<'_>,
    deadline: Instant,
) -> impl Future<Output = io::Result<Bytes>> + use<'a> {
    let (kind, call) = (call.kind(), call.encode());
    broker.peers.call_kind(node, kind, call, deadline)
}

/// Sends a call to all other live nodes concurrently, and returns each node's response or error.
pub async fn call_other_nodes(broker: &Broker, call: &PeerCall<'_>, timeout: Duration) -> Vec<io::Result<Bytes>> {
    let (nodes, deadline) = (other_live_nodes(&broker.peers), Instant::now() + timeout);
    join_all(nodes.iter().map(|node| call_node(broker, node, call, deadline))).await
}

/// Returns the names of the other live nodes.
pub fn other_live_nodes(peers: &Peers) -> Vec<String> {
    let nodes = peers.nodes().into_iter();
    nodes
        .filter(|node| node.live && !node.is_local)
        .map(|node| node.name)
        .collect()
}

#[cfg(test)]
mod tests;
