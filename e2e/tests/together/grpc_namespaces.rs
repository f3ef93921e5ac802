//! A gRPC client's namespace selects `namespace%topic` and `namespace%group`, unless only the plain topic exists.
//!
//! Each user has permissions only for the names that its requests must resolve to, so a call that resolves wrongly is
//! rejected.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use flotilla_api::grpc::{self, Code, MessageQueue, Resource, pull_message_response, settings, telemetry_command};
use flotilla_bench::caller::Caller;
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::grpc_clients::{Language, Program, long_timeout};
use flotilla_e2e::grpc_requests::{block_on, code_of_stream, connect_as};
use flotilla_e2e::{admin, grpc_flows, wait};
use serde_json::{Value, json};

const SOON: Duration = Duration::from_secs(90);
const PASSWORD: &str = "a-long-enough-secret";

fn encoded(name: &str) -> String {
    name.replace('%', "%25")
}

fn put(cluster: &Cluster, path: &str, body: &Value) -> Result<()> {
    cluster.http(0).put_ok(&encoded(path), body).map(drop)
}

/// Topics exist in the namespaces `live` and `test` and without one, but not in `old`.
fn start(nodes: usize) -> Result<Cluster> {
    let cluster = Shape::of(nodes).controllers(1).steady_leaders().auth().start()?;
    for (topic, kind) in [
        ("orders", "normal"),
        ("shared", "normal"),
        ("live%orders", "normal"),
        ("test%orders", "normal"),
        ("live%payments", "transaction"),
        ("live%reminders", "delay"),
    ] {
        put(
            &cluster,
            &format!("/v1/topics/{topic}"),
            &json!({ "queues": 1, "type": kind }),
        )?;
    }
    for (user, resources) in [
        ("live", &["Topic:live%*", "Group:live%*"][..]),
        ("test", &["Topic:test%*", "Group:test%*"]),
        ("lender", &["Topic:loans", "Topic:live%loans"]),
        ("old", &["Topic:orders", "Group:billing"]),
        (
            "mixed",
            &["Topic:live%orders", "Group:live%both", "Topic:shared", "Group:both"],
        ),
    ] {
        put(&cluster, &format!("/v1/users/{user}"), &json!({ "password": PASSWORD }))?;
        let rule = |resource| json!({ "resource": resource, "actions": ["Pub", "Sub"], "decision": "allow" });
        let rules: Vec<Value> = resources.iter().map(rule).collect();
        put(&cluster, &format!("/v1/acls/{user}"), &json!({ "rules": rules }))?;
    }
    Ok(cluster)
}

#[test]
fn java_clients_get_only_the_messages_of_their_namespace() -> Result<()> {
    let program = Program::install(Language::Java)?;
    let cluster = start(3)?;
    let client = program.start(cluster.folder(), &grpc_flows::address(&cluster, 0), None)?;
    let tell = |namespace: &str, task: &str| {
        client.tell(&format!(
            "{task} namespace={namespace} user={namespace}:{PASSWORD} {}",
            long_timeout()
        ))
    };
    for (namespace, consumer) in [("live", "push"), ("test", "simple again=1"), ("old", "push")] {
        tell(
            namespace,
            &format!("{consumer} as={namespace} topic=orders group=billing"),
        )?;
        tell(
            namespace,
            &format!("send as=to-{namespace} body={namespace} topic=orders count=3"),
        )?;
    }
    tell("live", "send as=half topic=payments end=check")?;
    tell("live", "push as=paid topic=payments group=bank")?;
    tell("live", "send as=late topic=reminders delay=3600000 recall=1")?;
    for (namespace, prefix) in [("live", "live%"), ("test", "test%"), ("old", "")] {
        client.await_told(namespace, "got", 3, SOON)?;
        wait::until("all messages are acknowledged", SOON, || {
            let next =
                cluster
                    .client(0)?
                    .consumer_offset(&format!("{prefix}billing"), &format!("{prefix}orders"), 0)?;
            Ok((next >= Some(3)).then_some(()))
        })?;
        let bodies: BTreeSet<String> = client.got(namespace).into_iter().map(|got| got.body).collect();
        assert_eq!(bodies, (0..3).map(|number| format!("{namespace}-{number}")).collect());
        assert_eq!(client.told(namespace, "topic")[..3], ["orders"; 3]);
    }
    client.await_told("late", "recalled", 1, SOON)?;
    client.await_told("paid", "got", 1, SOON)?;
    let log = cluster.nodes()[0].logged()?;
    assert_eq!(log.matches("namespace is ignored").count(), 1);
    Ok(())
}

fn live(name: &str) -> Option<Resource> {
    Some(Resource {
        resource_namespace: "live".to_owned(),
        name: name.to_owned(),
    })
}

fn queue() -> Option<MessageQueue> {
    Some(MessageQueue {
        topic: live("orders"),
        ..MessageQueue::default()
    })
}

async fn connect(cluster: &Cluster, user: &str) -> Result<Caller> {
    connect_as(cluster.grpc(0), user, (user, PASSWORD)).await
}

#[allow(clippy::needless_update, reason = "some requests have no other field")]
async fn checks_permissions_on_resolved_names(cluster: &Cluster) -> Result<()> {
    let (allowed, denied) = (connect(cluster, "live").await?, connect(cluster, "old").await?);
    macro_rules! check {
        ($($request:ident { $($field:ident: $value:expr),* })*) => {$(
            let name = stringify!($request).trim_end_matches("Request");
            let request = grpc::$request { $($field: $value,)* ..Default::default() };
            assert_ne!(code_of_stream(&allowed, name, &request).await?, Code::Unauthorized, "{name}");
            assert_eq!(code_of_stream(&denied, name, &request).await?, Code::Unauthorized, "{name}");
        )*};
    }
    check! {
        QueryRouteRequest { topic: live("orders") }
        SendMessageRequest { messages: vec![grpc::Message { topic: live("orders"), ..Default::default() }] }
        RecallMessageRequest { topic: live("orders") }
        EndTransactionRequest { topic: live("orders") }
        QueryAssignmentRequest { topic: live("orders"), group: live("billing") }
        AckMessageRequest { topic: live("orders"), group: live("billing") }
        ChangeInvisibleDurationRequest { topic: live("orders"), group: live("billing") }
        ForwardMessageToDeadLetterQueueRequest { topic: live("orders"), group: live("billing") }
        SyncLiteSubscriptionRequest { topic: live("orders"), group: live("billing") }
        ReceiveMessageRequest { message_queue: queue(), group: live("billing") }
        PullMessageRequest { message_queue: queue(), group: live("billing") }
        UpdateOffsetRequest { message_queue: queue(), group: live("billing") }
        GetOffsetRequest { message_queue: queue(), group: live("billing") }
        QueryOffsetRequest { message_queue: queue() }
        HeartbeatRequest { group: live("billing") }
        NotifyClientTerminationRequest { group: live("billing") }
    }
    Ok(())
}

async fn responds_with_own_names(cluster: &Cluster) -> Result<()> {
    let caller = connect(cluster, "live").await?;
    let route = |name| grpc::QueryRouteRequest {
        topic: live(name),
        endpoints: None,
    };
    let found: grpc::QueryRouteResponse = caller.call("QueryRoute", &route("orders")).await?;
    assert_eq!(found.message_queues[0].topic, live("orders"));
    assert_eq!(
        code_of_stream(&caller, "QueryRoute", &route("missing")).await?,
        Code::TopicNotFound
    );
    let pull = grpc::PullMessageRequest {
        group: live("billing"),
        message_queue: queue(),
        batch_size: 1,
        ..Default::default()
    };
    let pulled: Vec<grpc::PullMessageResponse> = caller.call_all("PullMessage", &pull).await?;
    let topic = pulled.into_iter().find_map(|response| match response.content? {
        pull_message_response::Content::Message(message) => message.topic,
        _ => None,
    });
    assert_eq!(topic, live("orders"));
    Ok(())
}

async fn joins_a_consumer_group_for_each_kind_of_topic(cluster: &Cluster) -> Result<()> {
    let entry = |name| grpc::SubscriptionEntry {
        topic: live(name),
        expression: None,
    };
    let own = grpc::Subscription {
        group: live("both"),
        subscriptions: vec![entry("shared"), entry("orders")],
        ..Default::default()
    };
    let command = grpc::TelemetryCommand {
        status: None,
        command: Some(telemetry_command::Command::Settings(grpc::Settings {
            client_type: Some(grpc::ClientType::PushConsumer.into()),
            pub_sub: Some(settings::PubSub::Subscription(own.clone())),
            ..Default::default()
        })),
    };
    let denied = connect(cluster, "live").await?;
    let refused = denied.open::<_, grpc::TelemetryCommand>("Telemetry", &command).await;
    assert!(refused.is_err(), "the plain topic needs its own permission");
    let caller = connect(cluster, "mixed").await?;
    let (response, _stream) = caller.open::<_, grpc::TelemetryCommand>("Telemetry", &command).await?;
    let Some(telemetry_command::Command::Settings(grpc::Settings {
        pub_sub: Some(settings::PubSub::Subscription(echoed)),
        ..
    })) = response.command
    else {
        anyhow::bail!("the response has no subscription");
    };
    assert_eq!((echoed.group, echoed.subscriptions), (own.group, own.subscriptions));
    for group in ["both", "live%both"] {
        wait::until("the client is a member", SOON, || {
            let members = cluster.http(0).members(&encoded(group))?;
            Ok(members.first().filter(|first| first["client_id"] == "mixed").map(drop))
        })?;
    }
    Ok(())
}

async fn commits_a_transaction_from_before_the_namespaced_topic(cluster: &Cluster) -> Result<()> {
    let settings = json!({ "queues": 1, "type": "transaction" });
    put(cluster, "/v1/topics/loans", &settings)?;
    let caller = connect(cluster, "lender").await?;
    let message_id = "01AB".to_owned();
    let message = grpc::Message {
        topic: live("loans"),
        body: "half".into(),
        system_properties: Some(grpc::SystemProperties {
            message_id: message_id.clone(),
            message_type: grpc::MessageType::Transaction.into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let send = grpc::SendMessageRequest {
        messages: vec![message],
    };
    let sent: grpc::SendMessageResponse = caller.call("SendMessage", &send).await?;
    put(cluster, "/v1/topics/live%loans", &settings)?;
    let commit = grpc::EndTransactionRequest {
        topic: live("loans"),
        message_id,
        transaction_id: sent.entries[0].transaction_id.clone(),
        resolution: grpc::TransactionResolution::Commit.into(),
        ..Default::default()
    };
    assert_eq!(code_of_stream(&caller, "EndTransaction", &commit).await?, Code::Ok);
    wait::until("the message is in the plain topic", SOON, || {
        Ok((cluster.client(0)?.max_offset("loans", 0)? == 1).then_some(()))
    })
}

#[test]
fn every_call_resolves_namespaced_names() -> Result<()> {
    let cluster = start(1)?;
    admin::send(&cluster.http(0), &encoded("live%orders"), json!({ "body": "first" }));
    block_on(async {
        checks_permissions_on_resolved_names(&cluster).await?;
        responds_with_own_names(&cluster).await?;
        commits_a_transaction_from_before_the_namespaced_topic(&cluster).await?;
        joins_a_consumer_group_for_each_kind_of_topic(&cluster).await
    })
}
