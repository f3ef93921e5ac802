//! Runs the audit log of a process and publishes it to the audit topic, which is created on demand.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_api::properties;
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster::access::audit::Publish;
use flotilla_cluster::context::new_message::{MessageSource, NewMessage};
use flotilla_cluster::context::{Broker, Origin};
use flotilla_controller::topic::{PERM_READ, PERM_WRITE};
use flotilla_handlers::produce::produce;
use tokio::sync::watch;

/// Runs the audit log until `stop`.
pub async fn run(broker: Arc<Broker>, stop: watch::Receiver<bool>) {
    let publish = (!broker.settings.audit.topic.is_empty()).then(|| {
        let broker = broker.clone();
        let publish: Publish = Box::new(move |line| {
            let broker = broker.clone();
            Box::pin(async move { send(&broker, line).await })
        });
        publish
    });
    broker.audit.run(publish, stop).await;
}

async fn send(broker: &Arc<Broker>, line: Bytes) -> Result<(), String> {
    let topic = &broker.settings.audit.topic;
    let properties = properties::encode([(properties::WAIT, "true")]);
    let message = NewMessage {
        auto_create_queues: Some(1),
        ..NewMessage::new(
            MessageSource::Producer("flotilla-audit"),
            topic,
            &properties,
            &line,
            broker.clock.now_ms(),
        )
    };
    let outcome = produce(broker, message, &Origin::local(broker), None).await;
    match outcome.map(drop).map_err(|failure| failure.code_and_remark()) {
        Err((response::TOPIC_NOT_EXIST, _)) => {
            let create = RemotingCommand::request(request::UPDATE_AND_CREATE_TOPIC)
                .with_field("topic", topic.as_str())
                .with_field("readQueueNums", 1_i32)
                .with_field("writeQueueNums", 1_i32)
                .with_field("perm", i32::from(PERM_READ | PERM_WRITE));
            let created = execute(broker, create).await;
            // The caller retries the send shortly.
            Err(created
                .err()
                .map_or_else(|| "the audit topic did not exist".to_owned(), |(_, why)| why))
        }
        outcome => outcome.map_err(|(_, why)| why),
    }
}

async fn execute(broker: &Arc<Broker>, request: RemotingCommand) -> Result<(), (i32, String)> {
    let refused = RemotingCommand::response(&request, response::SUCCESS);
    let response = (broker.as_client.request)(broker, request).await;
    let response = response.unwrap_or_else(|failure| failure.fill_response(refused));
    match response.code {
        response::SUCCESS => Ok(()),
        code => Err((code, response.remark.unwrap_or_default())),
    }
}
