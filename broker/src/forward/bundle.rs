//! Sends of a connection that came together and go the same way are a *bundle*: one buffer, one call to the leader, and one
//! proposal there.
//!
//! Each send has its place in its lane ([`crate::clients::lanes`]), its number and its answer, as if it had come alone. A send
//! that is not done at the first try goes on alone, under its number.

use std::num::NonZeroU64;
use std::sync::Arc;

use flotilla_api::names;
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::{Envelope, RemotingCommand};
use flotilla_api::remoting::headers::send::{SendFields, SendMessageHeader};
use flotilla_controller::features::Feature;
use flotilla_controller::metadata::Topic;
use flotilla_raft_store::leadership::Leadership;
use tokio::task::unconstrained;
use tokio::time::{Instant, timeout_at};

use super::tries::Tries;
use super::{HOLD_MAX, Repeat, ask, connection_to, failed, note_leader, pursue, superseded, too_late};
use crate::clients::incoming::READ_BYTES;
use crate::clients::lanes::{Lanes, Ticket};
use crate::cluster::calls::Call;
use crate::cluster::new_message::{self, NewMessage};
use crate::cluster::sends::{Outcome, Sends, Stored, decode_outcomes};
use crate::cluster::{Broker, Origin, Owned};
use crate::error::Failure;
use crate::leader::send::{goes_on, send_bundle};
use crate::peer::Question;
use crate::process::metrics::observe_times;
use crate::state::ForwardMark;

/// Room that a bundle makes for each send that may follow its first one, beside the size of that one.
const SLACK_BYTES: usize = 16;

/// One message that goes on alone.
#[derive(Debug)]
pub struct Sent {
    pub request: RemotingCommand,
    pub begun: Instant,
    queue: u32,
    tries: Tries,
}

/// Sends that go the same way. `T` is what the caller keeps of each.
pub struct Bundle<T> {
    group: u16,
    seen: Leadership,
    /// To the leader; `None` if the leader is a guess or not connected.
    connection: Option<NonZeroU64>,
    begun: Instant,
    /// One for each member, see [`new_message`].
    messages: Vec<u8>,
    members: Vec<Member<T>>,
}

struct Member<T> {
    envelope: Envelope,
    ticket: Option<Ticket>,
    kept: T,
}

/// Puts sends that came together into bundles. They have to go on before anything is awaited.
pub struct Bundler<T> {
    begun: Instant,
    /// How many sends may still come, as far as the caller knows.
    expected: usize,
    others_understand: bool,
    /// Of the last send.
    topic: Option<Arc<Topic>>,
    bundles: Vec<Bundle<T>>,
    alone: Vec<(Sent, T)>,
}

/// Whether a request is a send that a bundle may take.
pub fn may_join(request: &RemotingCommand) -> bool {
    matches!(request.code, codes::SEND_MESSAGE | codes::SEND_MESSAGE_V2)
}

/// The message of such a request, if it is a single one that goes on as it came.
pub fn message_of(request: &RemotingCommand) -> Option<NewMessage<'_>> {
    let header = SendMessageHeader::decode(&request.fields, request.code != codes::SEND_MESSAGE).ok()?;
    single(&header, &request.body).filter(|_| !goes_on(request))
}

/// The message of a send, unless it is a batch or leaves its queue to the server.
pub fn single<'a>(header: &SendMessageHeader<'a>, body: &'a [u8]) -> Option<NewMessage<'a>> {
    NewMessage::of(header, body).filter(|_| !header.is_batch())
}

impl<T> Bundler<T> {
    pub fn new(broker: &Broker, expected: usize) -> Self {
        Self {
            begun: Instant::now(),
            expected,
            others_understand: broker.directory.allows(Feature::SendsTogether),
            topic: None,
            bundles: Vec::new(),
            alone: Vec::new(),
        }
    }

    /// Finds the way of a send. With lanes it gets its place behind the earlier ones. `kept` comes back if the send needs the
    /// way of any request: its queue or leader is not known here, or the node that is asked has to change it first.
    pub fn add(
        &mut self,
        broker: &Broker,
        lanes: Option<&Lanes>,
        (envelope, message): (Envelope, NewMessage<'_>),
        kept: T,
    ) -> Result<(), T> {
        self.expected = self.expected.saturating_sub(1);
        let Some(place) = self.place_of(broker, &message) else {
            return Err(kept);
        };
        let bundle = &mut self.bundles[place];
        let is_hearsay = broker.directory.owner_is_hearsay(message.owned());
        let connection = bundle.connection.filter(|_| !is_hearsay);
        let way = connection.map(|connection| (bundle.group, &bundle.seen, connection));
        let mut ticket = lanes.map(|lanes| lanes.ticket(message.topic, message.queue));
        let goes = match &mut ticket {
            Some(ticket) => ticket.go_with_others(way),
            None => way.is_some(),
        };
        if !goes {
            let tries = Tries::begun(self.begun, Repeat::Recognised, ticket, HOLD_MAX);
            self.alone.push((Sent::of(envelope, &message, self.begun, tries), kept));
            return Ok(());
        }
        // Only the first bundle: the others may get few.
        if place == 0 && bundle.members.is_empty() {
            let sends = self.expected + 1;
            bundle.members.reserve_exact(sends);
            let bytes = sends * (message.encoded_len() + SLACK_BYTES);
            bundle.messages.reserve(bytes.min(READ_BYTES));
        }
        message.put(&mut bundle.messages);
        bundle.members.push(Member { envelope, ticket, kept });
        Ok(())
    }

    /// Which of the bundles is for the queue of a message.
    fn place_of(&mut self, broker: &Broker, message: &NewMessage<'_>) -> Option<usize> {
        if message.producer_group == names::CLIENT_INNER_PRODUCER {
            return None;
        }
        if self.topic.as_ref().is_none_or(|last| last.config.name != message.topic) {
            let is_retry = names::group_of_retry_topic(message.topic).is_some();
            self.topic = broker.directory.topic(message.topic).filter(|_| !is_retry);
        }
        let group = broker.directory.owner_of_queue(self.topic.as_ref()?, message.queue)?;
        if let Some(known) = self.bundles.iter().position(|bundle| bundle.group == group) {
            return Some(known);
        }
        let seen = broker.leaderships.of(group);
        if !seen.is_leader && !self.others_understand {
            return None;
        }
        self.bundles.push(Bundle {
            group,
            connection: connection_to(broker, &seen),
            seen,
            begun: self.begun,
            messages: Vec::new(),
            members: Vec::new(),
        });
        Some(self.bundles.len() - 1)
    }

    /// The bundles, and the sends that go after others, or a way of which little is known.
    pub fn finish(mut self) -> (Vec<Bundle<T>>, Vec<(Sent, T)>) {
        self.bundles.retain(|bundle| !bundle.members.is_empty());
        (self.bundles, self.alone)
    }
}

/// A send whose outcome is known.
pub struct Done<'a, T> {
    pub envelope: Envelope,
    pub message: &'a NewMessage<'a>,
    pub outcome: Result<Stored, Failure>,
    pub kept: T,
}

impl<T> Bundle<T> {
    pub fn begun(&self) -> Instant {
        self.begun
    }

    pub fn envelopes(&self) -> impl ExactSizeIterator<Item = Envelope> {
        self.members.iter().map(|member| member.envelope)
    }

    /// Has the leader store the sends, and tells `done` of each finished one, in order. Returns the sends that go on alone.
    pub async fn send(
        mut self,
        broker: &Arc<Broker>,
        origin: &Origin,
        mut done: impl FnMut(Done<'_, T>),
    ) -> Vec<(Sent, T)> {
        let packed = std::mem::take(&mut self.messages);
        let messages = new_message::read_all(&packed).expect("the bundler wrote them");
        let (first_mark, outcomes) = self.first_try(broker, (&packed, &messages), origin).await;
        assert_eq!(outcomes.len(), self.members.len(), "each send has one outcome");
        let mut left = Vec::new();
        let ended = self.members.into_iter().zip(&messages).zip(outcomes);
        for (((Member { envelope, ticket, kept }, message), outcome), place) in ended.zip(0..) {
            let outcome = match outcome {
                Ok(stored) => {
                    ticket.into_iter().for_each(Ticket::stored);
                    Ok(stored)
                }
                Err(failure) => {
                    let mut tries = Tries::begun(self.begun, Repeat::Recognised, ticket, HOLD_MAX);
                    tries.number = first_mark.map(|first| (self.group, first.after(place)));
                    let Some(told) = tries.failed(broker, message.owned(), (self.group, &self.seen), failure) else {
                        left.push((Sent::of(envelope, message, self.begun, tries), kept));
                        continue;
                    };
                    Err(told)
                }
            };
            done(Done {
                envelope,
                message,
                outcome,
                kept,
            });
        }
        left
    }

    /// The outcomes, and the number of the first send if they went to another node.
    async fn first_try(
        &mut self,
        broker: &Arc<Broker>,
        (packed, messages): (&[u8], &[NewMessage<'_>]),
        origin: &Origin,
    ) -> (Option<ForwardMark>, Vec<Outcome>) {
        let (group, seen, count) = (self.group, &self.seen, messages.len());
        let deadline = self.begun + HOLD_MAX;
        let all = |failure| vec![Err(failure); count];
        match (broker.replicas.get(group), seen.leader.as_deref()) {
            (Some(replica), _) if seen.is_leader => {
                let served = timeout_at(deadline, send_bundle(broker, &replica, messages, None, origin)).await;
                let late = |_| all(too_late(Repeat::Recognised, HOLD_MAX));
                (None, served.unwrap_or_else(late))
            }
            (_, Some(leader)) if leader != broker.node => {
                let first = broker.sequences.next_of(group, count as u64);
                let sends = Call::Sends(Sends {
                    group,
                    first,
                    client: origin.client,
                    store_host: origin.store_host,
                    ingress: &broker.node,
                    messages: packed,
                });
                let question = Question {
                    kind: sends.kind(),
                    payload: sends.encode(),
                    requests: count as u32,
                };
                // What nobody waits for may take its time.
                let awaited = self.envelopes().filter(|envelope| !envelope.is_one_way()).count();
                let tickets = self.members.iter_mut().filter_map(|member| member.ticket.as_mut());
                let tickets = tickets.collect();
                let tried = async {
                    tokio::select! {
                        biased;
                        outcomes = call(broker, (leader, group), (question, awaited), deadline, tickets) => outcomes,
                        () = superseded(&broker.leaderships, group, seen) => {
                            all(Failure::Unknown("another leader was elected before the answer came".to_owned()))
                        }
                    }
                };
                // Put off for others in the middle of it, it would be overtaken.
                (Some(first), unconstrained(tried).await)
            }
            _ => (None, all(Failure::NotLeader { leader: None })),
        }
    }
}

async fn call(
    broker: &Broker,
    (leader, group): (&str, u16),
    (question, awaited): (Question, usize),
    deadline: Instant,
    mut tickets: Vec<&mut Ticket>,
) -> Vec<Outcome> {
    let count = question.requests as usize;
    broker.metrics.forwarded.inc_by(count as u64);
    let started = Instant::now();
    let answer = ask(broker, leader, question, deadline, &mut tickets).await;
    observe_times(&broker.metrics.forward_seconds, started.elapsed(), awaited);
    let outcomes = match answer {
        Ok(answer) => decode_outcomes(answer, count),
        Err(error) => vec![Err(failed(leader, &error)); count],
    };
    // A node that stored one of them, or judged it, leads.
    let leads = |outcome: &Outcome| matches!(outcome, Ok(_) | Err(Failure::Answer { .. }));
    let failure = match outcomes.iter().any(leads) {
        true => None,
        false => outcomes.iter().find_map(|outcome| outcome.as_ref().err()),
    };
    note_leader(&broker.leaderships, group, leader, failure);
    outcomes
}

impl Sent {
    fn of(envelope: Envelope, message: &NewMessage<'_>, begun: Instant, tries: Tries) -> Self {
        Self {
            request: message.request(envelope),
            begun,
            queue: message.queue,
            tries,
        }
    }

    /// Tries until it is done, or there is no point in going on.
    pub async fn go_on(self, broker: &Arc<Broker>, origin: &Origin) -> Result<RemotingCommand, Failure> {
        let topic = self.request.fields.get(SendFields::of(self.request.code).topic);
        let owned = Owned::Queue(topic.unwrap_or_default(), self.queue);
        pursue(broker, owned, &self.request, origin, self.tries).await
    }
}
