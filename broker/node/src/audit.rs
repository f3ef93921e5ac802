//! Runs the audit log of a process and publishes it to the audit topic, which is created on demand.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_access::audit::Publish;
use flotilla_api::properties;
use flotilla_cluster_view::new_message::{MessageSource, NewMessage};
use flotilla_cluster_view::{Broker, Origin, topic_changes};
use flotilla_controller::topic::TopicConfig;
use flotilla_errors::ErrorKind;
use flotilla_request_handlers::produce::produce;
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
    match outcome {
        Err(failure) if failure.kind() == ErrorKind::NoTopic => {
            let created = topic_changes::create(broker, TopicConfig::new(topic.as_str(), 1)).await;
            // The caller retries the send shortly.
            Err(created.map_or_else(
                |error| error.to_string(),
                |_| "the audit topic did not exist".to_owned(),
            ))
        }
        outcome => outcome.map(drop).map_err(|failure| failure.to_string()),
    }
}
