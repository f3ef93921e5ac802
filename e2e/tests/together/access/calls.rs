//! Raw gRPC calls: every call of the service, and the status that it returns.

use anyhow::{Result, ensure};
use flotilla_api::grpc::{
    AckMessageRequest, ChangeInvisibleDurationRequest, ClientType, Code, EndTransactionRequest,
    ForwardMessageToDeadLetterQueueRequest, GetOffsetRequest, HeartbeatRequest, Message,
    NotifyClientTerminationRequest, Publishing, PullMessageRequest, QueryAssignmentRequest, QueryOffsetRequest,
    QueryRouteRequest, RecallMessageRequest, ReceiveMessageRequest, SendMessageRequest, Settings,
    SyncLiteSubscriptionRequest, TelemetryCommand, UpdateOffsetRequest, settings, telemetry_command,
};
use flotilla_bench::caller::Caller;
use flotilla_e2e::grpc_requests::{code, code_of_stream, named, queue, seconds};

use super::{GROUP, TOPIC};

/// A second consumer group, which begins with new messages.
const LATE_GROUP: &str = "guards-later";

/// Requests of all kinds, with what is given of them.
macro_rules! each {
    ($caller:expr, $($name:ident($request:ident { $($field:ident: $value:expr),* })),* $(,)?) => {
        vec![$((
            stringify!($name),
            code($caller, stringify!($name), &$request { $($field: $value,)* ..$request::default() }).await?,
        )),*]
    };
}

/// Every call of the service.
#[allow(clippy::needless_update, reason = "some questions have no other field")]
pub async fn walk_calls(caller: &Caller) -> Result<usize> {
    let message = Message {
        topic: named(TOPIC),
        ..Message::default()
    };
    let told = each!(
        caller,
        QueryRoute(QueryRouteRequest { topic: named(TOPIC) }),
        Heartbeat(HeartbeatRequest {
            group: named(GROUP),
            client_type: ClientType::PushConsumer.into()
        }),
        SendMessage(SendMessageRequest {
            messages: vec![message]
        }),
        QueryAssignment(QueryAssignmentRequest {
            topic: named(TOPIC),
            group: named(GROUP)
        }),
        ReceiveMessage(ReceiveMessageRequest {
            group: named(GROUP),
            message_queue: queue(TOPIC)
        }),
        AckMessage(AckMessageRequest {
            topic: named(TOPIC),
            group: named(GROUP)
        }),
        ForwardMessageToDeadLetterQueue(ForwardMessageToDeadLetterQueueRequest {
            topic: named(TOPIC),
            group: named(GROUP)
        }),
        PullMessage(PullMessageRequest {
            group: named(GROUP),
            message_queue: queue(TOPIC)
        }),
        UpdateOffset(UpdateOffsetRequest {
            group: named(GROUP),
            message_queue: queue(TOPIC)
        }),
        GetOffset(GetOffsetRequest {
            group: named(GROUP),
            message_queue: queue(TOPIC)
        }),
        QueryOffset(QueryOffsetRequest {
            message_queue: queue(TOPIC)
        }),
        EndTransaction(EndTransactionRequest { topic: named(TOPIC) }),
        NotifyClientTermination(NotifyClientTerminationRequest { group: named(GROUP) }),
        ChangeInvisibleDuration(ChangeInvisibleDurationRequest {
            topic: named(TOPIC),
            group: named(GROUP)
        }),
        RecallMessage(RecallMessageRequest { topic: named(TOPIC) }),
        SyncLiteSubscription(SyncLiteSubscriptionRequest {
            topic: named(TOPIC),
            group: named(GROUP)
        }),
    );
    for (name, code) in &told {
        ensure!(*code == Code::Unauthorized, "{name}: {code:?}");
    }
    ensure!(!settles(caller).await?, "a client settled that may not send");
    Ok(told.len() + 1)
}

/// What a producer of the topic says of itself.
pub fn producer() -> TelemetryCommand {
    let publishing = Publishing {
        topics: named(TOPIC).into_iter().collect(),
        ..Publishing::default()
    };
    TelemetryCommand {
        status: None,
        command: Some(telemetry_command::Command::Settings(Settings {
            pub_sub: Some(settings::PubSub::Publishing(publishing)),
            ..Settings::default()
        })),
    }
}

/// Whether a producer of the topic is told its settings.
pub async fn settles(caller: &Caller) -> Result<bool> {
    let told: Vec<TelemetryCommand> = caller.call_all("Telemetry", &producer()).await.unwrap_or_default();
    Ok(!told.is_empty())
}

/// Waits for a message, and returns the status of the answer, also when the right is revoked meanwhile.
pub async fn receive(caller: &Caller) -> Result<Code> {
    let question = ReceiveMessageRequest {
        group: named(LATE_GROUP),
        message_queue: queue(TOPIC),
        batch_size: 32,
        invisible_duration: seconds(60),
        long_polling_timeout: seconds(15),
        ..ReceiveMessageRequest::default()
    };
    code_of_stream(caller, "ReceiveMessage", &question).await
}
