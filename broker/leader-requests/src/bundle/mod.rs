//! Groups the concurrent sends of a connection by Raft group. Each *bundle* uses one buffer, one RPC to the leader and
//! one proposal ([`dispatch`]). Small bundles share the RPC and the proposal with bundles of other connections.
//!
//! Each send keeps its own ticket in its lane ([`flotilla_connected_clients::lanes`]), sequence number and response. A
//! send whose first attempt fails is retried individually, under the same sequence number.

mod dispatch;

use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;

use bytes::Bytes;
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::{Envelope, RemotingCommand};
use flotilla_api::remoting::headers::send::SendMessageHeader;
use flotilla_api::{names, properties};
use flotilla_cluster_view::addressed_message::AddressedMessage;
use flotilla_cluster_view::leader_retry::AttemptTarget;
use flotilla_cluster_view::pools::{BundlePayload, FirstAttempt, PoolTarget};
use flotilla_cluster_view::sends::Stored;
use flotilla_cluster_view::{Broker, Hosts, Origin, addressed_message};
use flotilla_connected_clients::incoming::READ_BYTES;
use flotilla_connected_clients::lanes::{LaneTicket, Lanes};
use flotilla_controller::features::Feature;
use flotilla_controller::link::LinkPhase;
use flotilla_controller::metadata::Topic;
use flotilla_errors::{Failure, catch_panic};
use tokio::time::Instant;

use crate::forward::attempts::Attempts;
use crate::forward::{FORWARD_TIMEOUT, Idempotency, connection_to, forward_with_retries};
use crate::leader::light_scope;
use crate::requests::send::{SendOptions, SendRequest};

/// Extra buffer capacity per expected send, in addition to the size of the bundle's first send.
const SLACK_BYTES: usize = 16;
/// A connection with more requests in flight does not pool its bundles, because a pooled bundle blocks the lanes of
/// later sends.
const POOLED_REQUESTS_MAX: usize = 8;

/// A send that is forwarded or retried individually, outside a bundle.
#[derive(Debug)]
pub struct UnbundledSend {
    pub envelope: Envelope,
    pub begun: Instant,
    /// As in a bundle.
    encoded: Bytes,
    attempts: Attempts,
}

/// Sends to the same Raft group. `T` is the caller's context for each send.
pub struct Bundle<T> {
    target: PoolTarget,
    begun: Instant,
    is_pooled: bool,
    load: BundlePayload,
    members: Vec<(Envelope, T)>,
}

/// Sorts concurrent sends into bundles. The caller must dispatch the bundles before it awaits anything.
pub struct Bundler<T> {
    hosts: Hosts,
    begun: Instant,
    /// Requests in flight on the connection, including the sends added so far.
    in_flight: usize,
    /// The caller's estimate of how many sends will follow.
    expected: usize,
    peers_support_bundles: bool,
    /// The topic of the last send.
    topic: Option<Arc<Topic>>,
    bundles: Vec<Bundle<T>>,
    unbundled: Vec<(UnbundledSend, T)>,
}

/// Returns whether the request code is that of a send that can join a bundle.
pub fn can_bundle(request: &RemotingCommand) -> bool {
    matches!(request.code, codes::SEND_MESSAGE | codes::SEND_MESSAGE_V2)
}

/// Returns the message of a send, unless it is a batch or lets the server select the queue.
pub fn single_message<'a>(header: &SendMessageHeader<'a>, body: &'a [u8]) -> Option<AddressedMessage<'a>> {
    AddressedMessage::of(header, body).filter(|_| !header.is_batch())
}

impl<T> Bundler<T> {
    pub fn new(broker: &Broker, client: SocketAddr, in_flight: usize, expected: usize) -> Self {
        Self {
            hosts: Hosts::of(broker, client),
            in_flight,
            begun: Instant::now(),
            expected,
            peers_support_bundles: broker.directory.allows(Feature::SendsTogether),
            topic: None,
            bundles: Vec::new(),
            unbundled: Vec::new(),
        }
    }

    /// Routes a send and, if `lanes` is given, orders it behind earlier sends. Returns `context` as an error if the
    /// send must take the general request path: its queue or leader is not known here, or this node has to rewrite it
    /// first.
    pub fn add(
        &mut self,
        broker: &Broker,
        lanes: Option<&Lanes>,
        envelope: Envelope,
        mut message: AddressedMessage<'_>,
        context: T,
    ) -> Result<(), T> {
        self.expected = self.expected.saturating_sub(1);
        self.in_flight += 1;
        let Some(index) = self.bundle_index(broker, &mut message) else {
            return Err(context);
        };
        let Bundle {
            target, load, members, ..
        } = &mut self.bundles[index];
        let is_hint = broker.directory.is_owner_unconfirmed(message.routing_key());
        let connection = target.connection.filter(|_| !is_hint);
        let path = connection.map(|connection| (target.raft_group, &target.seen, connection));
        let mut ticket = lanes.map(|lanes| lanes.ticket(message.topic, message.queue));
        let can_join = match &mut ticket {
            Some(ticket) => ticket.try_start_pipelined(path),
            None => path.is_some(),
        };
        if !can_join {
            let attempts = Attempts::started_at(self.begun, Idempotency::Deduplicated, ticket, FORWARD_TIMEOUT);
            self.unbundled
                .push((UnbundledSend::new(envelope, &message, self.begun, attempts), context));
            return Ok(());
        }
        // Preallocate only for the first bundle: the others may get few sends.
        if index == 0 && members.is_empty() {
            let sends = self.expected + 1;
            members.reserve_exact(sends);
            load.tickets.reserve_exact(lanes.map_or(0, |_| sends));
            let bytes = sends * (message.encoded_len() + SLACK_BYTES);
            load.messages.reserve(bytes.min(READ_BYTES));
        }
        message.put(&mut load.messages);
        load.sends += 1;
        load.awaited += usize::from(!envelope.is_one_way());
        load.tickets.extend(ticket);
        members.push((envelope, context));
        Ok(())
    }

    /// Returns the index of the bundle for a message's queue, creating the bundle if needed. A message with a
    /// priority or a light queue is first readdressed to the queue that stores those.
    fn bundle_index(&mut self, broker: &Broker, message: &mut AddressedMessage<'_>) -> Option<usize> {
        if message.producer_group == names::CLIENT_INNER_PRODUCER {
            return None;
        }
        if self.topic.as_ref().is_none_or(|last| last.config.name != message.topic) {
            let is_retry = names::group_of_retry_topic(message.topic).is_some();
            self.topic = broker.directory.topic(message.topic).filter(|_| !is_retry);
        }
        let topic = self.topic.as_ref()?;
        // The leader forwards sends to a link's source one by one.
        let attributes = &topic.config.attributes;
        if attributes.is_linked() && attributes.link_phase() == Some(LinkPhase::Mirroring.name()) {
            return None;
        }
        if let Some(priority) = properties::priority(message.properties) {
            message.queue = topic.config.queue_of_priority(priority);
        }
        if let Some(queue) = light_scope::queue_of_message(&topic.config, message.properties) {
            message.queue = queue;
        }
        let sent = message.properties;
        if sent.contains(properties::INNER_MULTI_DISPATCH) || sent.contains(properties::TIMER_DELETE_KEY) {
            return None;
        }
        let group = broker.directory.owner_of_queue(topic, message.queue)?;
        if let Some(known) = self.bundles.iter().position(|bundle| bundle.target.raft_group == group) {
            return Some(known);
        }
        let seen = broker.leaderships.of(group);
        if !seen.is_leader && !self.peers_support_bundles {
            return None;
        }
        // There is usually only one bundle.
        self.bundles.reserve_exact(1);
        self.bundles.push(Bundle {
            target: PoolTarget {
                raft_group: group,
                connection: connection_to(broker, &seen),
                seen,
            },
            begun: self.begun,
            is_pooled: false,
            load: BundlePayload::empty(self.hosts),
            members: Vec::new(),
        });
        Some(self.bundles.len() - 1)
    }

    /// Returns the bundles, and the sends that must go individually because they wait for earlier sends or their route
    /// is uncertain.
    pub fn finish(mut self) -> (Vec<Bundle<T>>, Vec<(UnbundledSend, T)>) {
        self.bundles.retain(|bundle| !bundle.members.is_empty());
        for bundle in &mut self.bundles {
            bundle.is_pooled = self.in_flight <= POOLED_REQUESTS_MAX;
        }
        (self.bundles, self.unbundled)
    }
}

/// A send whose outcome is known.
pub struct CompletedSend<'a, T> {
    pub envelope: Envelope,
    pub store_host: SocketAddrV4,
    pub message: &'a AddressedMessage<'a>,
    pub outcome: Result<Stored, Failure>,
    pub context: T,
}

impl<T> Bundle<T> {
    pub fn begun(&self) -> Instant {
        self.begun
    }

    pub fn envelopes(&self) -> impl ExactSizeIterator<Item = Envelope> {
        self.members.iter().map(|(envelope, _)| *envelope)
    }

    /// Sends the bundle to the leader and calls `done` for each completed send, in order. Returns the sends to retry
    /// individually.
    pub async fn send(
        self,
        broker: &Arc<Broker>,
        mut done: impl FnMut(CompletedSend<'_, T>),
    ) -> Vec<(UnbundledSend, T)> {
        let Self {
            target,
            begun,
            is_pooled,
            load,
            members,
        } = self;
        let deadline = begun + FORWARD_TIMEOUT;
        let (load, FirstAttempt { first, outcomes }) = match is_pooled {
            true => dispatch::pooled(broker, &target, load, deadline).await,
            false => Box::pin(dispatch::immediate(broker, &target, load, deadline)).await,
        };
        let mut messages = Vec::with_capacity(load.sends);
        addressed_message::read_all(&load.messages, &mut messages).expect("the bundler encodes valid messages");
        let (mut tickets, mut to_retry) = (load.tickets.into_iter(), Vec::new());
        let ended = members.into_iter().zip(&messages).zip(outcomes);
        for ((((envelope, context), message), outcome), index) in ended.zip(0..) {
            let ticket = tickets.next();
            let outcome = match outcome {
                Ok(stored) => {
                    ticket.into_iter().for_each(LaneTicket::mark_stored);
                    Ok(stored)
                }
                Err(failure) => {
                    let mut attempts = Attempts::started_at(begun, Idempotency::Deduplicated, ticket, FORWARD_TIMEOUT);
                    attempts.sequence = first.map(|first| (target.raft_group, first.after(index)));
                    let attempted = AttemptTarget {
                        group: target.raft_group,
                        leadership: &target.seen,
                    };
                    let Some(final_failure) =
                        attempts.record_failure(broker, message.routing_key(), attempted, failure)
                    else {
                        to_retry.push((UnbundledSend::new(envelope, message, begun, attempts), context));
                        continue;
                    };
                    Err(final_failure)
                }
            };
            done(CompletedSend {
                envelope,
                store_host: load.hosts.store_host,
                message,
                outcome,
                context,
            });
        }
        to_retry
    }
}

impl UnbundledSend {
    fn new(envelope: Envelope, message: &AddressedMessage<'_>, begun: Instant, attempts: Attempts) -> Self {
        let mut encoded = Vec::new();
        message.put(&mut encoded);
        Self {
            envelope,
            begun,
            encoded: encoded.into(),
            attempts,
        }
    }

    /// Retries the send until it succeeds, fails permanently or times out, and returns what `done` makes of its outcome.
    pub async fn forward<T>(
        self,
        broker: &Arc<Broker>,
        origin: &Origin,
        done: impl FnOnce(&AddressedMessage<'_>, Result<Stored, Failure>) -> T,
    ) -> T {
        let message = AddressedMessage::take(&mut &self.encoded[..]).expect("encoded by `new`");
        let request = SendRequest {
            message,
            body: &self.encoded.slice_ref(message.body),
            options: SendOptions::default(),
        };
        let forwarded = forward_with_retries(broker, message.routing_key(), &request, origin, self.attempts);
        done(&message, catch_panic(self.envelope.code, forwarded).await)
    }
}
