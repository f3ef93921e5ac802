//! Tests the telemetry stream, on which a client sends its settings and receives commands from the node.

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use flotilla_api::grpc::retry_policy::Strategy;
use flotilla_api::grpc::settings::PubSub;
use flotilla_api::grpc::telemetry_command::Command;
use flotilla_api::grpc::{
    ClientType, Code, EndTransactionRequest, FilterExpression, FilterType, HeartbeatRequest, MessageType, Metric,
    NotifyClientTerminationRequest, Publishing, ReceiveMessageRequest, SendMessageResponse, Settings, Status,
    Subscription, SubscriptionEntry, TelemetryCommand, ThreadStackTrace, TransactionResolution, TransactionSource,
    VerifyMessageResult,
};
use flotilla_api::limits::MESSAGE_BYTES_MAX;
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_bench::caller::Caller;
use flotilla_e2e::client::{Client, send_request};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::grpc_requests::{message, message_with, named, seconds};
use h2::SendStream;
use serde_json::Value;

use super::wire::{Answers, INVALID_ARGUMENT, OK, Wire, framed};
use super::{GROUP, TIMEOUT, expect, next, receive, some, system};

pub(super) const TOPIC: &str = "asked";
pub(super) const LEFT: &str = "left";
pub(super) const HALVES: &str = "halves";
/// A consumer group that keeps the order, and tries twice more.
pub(super) const STRICT: &str = "strict";

/// A client's stream.
pub(super) struct Line {
    said: SendStream<Bytes>,
    heard: Answers,
}

impl Line {
    /// The head of the answer has to come before the client says anything.
    async fn open(wire: &Wire) -> Result<Self> {
        // The deadline of the Java client.
        let (answer, said) = wire.begin("Telemetry", &[("grpc-timeout", "31536000M")]).await?;
        let heard = Answers::of(answer).await?;
        Ok(Self { said, heard })
    }

    /// Opens a stream and says what the client is; returns what it is told in turn.
    pub(super) async fn settled(wire: &Wire, settings: Settings) -> Result<(Self, Settings)> {
        let mut line = Self::open(wire).await?;
        line.say(Code::Ok, Command::Settings(settings))?;
        let told = line.heard.next::<TelemetryCommand>().await?.context("an answer")?;
        let is_ok = told.status.as_ref().is_some_and(|status| status.code() == Code::Ok);
        match told.command {
            Some(Command::Settings(settings)) if is_ok => Ok((line, settings)),
            other => bail!("no settings but {other:?} with {:?}", told.status),
        }
    }

    fn say(&mut self, code: Code, command: Command) -> Result<()> {
        let command = TelemetryCommand {
            status: Some(Status {
                code: code.into(),
                message: String::new(),
            }),
            command: Some(command),
        };
        Ok(self.said.send_data(framed(&command), false)?)
    }

    pub(super) async fn hear(&mut self) -> Result<Command> {
        let told = self.heard.next::<TelemetryCommand>().await?;
        told.and_then(|told| told.command).context("the stream is over")
    }
}

pub(super) fn producer(topic: &str) -> Settings {
    Settings {
        client_type: Some(ClientType::Producer.into()),
        request_timeout: seconds(7),
        pub_sub: Some(PubSub::Publishing(Publishing {
            topics: named(topic).into_iter().collect(),
            ..Publishing::default()
        })),
        ..Settings::default()
    }
}

fn subscription(group: &str, topic: &str, sql: &str) -> Subscription {
    let expression = FilterExpression {
        r#type: FilterType::Sql.into(),
        expression: sql.to_owned(),
    };
    Subscription {
        group: named(group),
        subscriptions: vec![SubscriptionEntry {
            topic: named(topic),
            expression: (!sql.is_empty()).then_some(expression),
        }],
        ..Subscription::default()
    }
}

/// A push consumer, of all messages if `sql` is empty.
pub(super) fn consumer(group: &str, topic: &str, sql: &str) -> Settings {
    Settings {
        client_type: Some(ClientType::PushConsumer.into()),
        pub_sub: Some(PubSub::Subscription(subscription(group, topic, sql))),
        ..Settings::default()
    }
}

/// A client with a stream, which the node has entered.
pub(super) struct Member {
    pub(super) caller: Caller,
    pub(super) wire: Wire,
    pub(super) line: Line,
}

impl Member {
    pub(super) async fn join(cluster: &Cluster, node: usize, client_id: &str, settings: Settings) -> Result<Self> {
        let wire = Wire::connect(cluster.grpc(node), client_id).await?;
        let (line, _) = Line::settled(&wire, settings).await?;
        let caller = Caller::connect(cluster.grpc(node), client_id.to_owned()).await?;
        expect(&caller, "Heartbeat", &HeartbeatRequest::default(), Code::Ok).await?;
        Ok(Self { caller, wire, line })
    }
}

/// Clients are told their own settings and the node's; settings that cannot be end the stream.
pub(super) async fn settles(cluster: &Cluster) -> Result<()> {
    // All streams are of one client id.
    let wire = Wire::connect(cluster.grpc(0), "settling").await?;
    let (Line { mut said, heard }, told) = Line::settled(&wire, producer(TOPIC)).await?;
    let policy = told.backoff_policy.clone().context("a policy")?;
    let Some(Strategy::ExponentialBackoff(backoff)) = &policy.strategy else {
        bail!("{policy:?}");
    };
    ensure!(policy.max_attempts == 3 && backoff.max == seconds(1), "{policy:?}");
    let expected = Settings {
        backoff_policy: Some(policy),
        metric: Some(Metric::default()),
        pub_sub: Some(PubSub::Publishing(Publishing {
            topics: named(TOPIC).into_iter().collect(),
            max_body_size: i32::try_from(MESSAGE_BYTES_MAX)?,
            validate_message_type: true,
        })),
        ..producer(TOPIC)
    };
    ensure!(told == expected, "{told:?}");

    for (group, fifo, attempts) in [("unheard-of", false, 17), (STRICT, true, 3)] {
        let (_, told) = Line::settled(&wire, consumer(group, TOPIC, "a > 1")).await?;
        let expected = PubSub::Subscription(Subscription {
            fifo: Some(fifo),
            receive_batch_size: Some(32),
            long_polling_timeout: seconds(20),
            ..subscription(group, TOPIC, "a > 1")
        });
        ensure!(told.pub_sub == Some(expected), "{told:?}");
        let policy = told.backoff_policy.context("a policy")?;
        let Some(Strategy::CustomizedBackoff(backoff)) = &policy.strategy else {
            bail!("{policy:?}");
        };
        ensure!(
            policy.max_attempts == attempts && !backoff.next.is_empty(),
            "{policy:?}"
        );
    }

    // When the client has no more to say, the node ends its side too.
    said.send_data(Bytes::new(), true)?;
    let (more, status) = heard.end::<TelemetryCommand>().await?;
    ensure!(more.is_empty() && status == OK, "status {status} after {more:?}");

    for settings in [
        Settings::default(),
        producer("a b"),
        consumer("a b", TOPIC, ""),
        consumer(GROUP, TOPIC, "a >"),
    ] {
        let mut line = Line::open(&wire).await?;
        line.say(Code::Ok, Command::Settings(settings.clone()))?;
        let (told, status) = line.heard.end::<TelemetryCommand>().await?;
        ensure!(
            told.is_empty() && status == INVALID_ARGUMENT,
            "status {status} to {settings:?}"
        );
    }
    Ok(())
}

/// Asks by the remoting protocol, as `mqadmin` does. Its answer is awaited in a thread, so that the client can give it.
async fn as_tool(cluster: &Cluster, question: RemotingCommand) -> Result<RemotingCommand> {
    let node = cluster.remoting(0);
    let asked = tokio::task::spawn_blocking(move || Client::connect_to(node, TIMEOUT)?.call(question));
    let answer = asked.await??;
    ensure!(answer.code == 0, "{answer:?}");
    Ok(answer)
}

/// A tool asks a consumer for its stacks, and has it try a message.
pub(super) async fn answers_tools(cluster: &Cluster) -> Result<()> {
    const NAME: &str = "questioned";
    let mut member = Member::join(cluster, 0, NAME, consumer(NAME, TOPIC, "")).await?;
    let line = &mut member.line;
    let question = |code: i32| {
        RemotingCommand::request(code)
            .with_field("consumerGroup", NAME)
            .with_field("clientId", NAME)
    };
    let asked = question(request::GET_CONSUMER_RUNNING_INFO).with_field("jstackEnable", "true");
    let (answer, ()) = tokio::try_join!(as_tool(cluster, asked), tell_stacks(line))?;
    let told: Value = serde_json::from_slice(&answer.body)?;
    ensure!(told["jstack"] == "at work", "{told}");

    let sent = as_tool(cluster, send_request(TOPIC, 0, "try me")).await?;
    let id = sent.fields.get("msgId").context("the message's id")?;
    for (code, result) in [
        (Code::Ok, "CR_SUCCESS"),
        (Code::FailedToConsumeMessage, "CR_LATER"),
        (Code::MessageCorrupted, "CR_RETURN_NULL"),
    ] {
        let asked = question(request::CONSUME_MESSAGE_DIRECTLY)
            .with_field("msgId", id)
            .with_field("topic", TOPIC);
        let (answer, ()) = tokio::try_join!(as_tool(cluster, asked), verify(line, code))?;
        let told: Value = serde_json::from_slice(&answer.body)?;
        ensure!(told["consumeResult"] == result, "{told} for {code:?}");
    }
    Ok(())
}

async fn tell_stacks(line: &mut Line) -> Result<()> {
    let asked = match line.hear().await? {
        Command::PrintThreadStackTraceCommand(asked) => asked,
        other => bail!("{other:?}"),
    };
    // The first is an answer to nothing.
    for (nonce, stacks) in [("other".to_owned(), "asleep"), (asked.nonce, "at work")] {
        let trace = ThreadStackTrace {
            nonce,
            thread_stack_trace: Some(stacks.to_owned()),
        };
        line.say(Code::Ok, Command::ThreadStackTrace(trace))?;
    }
    Ok(())
}

async fn verify(line: &mut Line, code: Code) -> Result<()> {
    let asked = match line.hear().await? {
        Command::VerifyMessageCommand(asked) => asked,
        other => bail!("{other:?}"),
    };
    let message = asked.message.context("a message")?;
    ensure!(message.body == "try me" && message.topic == named(TOPIC), "{message:?}");
    line.say(
        code,
        Command::VerifyMessageResult(VerifyMessageResult { nonce: asked.nonce }),
    )
}

/// As a push consumer asks: the node keeps the message hidden.
pub(super) fn renewed(topic: &str) -> ReceiveMessageRequest {
    ReceiveMessageRequest {
        auto_renew: true,
        invisible_duration: None,
        ..receive(topic)
    }
}

/// The unacknowledged messages of a push consumer are redelivered when it shuts down.
pub(super) async fn takes_leave(cluster: &Cluster, other: &Caller) -> Result<()> {
    let name = "NotifyClientTermination";
    let leave = NotifyClientTerminationRequest { group: named(GROUP) };
    let stranger = Caller::connect(cluster.grpc(0), "stranger".to_owned()).await?;
    expect(&stranger, name, &leave, Code::UnrecognizedClientType).await?;
    let member = Member::join(cluster, 0, "leaving", consumer(GROUP, LEFT, "")).await?;
    expect(other, "SendMessage", &message(LEFT, "unfinished"), Code::Ok).await?;
    some(&member.caller, &renewed(LEFT)).await?;
    expect(&member.caller, name, &leave, Code::Ok).await?;
    // Its stream is still open, so nothing else would ever give the message back.
    let again = next(other, LEFT).await?;
    ensure!(again.body == "unfinished", "{again:?}");
    Ok(())
}

/// Half messages: one is rolled back, one committed, and the node asks about the one whose producer could not say.
pub(super) async fn decides(cluster: &Cluster) -> Result<()> {
    let mut member = Member::join(cluster, 0, "deciding", producer(HALVES)).await?;
    let caller = &member.caller;
    let end = |message_id: String, transaction_id: String, resolution: TransactionResolution| EndTransactionRequest {
        topic: named(HALVES),
        message_id,
        transaction_id,
        resolution: resolution.into(),
        ..EndTransactionRequest::default()
    };
    for (body, resolution, recovery) in [
        ("dropped", TransactionResolution::Rollback, 3_600),
        ("kept", TransactionResolution::Commit, 3_600),
        ("orphan", TransactionResolution::Unspecified, 1),
    ] {
        let half = message_with(HALVES, body, |system| {
            system.message_type = MessageType::Transaction.into();
            system.orphaned_transaction_recovery_duration = seconds(recovery);
        });
        let mut sent: SendMessageResponse = caller.call("SendMessage", &half).await?;
        let entry = sent.entries.pop().with_context(|| format!("an entry for {body}"))?;
        let word = end(entry.message_id, entry.transaction_id, resolution);
        expect(caller, "EndTransaction", &word, Code::Ok).await.context(body)?;
    }
    let kept = next(caller, HALVES).await?;
    ensure!(kept.body == "kept", "{kept:?}");
    let asked = match member.line.hear().await? {
        Command::RecoverOrphanedTransactionCommand(asked) => asked,
        other => bail!("{other:?}"),
    };
    let orphan = asked.message.context("a message")?;
    ensure!(orphan.body == "orphan" && orphan.topic == named(HALVES), "{orphan:?}");
    let word = EndTransactionRequest {
        source: TransactionSource::SourceServerCheck.into(),
        ..end(
            system(&orphan).message_id,
            asked.transaction_id,
            TransactionResolution::Commit,
        )
    };
    expect(caller, "EndTransaction", &word, Code::Ok).await?;
    let adopted = next(caller, HALVES).await?;
    ensure!(adopted.body == "orphan", "{adopted:?}");
    Ok(())
}
