//! Serves heartbeats and unregistrations at the leader of a coordinator slot, which maintains consumer group
//! membership.
//!
//! A client sends heartbeats to every node in its route, so the leader keeps a member's recorded node while that node
//! is alive. Otherwise every heartbeat would move the member and rebalance the whole group.

use flotilla_api::names;
use flotilla_api::remoting::bodies::{ConsumerData, HeartbeatData};
use flotilla_cluster_view::{Broker, Origin, coordinators};
use flotilla_errors::{Failure, check_group};
use flotilla_replica::{Replica, propose};
use flotilla_state::limits::{GROUPS_PER_CLIENT_MAX, NAME_BYTES_MAX, SUBSCRIPTIONS_PER_GROUP_MAX, TEXT_BYTES_MAX};
use flotilla_state::{Command, GroupShape, Join, JoinGroup, Refusal, Subscription};
use tracing::warn;
use xxhash_rust::xxh3::xxh3_64;

use crate::requests::membership::{Heartbeat, Unregister};

/// Maximum length of a client id.
const CLIENT_ID_BYTES_MAX: usize = 255;
/// Maximum size of the groups and subscriptions that a node keeps for one client. 1,024 consumer groups, each with one
/// topic and its retry topic, use a third of it.
const CLIENT_BYTES_MAX: usize = 1024 * 1024;
/// The overhead counted for each group and subscription, in addition to its strings.
const ENTRY_BYTES: usize = 64;

/// Applies a heartbeat that may change the membership.
pub async fn join(broker: &Broker, replica: &Replica, heartbeat: &Heartbeat, origin: &Origin) -> Result<(), Failure> {
    let Some(any_group) = heartbeat
        .data
        .consumers
        .first()
        .map(|consumer| consumer.group_name.as_str())
    else {
        return Ok(());
    };
    // A new leader may not have applied the client's current membership yet.
    replica.group.read_index().await?;
    let change = membership_change(broker, replica, heartbeat, origin);
    if let Some(join) = change.map_err(|refusal| coordinators::slot_not_open(any_group, refusal))? {
        warn_of_changes(replica, &join);
        propose::one(replica, &Command::Join(join)).await?;
    }
    Ok(())
}

/// Validates a heartbeat and drops invalid groups. The failure of the first dropped group is returned to the client after
/// the other groups are registered.
pub fn validate(data: &mut HeartbeatData) -> Result<Option<Failure>, Failure> {
    if data.client_id.is_empty() || data.client_id.len() > CLIENT_ID_BYTES_MAX {
        return Err(Failure::malformed("clientID is missing or too long"));
    }
    let mut left_out = None;
    let mut is_valid = |group: &str| match check_group(group) {
        Ok(()) => true,
        Err(failure) => {
            left_out.get_or_insert(failure);
            false
        }
    };
    data.consumers.retain(|consumer| is_valid(&consumer.group_name));
    data.producers.retain(|producer| is_valid(&producer.group_name));
    check_limits(data)?;
    Ok(left_out)
}

/// Rejects a heartbeat that exceeds the per-client limits of a node or of a command.
fn check_limits(data: &HeartbeatData) -> Result<(), Failure> {
    let limit = |what: &str, number: usize, max: usize| match number <= max {
        true => Ok(()),
        false => Err(Failure::invalid(format!(
            "heartbeat refused: {number} {what}, at most {max} are allowed"
        ))),
    };
    limit("consumer groups", data.consumers.len(), GROUPS_PER_CLIENT_MAX)?;
    limit("producer groups", data.producers.len(), GROUPS_PER_CLIENT_MAX)?;
    let producers = data.producers.iter();
    let mut bytes: usize = producers.map(|producer| ENTRY_BYTES + producer.group_name.len()).sum();
    for consumer in &data.consumers {
        bytes += ENTRY_BYTES + consumer.group_name.len();
        let subscriptions = &consumer.subscriptions;
        limit(
            "subscriptions of a group",
            subscriptions.len(),
            SUBSCRIPTIONS_PER_GROUP_MAX,
        )?;
        for subscription in subscriptions {
            let (kind, expression) = (subscription.expression_type.len(), subscription.sub_string.len());
            limit("bytes of an expression type", kind, NAME_BYTES_MAX)?;
            limit("bytes of an expression", expression, TEXT_BYTES_MAX)?;
            bytes += ENTRY_BYTES + subscription.topic.len() + kind + expression;
        }
    }
    limit("bytes of groups and subscriptions", bytes, CLIENT_BYTES_MAX)
}

/// Returns the replicated part of a heartbeat, its consumer groups, or `None` if nothing would change. Producers are
/// tracked only by the nodes that they are connected to.
pub fn membership_change(
    broker: &Broker,
    replica: &Replica,
    Heartbeat {
        data,
        language,
        version,
    }: &Heartbeat,
    origin: &Origin,
) -> Result<Option<Join>, Refusal> {
    let mut join = Join {
        client_id: data.client_id.clone(),
        node: origin.node(broker).to_owned(),
        language: *language,
        version: *version,
        groups: data
            .consumers
            .iter()
            .map(|consumer| join_group(consumer, data.without_subscriptions))
            .collect(),
        now_ms: broker.clock.now_ms(),
    };
    for wanted in &mut join.groups {
        keep_retry_subscription(replica, wanted)?;
    }
    replica.state.change_of(join, |node| broker.peers.is_live(node))
}

/// Only remoting push consumers subscribe to the retry topic. If heartbeats of other members removed that subscription, a
/// mixed consumer group would rebalance with every heartbeat.
fn keep_retry_subscription(replica: &Replica, wanted: &mut JoinGroup) -> Result<(), Refusal> {
    let retry_topic = names::retry_topic(&wanted.group);
    if let Some(subscriptions) = &mut wanted.subscriptions
        && subscriptions.len() < SUBSCRIPTIONS_PER_GROUP_MAX
        && subscriptions.iter().all(|one| one.topic != retry_topic)
    {
        let known = replica
            .state
            .consumer_group(&wanted.group, |known| known?.subscriptions.get(&retry_topic).cloned());
        subscriptions.extend(known?);
    }
    Ok(())
}

/// Returns a consumer's subscriptions. Invalid topic names are dropped silently, because after a failed heartbeat Java
/// clients cannot pull with SQL92 filters.
pub fn valid_subscriptions(consumer: &ConsumerData) -> Vec<Subscription> {
    let subscriptions = consumer
        .subscriptions
        .iter()
        .filter(|subscription| names::validate_topic(&subscription.topic).is_ok());
    let subscriptions = subscriptions.map(|subscription| Subscription {
        topic: subscription.topic.clone(),
        expression_type: subscription.expression_type.clone(),
        expression: subscription.sub_string.clone(),
        version: subscription.sub_version,
    });
    subscriptions.collect()
}

fn join_group(consumer: &ConsumerData, without_subscriptions: bool) -> JoinGroup {
    JoinGroup {
        group: consumer.group_name.clone(),
        shape: GroupShape {
            consume_type: consumer.consume_type.ordinal(),
            message_model: consumer.message_model.ordinal(),
            consume_from_where: consumer.consume_from_where.ordinal(),
        },
        subscriptions: (!without_subscriptions).then(|| valid_subscriptions(consumer)),
    }
}

/// Removes a client from a consumer group, regardless of its recorded node.
pub async fn leave(replica: &Replica, request: &Unregister) -> Result<(), Failure> {
    let Some(group) = request.consumer_group.as_deref() else {
        return Ok(());
    };
    replica.group.read_index().await?;
    let member = coordinators::read_at_leader(replica, group, |known| {
        known?.members.get(request.client_id.as_str()).cloned()
    })?;
    if let Some(member) = member {
        let command = Command::Leave {
            client_id: member.client_id,
            node: member.node,
            groups: vec![group.to_owned()],
        };
        propose::one(replica, &command).await?;
    }
    Ok(())
}

/// Returns a hash of a client's subscriptions that ignores their versions.
pub fn digest(subscriptions: &[Subscription]) -> u64 {
    let mut texts: Vec<String> = subscriptions
        .iter()
        .map(|one| format!("{}\n{}\n{}\n", one.topic, one.expression_type, one.expression))
        .collect();
    texts.sort_unstable();
    xxh3_64(texts.concat().as_bytes())
}

/// [`digest`] without retry topics, which only some kinds of clients subscribe to.
pub fn digest_without_retries(subscriptions: &[Subscription]) -> u64 {
    let mut subscriptions = subscriptions.to_vec();
    subscriptions.retain(|one| !one.topic.starts_with(names::RETRY_PREFIX));
    digest(&subscriptions)
}

/// Logs a warning at the coordinator if a joining member's subscriptions differ from those of the other members.
pub fn warn_of_changes(replica: &Replica, join: &Join) {
    for wanted in &join.groups {
        let Some(new) = &wanted.subscriptions else { continue };
        let changed = replica.state.consumer_group(&wanted.group, |known| {
            let known = known.filter(|known| known.members.keys().any(|member| *member != join.client_id))?;
            let before: Vec<Subscription> = known.subscriptions.values().cloned().collect();
            (digest_without_retries(&before) != digest_without_retries(new)).then_some(())
        });
        if let Ok(Some(())) = changed {
            warn!(
                consumer_group = wanted.group,
                client_id = join.client_id,
                "members of a consumer group have different subscriptions; the latest heartbeat applies to all, so give every member the same subscriptions"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_api::remoting::codes::response;
    use flotilla_api::remoting::frame::{Envelope, RemotingCommand};

    use super::*;
    use crate::remoting::membership::{decode_heartbeat, heartbeat_response};

    fn decode(request: &RemotingCommand) -> Result<(HeartbeatData, Option<Failure>), Failure> {
        let mut data = decode_heartbeat(request)?.data;
        validate(&mut data).map(|left_out| (data, left_out))
    }

    const BODY: &str = r#"{"clientID":"10.0.0.1@1#2","consumerDataSet":[
        {"consumeFromWhere":"CONSUME_FROM_FIRST_OFFSET","consumeType":"CONSUME_PASSIVELY","groupName":"CG",
         "messageModel":"CLUSTERING","subscriptionDataSet":[
            {"subString":"TagA||TagB","subVersion":17,"topic":"T"},{"subString":"*","subVersion":17,"topic":"bad topic"}]},
        {"groupName":"bad group"}],"producerDataSet":[{"groupName":"PG"}]}"#;

    #[test]
    fn invalid_heartbeat_entries_are_skipped_and_reported() {
        let (data, left_out) = decode(&RemotingCommand::request(34).with_body(BODY.as_bytes())).unwrap();
        let (code, remark) = left_out.unwrap().code_and_remark();
        assert_eq!(code, response::INVALID_PARAMETER);
        assert!(remark.contains("bad group"), "{remark}");
        assert_eq!(data.consumers.len(), 1);
        let group = join_group(&data.consumers[0], false);
        assert_eq!(
            group.shape,
            GroupShape {
                consume_type: 1,
                message_model: 1,
                consume_from_where: 4
            }
        );
        let subscriptions = group.subscriptions.unwrap();
        assert_eq!(subscriptions.len(), 1);
        assert_eq!((subscriptions[0].topic.as_str(), subscriptions[0].version), ("T", 17));
        assert_eq!(subscriptions[0].expression_type, "TAG");
        assert!(join_group(&data.consumers[0], true).subscriptions.is_none());
    }

    fn group(number: usize, subscriptions: usize, expression: &str) -> String {
        let subscriptions = (0..subscriptions)
            .map(|topic| format!(r#"{{"subString":"{expression}","subVersion":17,"topic":"Topic{topic}"}}"#));
        let subscriptions: Vec<String> = subscriptions.collect();
        let subscriptions = subscriptions.join(",");
        format!(r#"{{"groupName":"Group{number}","subscriptionDataSet":[{subscriptions}]}}"#)
    }

    fn decoded(consumers: &[String], producers: &[String]) -> Result<HeartbeatData, Failure> {
        let (consumers, producers) = (consumers.join(","), producers.join(","));
        let body = format!(r#"{{"clientID":"c","consumerDataSet":[{consumers}],"producerDataSet":[{producers}]}}"#);
        decode(&RemotingCommand::request(34).with_body(body.into_bytes())).map(|(data, _)| data)
    }

    fn groups(count: usize, subscriptions: usize) -> Vec<String> {
        (0..count)
            .map(|number| group(number, subscriptions, "TagA||TagB"))
            .collect()
    }

    #[test]
    fn heartbeat_at_size_limits_is_accepted() {
        let max = GROUPS_PER_CLIENT_MAX;
        for (consumers, producers) in [(groups(500, 3), 500), (groups(max, 2), max)] {
            let data = decoded(&consumers, &groups(producers, 0)).unwrap();
            assert_eq!(
                (data.consumers.len(), data.producers.len()),
                (consumers.len(), producers)
            );
        }
        assert!(decoded(&groups(1, SUBSCRIPTIONS_PER_GROUP_MAX), &[]).is_ok());
        assert!(decoded(&[group(0, 1, &"a".repeat(TEXT_BYTES_MAX))], &[]).is_ok());
    }

    #[test]
    fn heartbeat_over_size_limits_is_rejected() {
        let large: Vec<String> = (0..70)
            .map(|number| group(number, 1, &"a".repeat(TEXT_BYTES_MAX)))
            .collect();
        let kind = "k".repeat(NAME_BYTES_MAX + 1);
        let kind = format!(
            r#"{{"groupName":"G","subscriptionDataSet":[{{"expressionType":"{kind}","subString":"*","topic":"T"}}]}}"#
        );
        for (consumers, producers) in [
            (groups(GROUPS_PER_CLIENT_MAX + 1, 0), Vec::new()),
            (Vec::new(), groups(GROUPS_PER_CLIENT_MAX + 1, 0)),
            (groups(1, SUBSCRIPTIONS_PER_GROUP_MAX + 1), Vec::new()),
            (vec![group(0, 1, &"a".repeat(TEXT_BYTES_MAX + 1))], Vec::new()),
            (vec![kind], Vec::new()),
            (large, Vec::new()),
        ] {
            let failure = decoded(&consumers, &producers).unwrap_err();
            let (code, remark) = failure.code_and_remark();
            assert_eq!(code, response::INVALID_PARAMETER, "{remark}");
            assert!(remark.starts_with("heartbeat refused: "), "{remark}");
        }
    }

    #[test]
    fn a_heartbeat_without_client_is_refused() {
        assert!(decode(&RemotingCommand::request(34).with_body(&b"{}"[..])).is_err());
        assert!(decode(&RemotingCommand::request(34)).is_err());
    }

    #[test]
    fn heartbeat_response_keeps_clients_sending_subscriptions() {
        let response = heartbeat_response(Envelope::of(34));
        assert_eq!(response.fields.get("IS_SUPPORT_HEART_BEAT_V2"), Some("true"));
        assert_eq!(response.fields.get("IS_SUB_CHANGE"), Some("true"));
        assert!(response.version >= 232, "clients read the broker's version from here");
    }

    fn subscription(topic: &str, expression: &str, version: i64) -> Subscription {
        Subscription {
            topic: topic.to_owned(),
            expression_type: "TAG".to_owned(),
            expression: expression.to_owned(),
            version,
        }
    }

    #[test]
    fn subscription_digest_ignores_order_and_version() {
        let one = [subscription("T", "*", 1), subscription("U", "a", 1)];
        let same = [subscription("U", "a", 2), subscription("T", "*", 2)];
        assert_eq!(digest(&one), digest(&same));
        assert_ne!(digest(&one), digest(&one[..1]));
        assert_ne!(
            digest(&one),
            digest(&[subscription("T", "*", 1), subscription("U", "b", 1)])
        );
    }
}
