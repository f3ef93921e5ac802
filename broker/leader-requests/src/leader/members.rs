//! Serves consumer group membership from the coordinator. All nodes must return the same list, or clients would
//! allocate queues inconsistently.

use flotilla_api::filter::{Filter, TagFilter};
use flotilla_api::remoting::bodies::{
    Connection, ConsumeFromWhere, ConsumeType, ConsumerConnection, ConsumerList, MessageModel, SubscriptionData,
};
use flotilla_api::remoting::language;
use flotilla_cluster_view::coordinators;
use flotilla_connected_clients::Clients;
use flotilla_errors::{ErrorKind, Failure};
use flotilla_replica::Replica;
use flotilla_state::{ConsumerGroup, Subscription};

/// Returns the client ids of a consumer group, or code 1 if it has none, which clients treat as temporary.
pub async fn list(replica: &Replica, group: &str) -> Result<ConsumerList, Failure> {
    replica.group.read_index().await?;
    let client_ids: Vec<_> = coordinators::read_at_leader(replica, group, |known| {
        let members = known.into_iter().flat_map(|known| known.members.keys());
        members.cloned().collect()
    })?;
    if client_ids.is_empty() {
        return Err(Failure::refused(format!("no consumer for this group, {group}")));
    }
    Ok(ConsumerList { client_ids })
}

/// Returns the members of a consumer group after a ReadIndex, or code 206 if it has none.
pub async fn confirm_online(clients: &Clients, replica: &Replica, group: &str) -> Result<ConsumerConnection, Failure> {
    replica.group.read_index().await?;
    let known = coordinators::read_at_leader(replica, group, |known| known.cloned())?;
    let known = known.ok_or_else(|| {
        let remark = format!("the consumer group[{group}] not online");
        Failure::new(ErrorKind::ConsumerOffline, remark)
    })?;
    Ok(connection_list(clients, known))
}

pub fn connection_list(clients: &Clients, group: ConsumerGroup) -> ConsumerConnection {
    let connections = group.members.into_values().map(|member| Connection {
        // Only the node a client is connected to knows its address.
        client_addr: clients.connections.address_of(&member.client_id).map_or_else(
            || member.client_id.split('@').next().unwrap_or_default().to_owned(),
            |address| address.to_string(),
        ),
        client_id: member.client_id,
        language: language::name(member.language).to_owned(),
        version: member.version,
    });
    let shape = group.shape;
    ConsumerConnection {
        connections: connections.collect(),
        consume_from_where: ConsumeFromWhere::from_ordinal(shape.consume_from_where).unwrap_or_default(),
        consume_type: ConsumeType::from_ordinal(shape.consume_type).unwrap_or_default(),
        message_model: MessageModel::from_ordinal(shape.message_model).unwrap_or_default(),
        subscriptions: group
            .subscriptions
            .into_iter()
            .map(|(topic, subscription)| (topic, to_wire(subscription)))
            .collect(),
    }
}

fn to_wire(subscription: Subscription) -> SubscriptionData {
    let filter = Filter::parse(Some(&subscription.expression_type), &subscription.expression);
    let hashes = match filter {
        Ok(Filter::Tags(TagFilter::Listed(tags))) => tags.into_iter().map(|(hash, _)| hash).collect(),
        Ok(Filter::Tags(TagFilter::All) | Filter::Sql(_)) | Err(_) => Vec::new(),
    };
    let tags = match hashes.is_empty() {
        true => "",
        false => subscription.expression.as_str(),
    };
    let tags = tags.split("||").map(str::trim).filter(|tag| !tag.is_empty());
    SubscriptionData {
        class_filter_mode: false,
        tags_set: tags.map(str::to_owned).collect(),
        code_set: hashes,
        expression_type: subscription.expression_type,
        sub_string: subscription.expression,
        sub_version: subscription.version,
        topic: subscription.topic,
    }
}
