//! Handles the name servers' key-value configuration, which is part of the metadata.
//!
//! Tools send each change to every name server; the repetitions change nothing. Flotilla itself reads no entry. In
//! particular, routes leave out `ORDER_TOPIC_CONFIG`, as they do by default in RocketMQ.

use std::sync::Arc;

use flotilla_api::remoting::bodies::KvTable;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::route::{KvHeader, KvResponse, NamespaceHeader, PutKvHeader};
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::features::Feature;
use flotilla_controller::metadata::Metadata;
use flotilla_controller::state::Command;
use flotilla_controller::state::limits::{NAME_BYTES_MAX, TEXT_BYTES_MAX};
use flotilla_errors::{ErrorKind, Failure};

use super::users;

/// Handles PUT_KV_CONFIG.
pub async fn put(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let header = PutKvHeader::decode(&request.fields)?;
    if !is_valid_name(header.namespace) || !is_valid_name(header.key) {
        return Err(Failure::invalid(format!(
            "the namespace and the key must each have 1 to {NAME_BYTES_MAX} bytes"
        )));
    }
    if header.value.len() > TEXT_BYTES_MAX {
        return Err(Failure::invalid(format!(
            "the value has {} bytes, but the limit is {TEXT_BYTES_MAX}",
            header.value.len()
        )));
    }
    // Controllers of earlier releases cannot decode the command, and would seem unreachable.
    let allowed = |metadata: &Metadata| metadata.cluster.allows(Feature::KvConfig).then_some(());
    if confirmed(broker, allowed).await.is_none() {
        let remark = format!(
            "the key-value configuration requires feature level {}; finish the upgrade first",
            Feature::KvConfig.level()
        );
        return Err(Failure::refused(remark));
    }
    set(broker, header.namespace, header.key, Some(header.value)).await?;
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

/// Handles DELETE_KV_CONFIG. Deleting a missing entry succeeds, also at a feature level without entries: the admin
/// library sends this request whenever it deletes a topic.
pub async fn delete(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let KvHeader { namespace, key } = KvHeader::decode(&request.fields)?;
    if broker.directory.allows(Feature::KvConfig) && is_valid_name(namespace) && is_valid_name(key) {
        set(broker, namespace, key, None).await?;
    }
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

/// Handles GET_KV_CONFIG.
pub async fn get(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let KvHeader { namespace, key } = KvHeader::decode(&request.fields)?;
    let value = confirmed(broker, |metadata| metadata.kv_value(namespace, key).map(str::to_owned)).await;
    let value = value.ok_or_else(|| not_found(&format!("Namespace: {namespace} Key: {key}")))?;
    let mut response = RemotingCommand::response(request, response::SUCCESS);
    KvResponse { value: Some(&value) }.encode(&mut response.fields);
    Ok(response)
}

/// Handles GET_KVLIST_BY_NAMESPACE.
pub async fn list(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let namespace = NamespaceHeader::decode(&request.fields)?.namespace;
    let table = confirmed(broker, |metadata| metadata.kv_config.get(namespace).cloned()).await;
    let table = table.ok_or_else(|| not_found(&format!("Namespace: {namespace}")))?;
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(KvTable { table }.to_bytes()))
}

/// Proposes a change to the controllers, and waits until the live name servers have applied it.
async fn set(broker: &Arc<Broker>, namespace: &str, key: &str, value: Option<&str>) -> Result<(), Failure> {
    let command = Command::SetKvConfig {
        namespace: namespace.to_owned(),
        key: key.to_owned(),
        value: value.map(str::to_owned),
    };
    let epoch = broker.controllers.propose(command).await?.epoch();
    users::wait_until_in_effect(broker, epoch).await;
    Ok(())
}

/// Looks something up in the metadata. If it is missing here, first catches up with the controllers.
async fn confirmed<T: Send>(broker: &Arc<Broker>, find: impl Fn(&Metadata) -> Option<T> + Send + Sync) -> Option<T> {
    if let Some(found) = broker.metadata.read(&find) {
        return Some(found);
    }
    topic_changes::catch_up(broker).await;
    broker.metadata.read(&find)
}

fn is_valid_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
}

fn not_found(what: &str) -> Failure {
    Failure::new(ErrorKind::NotFound, format!("No config item, {what}"))
}
