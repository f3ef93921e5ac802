//! Serves light queues at the leader of a Raft group: subscriptions, receives and queries. `docs/internals/light-queues.md`
//! explains the design.

mod index;
pub mod lag;
mod receive;
mod reset;
mod subscribe;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_cluster_view::leader_call::{CallFamily, LeaderCall, within};
use flotilla_cluster_view::{Broker, envelopes};
use flotilla_connected_clients::light::SessionKey;
use flotilla_controller::features::Feature;
use flotilla_errors::Failure;
use flotilla_replica::Replica;
use flotilla_replica::offset_commits::OffsetCommits;
use flotilla_state::OffsetUpdate;
use flotilla_transport::peer::CallKind;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::offset;
use crate::remoting::RemotingForm;
use crate::requests::light::{LightAction, LightRequest, LightResponse, calls};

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

impl CallFamily for LightRequest {
    type Reply = Bytes;
    type Error = Failure;

    fn feature(&self) -> Option<Feature> {
        Some(match self.action {
            LightAction::Reset(_) => Feature::LightResets,
            _ => Feature::LightQueues,
        })
    }

    fn is_idempotent(&self) -> bool {
        !matches!(self.action, LightAction::Pop { .. } | LightAction::Commit { .. })
    }

    fn serve<'a>(
        &'a self,
        broker: &'a Arc<Broker>,
        replica: &'a Arc<Replica>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Bytes, Failure>> {
        Box::pin(async move {
            match within(deadline, serve(broker, replica, self.clone())).await? {
                LightResponse::Json(body) => Ok(body),
                LightResponse::Pop(_) => unreachable!("a pop is forwarded like that of a client"),
            }
        })
    }

    fn encode(&self, broker: &Broker, raft_group: u16) -> (CallKind, Bytes) {
        envelopes::encode_remoting(broker, raft_group, RemotingForm::encode(self))
    }

    fn decode(reply: Bytes) -> Result<Bytes, Failure> {
        envelopes::decode_remoting(reply)
    }
}

/// Serves a [`LightRequest`].
pub async fn serve(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    LightRequest { topic: name, action }: LightRequest,
) -> Result<LightResponse, Failure> {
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
    let body = match action {
        LightAction::Subscribe(change) => calls::Subscribe::respond(&subscribe::subscribe(topic, &change).await?),
        LightAction::Recheck { group, is_urgent } => {
            match is_urgent {
                true => sessions.recheck(replica.number, &name, Some(&group)),
                false => sessions.open(topic.session_key(&group, None))?.recheck(false),
            }
            calls::Recheck::respond(&())
        }
        LightAction::Pop { consumer, limits } => {
            return receive::pop(topic, &consumer, limits).await.map(LightResponse::Pop);
        }
        LightAction::Wait { consumer, timeout_ms } => {
            let is_ready = receive::wait(topic, &consumer, Duration::from_millis(timeout_ms)).await?;
            calls::Wait::respond(&is_ready)
        }
        LightAction::LocalIndex { queue, query } => {
            calls::LocalIndex::respond(&index::local(topic, queue, query).await?)
        }
        LightAction::Index { queue, query } => calls::Index::respond(&index::whole(topic, queue, query).await?),
        LightAction::Lags { queue, group, names } => {
            calls::Lags::respond(&index::lags(topic, queue, &group, &names).await?)
        }
        LightAction::Describe { queue, name } => calls::Describe::respond(&index::describe(topic, queue, &name).await?),
        LightAction::ClientNames { group, client_id } => {
            let session = sessions.get(topic.session_key(&group, Some(&client_id)));
            let names: Option<Vec<String>> =
                session.map(|session| session.names().iter().map(ToString::to_string).collect());
            calls::ClientNames::respond(&names)
        }
        LightAction::Offset { queue, scoped_group } => {
            OffsetCommits::read_barrier(replica).await?;
            let stored = replica.state.consumer_offset(&scoped_group, &name, queue);
            topic.check_open(queue)?;
            calls::Offset::respond(&stored)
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
            OffsetCommits::commit(replica, update, None, true).await?;
            calls::Commit::respond(&())
        }
        LightAction::Reset(page) => calls::Reset::respond(&reset::reset(topic, page).await?),
    };
    Ok(LightResponse::Json(body))
}
