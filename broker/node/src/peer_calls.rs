//! Dispatches calls from other nodes, including forwarded client requests.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use flotilla_api::remoting::codes::request as codes;
use flotilla_cluster_view::calls::{ForwardedRequest, PeerCall};
use flotilla_cluster_view::replies::{
    encode_flag, encode_members, encode_optional_flag, encode_reply, encode_step, not_understood,
};
use flotilla_cluster_view::sends::{ForwardedSends, encode_outcomes};
use flotilla_cluster_view::{Broker, Hosts, Origin, delivery_limit, topic_changes};
use flotilla_errors::{Failure, catch_panic};
use flotilla_leader_requests::leader::pull_route;
use flotilla_leader_requests::leader::send::{DecodedBundles, send_bundles};
use flotilla_leader_requests::members::{client_calls, membership, redirects, shared_ids, sharing, subscriptions};
use flotilla_leader_requests::{leader, remoting};
use flotilla_replica::Replica;
use flotilla_request_handlers::node_stats;
use flotilla_tasks::recovery::queries;
use flotilla_tasks::repair::state_pages;
use flotilla_tasks::{backup, compaction, queue_moves};

/// Handles a call from another node.
pub async fn serve(broker: &Arc<Broker>, call: Bytes) -> Bytes {
    let Some(call) = PeerCall::decode(&call) else {
        return not_understood();
    };
    match call {
        PeerCall::Request(forwarded) => serve_request(broker, forwarded).await,
        PeerCall::Sends(sends) => serve_sends(broker, &sends).await,
        PeerCall::AliveMembers => encode_members(&broker.clients.connections.alive_members()),
        PeerCall::Announces {
            client_id,
            consumer_group,
        } => encode_optional_flag(membership::announced_locally(broker, client_id, consumer_group)),
        PeerCall::MembersChanged { consumer_group } => {
            membership::notify_consumers(&broker.clients.connections, consumer_group);
            Bytes::new()
        }
        PeerCall::SettingsRefused { client, code, reason } => {
            broker
                .clients
                .refused_settings
                .record(client, code, reason, Instant::now());
            Bytes::new()
        }
        PeerCall::HasEpoch(epoch) => {
            topic_changes::wait_for_epoch(broker, epoch).await;
            Bytes::new()
        }
        PeerCall::HasTopic { group, version, topic } => {
            encode_flag(topic_changes::wait_for_topic_version(broker, group, topic, version).await)
        }
        PeerCall::Step { group, step } => encode_step(&queue_moves::serve(broker, group, step).await),
        PeerCall::RelayedStep { group, step } => encode_step(&queue_moves::relay(broker, group, step).await),
        PeerCall::Metadata { since } => {
            serde_json::to_vec(&broker.metadata.since(since)).map_or_else(|_| Bytes::new(), Bytes::from)
        }
        PeerCall::CheckStorage { marker } => flotilla_http::serve_storage_check(broker, marker).await,
        PeerCall::Report { details } => flotilla_http::doctor::serve_report(broker, details).await,
        PeerCall::PendingUploads => flotilla_http::serve_pending_uploads(broker),
        PeerCall::ToClient(asked) => client_calls::serve(broker, asked).await.encode(),
        PeerCall::Subscriptions { consumer_group } => subscriptions::serve(broker, consumer_group),
        PeerCall::PulledQueues { consumer_groups } => sharing::serve(broker, consumer_groups),
        PeerCall::RedirectPulls {
            consumer_group,
            topic,
            offsets,
        } => redirects::serve(broker, consumer_group, topic, offsets),
        PeerCall::Pullers {
            consumer_group,
            suspects,
        } => shared_ids::serve(broker, consumer_group, suspects).await,
        PeerCall::PullOffsets => sharing::serve_pull_offsets(broker),
        PeerCall::ReserveDelivery { schedule, demand } => delivery_limit::serve(broker, schedule, demand),
        PeerCall::Part(request) => node_stats::serve(broker, &request),
        PeerCall::Recovery { group, query } => queries::serve(broker, group, query).await,
        PeerCall::StatePage { group, request } => state_pages::serve(broker, group, request).await,
        PeerCall::Backup { group, request } => backup::serve(broker, group, request).await,
        PeerCall::CompactionPass { group, query } => compaction::serve(broker, group, query).await,
        PeerCall::History { about, since_ms } => flotilla_http::serve_history(broker, about, since_ms),
    }
}

async fn serve_sends(broker: &Arc<Broker>, sends: &ForwardedSends<'_>) -> Bytes {
    let Some(bundles) = DecodedBundles::decode(sends.bundles.iter().copied()) else {
        return not_understood();
    };
    broker.metrics.forwarded_in.inc_by(bundles.messages.len() as u64);
    match local_leader(broker, sends.group) {
        Ok(replica) => encode_outcomes(send_bundles(broker, &replica, &bundles, Some(sends.first)).await),
        Err(failure) => encode_reply(&Err(failure), None),
    }
}

/// Returns the replica if this node leads the Raft group; otherwise an error that names the leader.
fn local_leader(broker: &Broker, raft_group: u16) -> Result<Arc<Replica>, Failure> {
    let replica = broker
        .replicas
        .get(raft_group)
        .filter(|replica| replica.group.is_leader());
    replica.ok_or_else(|| Failure::NotLeader {
        leader: broker.leaderships.of(raft_group).leader.as_deref().map(str::to_owned),
    })
}

/// Returns the local follower if it is current and may serve the pulls of the node `ingress`.
fn follower_for(broker: &Broker, raft_group: u16, ingress: &str) -> Option<Arc<Replica>> {
    let is_near = broker
        .metadata
        .read(|metadata| metadata.share_zone(ingress, &broker.node));
    broker
        .replicas
        .get(raft_group)
        .filter(|replica| is_near && replica.is_caught_up())
}

async fn serve_request(broker: &Arc<Broker>, forwarded: ForwardedRequest<'_>) -> Bytes {
    broker.metrics.forwarded_in.inc();
    let ForwardedRequest {
        group,
        waits,
        mark,
        client,
        store_host,
        ingress,
        request,
    } = forwarded;
    let origin = Origin {
        hosts: Hosts { client, store_host },
        ingress: Some(ingress.to_owned()),
        connection: None,
        mark,
    };
    let is_pull = matches!(request.code, codes::PULL_MESSAGE | codes::LITE_PULL_MESSAGE);
    let outcome = match local_leader(broker, group) {
        Ok(replica) => leader::serve_forwarded(broker, &replica, &request, &origin, waits).await,
        Err(failure) => match follower_for(broker, group, ingress).filter(|_| waits && is_pull) {
            Some(replica) => {
                let served = async {
                    let mut pull = remoting::pull::decode(&request, &broker.clients.filters)?;
                    let pulled = pull_route::pull_at_follower(broker, &replica, &mut pull, &origin).await?;
                    Ok(remoting::pull::encode_response(request.envelope(), &pull, pulled))
                };
                catch_panic(request.code, served).await
            }
            None => Err(failure),
        },
    };
    encode_reply(&outcome, Some(&request))
}
