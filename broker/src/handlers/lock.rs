//! LOCK_BATCH_MQ and UNLOCK_BATCH_MQ at the node the client asked: each owner locks its part of the queues.
//!
//! A Raft group that one of the asked queues left says so, before it does anything; then the owners are asked queue by queue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::bodies::{LockBatchRequest, LockBatchResponse, MessageQueue};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use futures_util::future::join_all;
use tokio::time::Instant;

use crate::cluster::{Broker, Origin, Owned};
use crate::error::Failure;
use crate::forward::{self, Repeat};
use crate::leader::lock::decode;

/// Clients wait one second: what some owners granted must not wait longer for others that nobody leads.
const PATIENCE: Duration = Duration::from_millis(600);
/// Queues asked for at a time, where each is asked for alone.
const ONE_BY_ONE_MAX: usize = 64;

/// Has the owners of the queues asked, each for its own, and puts their answers together.
pub async fn route(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
    repeat: Repeat,
) -> Result<RemotingCommand, Failure> {
    let LockBatchRequest {
        queues,
        client_id,
        consumer_group,
        ..
    } = decode(request)?;
    let mut parts: BTreeMap<u16, Vec<MessageQueue>> = BTreeMap::new();
    for queue in queues {
        // Nobody can hold what does not exist.
        if let Some(group) = broker.directory.owner(owned(&queue)) {
            parts.entry(group).or_default().push(queue);
        }
    }
    let question = Question {
        broker,
        request,
        origin,
        repeat,
        client_id,
        consumer_group,
        deadline: Instant::now() + PATIENCE,
    };
    let asked: Vec<u16> = parts.keys().copied().collect();
    let parts = parts.into_iter().map(|(group, queues)| question.part(group, queues));
    let parts: Vec<_> = parts.collect();
    let (mut held, mut failure, mut passes) = (Vec::new(), None, false);
    for (group, answers) in asked.into_iter().zip(join_all(parts).await) {
        for answer in answers {
            match answer {
                Ok(answer) if request.code == codes::LOCK_BATCH_MQ && answer.code == response::SUCCESS => {
                    held.extend(LockBatchResponse::from_bytes(&answer.body)?.queues);
                }
                Ok(_) => {}
                Err(other) => {
                    failure = Some(other);
                    passes |= !broker.leaderships.has_no_leader_for_long(group);
                }
            }
        }
    }
    match failure {
        // Java clients stop to pull the queues that are missing in an answer, and look again after 20 s; after a failure
        // they keep what they have. So a group without a leader for long is left out, and an election is not.
        Some(failure) if held.is_empty() || passes => Err(failure),
        _ if request.code == codes::LOCK_BATCH_MQ => {
            let body = LockBatchResponse { queues: held };
            Ok(RemotingCommand::response(request, response::SUCCESS).with_body(body.to_bytes()))
        }
        _ => Ok(RemotingCommand::response(request, response::SUCCESS)),
    }
}

fn owned(queue: &MessageQueue) -> Owned<'_> {
    Owned::Queue(&queue.topic, u32::try_from(queue.queue).unwrap_or(u32::MAX))
}

/// What all owners are asked alike.
struct Question<'a> {
    broker: &'a Arc<Broker>,
    request: &'a RemotingCommand,
    origin: &'a Origin,
    repeat: Repeat,
    client_id: String,
    consumer_group: String,
    deadline: Instant,
}

impl Question<'_> {
    /// Asks a Raft group for its part, or the owners of each of the queues if one has left it.
    async fn part(&self, raft_group: u16, queues: Vec<MessageQueue>) -> Vec<Result<RemotingCommand, Failure>> {
        match self.ask(Owned::Group(raft_group), queues.clone()).await {
            Err(Failure::Moved(_)) => {
                let mut answers = Vec::with_capacity(queues.len());
                for some in queues.chunks(ONE_BY_ONE_MAX) {
                    let asked = some.iter().map(|queue| self.ask(owned(queue), vec![queue.clone()]));
                    let asked: Vec<_> = asked.collect();
                    answers.extend(join_all(asked).await);
                }
                answers
            }
            answer => vec![answer],
        }
    }

    async fn ask(&self, owned: Owned<'_>, queues: Vec<MessageQueue>) -> Result<RemotingCommand, Failure> {
        let body = LockBatchRequest {
            queues,
            client_id: self.client_id.clone(),
            consumer_group: self.consumer_group.clone(),
            only_this_broker: false,
        };
        let part = self.request.clone().with_body(body.to_bytes());
        let patience = self.deadline.saturating_duration_since(Instant::now());
        forward::at_owner_within(self.broker, owned, &part, self.origin, self.repeat, patience).await
    }
}
