//! Serves light queues at the leader of a Raft group: subscriptions, receives and queries. `docs/internals/light-queues.md`
//! explains the design.

mod index;
pub mod lag;
pub mod protocol;
mod receive;
mod subscribe;

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::bodies;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_base::error::Failure;
use flotilla_cluster::clients::light::SessionKey;
use flotilla_cluster::context::Broker;
use flotilla_replica::Replica;
use flotilla_replica::offset_commits::OffsetCommits;
use flotilla_state::OffsetUpdate;
use protocol::{LightAction, LightRequest};

use super::{offset, partial_response};

/// A lite topic at one of its leaders.
#[derive(Clone, Copy)]
struct LedTopic<'a> {
    broker: &'a Arc<Broker>,
    replica: &'a Arc<Replica>,
    name: &'a str,
    queues: u32,
}

impl<'a> LedTopic<'a> {
    fn session_key(self, consumer_group: &'a str, client_id: Option<&'a str>) -> SessionKey<'a> {
        SessionKey {
            raft_group: self.replica.number,
            topic: self.name,
            consumer_group,
            client_id,
        }
    }

    fn queue_of(self, name: &str) -> u32 {
        flotilla_state::light::queue_of(name, self.queues)
    }

    /// Fails with the queue's new place unless it is open here.
    fn check_open(self, queue: u32) -> Result<(), Failure> {
        offset::open_generation(self.replica, self.name, queue).map(drop)
    }
}

/// Serves a [`LightRequest`].
pub async fn serve(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    request: &RemotingCommand,
) -> Result<RemotingCommand, Failure> {
    let LightRequest { topic: name, action } = bodies::from_bytes(&request.body)?;
    // A stale state only delays a receive: apply checks its pop, and reports later changes.
    if !matches!(action, LightAction::Pop { .. } | LightAction::Wait { .. }) {
        replica.group.read_index().await?;
    }
    let queues = replica
        .state
        .with(|state| state.topics.get(&name).map(|topic| topic.config.queues));
    let topic = LedTopic {
        broker,
        replica,
        name: &name,
        queues: queues.ok_or_else(|| Failure::Unavailable(format!("topic {name} is not in this Raft group yet")))?,
    };
    let sessions = &broker.clients.light_sessions;
    Ok(match action {
        LightAction::Subscribe(change) => partial_response(request, &subscribe::subscribe(topic, &change).await?),
        LightAction::Recheck { group, is_urgent } => {
            match is_urgent {
                true => sessions.recheck(replica.number, &name, Some(&group)),
                false => sessions.open(topic.session_key(&group, None))?.recheck(false),
            }
            partial_response(request, &())
        }
        LightAction::Pop { consumer, limits } => receive::pop(topic, &consumer, limits, request).await?,
        LightAction::Wait { consumer, timeout_ms } => {
            let is_ready = receive::wait(topic, &consumer, Duration::from_millis(timeout_ms)).await?;
            partial_response(request, &is_ready)
        }
        LightAction::LocalIndex { queue, query } => {
            partial_response(request, &index::local(topic, queue, query).await?)
        }
        LightAction::Index { queue, query } => partial_response(request, &index::whole(topic, queue, query).await?),
        LightAction::Lags { queue, group, names } => {
            partial_response(request, &index::lags(topic, queue, &group, &names).await?)
        }
        LightAction::Describe { queue, name } => {
            partial_response(request, &index::describe(topic, queue, &name).await?)
        }
        LightAction::ClientNames { group, client_id } => {
            let session = sessions.get(topic.session_key(&group, Some(&client_id)));
            let names: Option<Vec<String>> =
                session.map(|session| session.names().iter().map(ToString::to_string).collect());
            partial_response(request, &names)
        }
        LightAction::Offset { queue, scoped_group } => {
            OffsetCommits::read_barrier(replica).await?;
            let stored = replica.state.consumer_offset(&scoped_group, &name, queue);
            topic.check_open(queue)?;
            partial_response(request, &stored)
        }
        LightAction::Commit {
            queue,
            scoped_group,
            offset,
        } => {
            topic.check_open(queue)?;
            let update = OffsetUpdate {
                group: scoped_group,
                topic: name.clone(),
                queue,
                offset,
            };
            OffsetCommits::commit(replica, update, !request.is_one_way()).await?;
            partial_response(request, &())
        }
    })
}
