//! Handles SET_MESSAGE_REQUEST_MODE and GET_ALL_MESSAGE_REQUEST_MODE, which control whether a consumer group pops or
//! pulls a topic. The modes are part of the group's metadata, so that all nodes agree.

use flotilla_api::names::RETRY_PREFIX;
use flotilla_api::remoting::bodies::{RequestMode, RequestModes, SetRequestMode};
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::state::Command;
use flotilla_controller::subscription_group::RequestMode as Mode;
use flotilla_errors::{ErrorKind, Failure, check_group, check_topic};

/// Handles SET_MESSAGE_REQUEST_MODE.
pub async fn set(broker: &Broker, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let body = SetRequestMode::from_bytes(&request.body)?;
    check_group(&body.consumer_group)?;
    check_topic(&body.topic)?;
    if body.topic.starts_with(RETRY_PREFIX) {
        let remark = "retry topic is not allowed to set mode";
        return Err(Failure::new(ErrorKind::NoPermission, remark));
    }
    let mode = match body.mode {
        RequestMode::Pull => Mode::Pull,
        RequestMode::Pop => Mode::Pop {
            share: u32::try_from(body.pop_share_queue_num.max(0)).unwrap_or(0),
        },
    };
    let command = Command::SetRequestMode {
        group: body.consumer_group,
        topic: body.topic,
        mode,
    };
    let reply = broker.controllers.propose(command).await?;
    topic_changes::wait_for_epoch(broker, reply.epoch()).await;
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

/// Handles GET_ALL_MESSAGE_REQUEST_MODE.
pub fn all(broker: &Broker, request: &RemotingCommand) -> RemotingCommand {
    let mut modes = RequestModes::default();
    broker.metadata.read(|metadata| {
        for group in metadata.subscription_groups.values() {
            for (topic, mode) in &group.request_modes {
                let (mode, share) = match mode {
                    Mode::Pull => (RequestMode::Pull, 0),
                    Mode::Pop { share } => (RequestMode::Pop, *share),
                };
                let set = SetRequestMode {
                    consumer_group: group.name.clone(),
                    mode,
                    pop_share_queue_num: i64::from(share),
                    topic: topic.clone(),
                };
                let of_topic = modes.message_request_mode_map.entry(topic.clone()).or_default();
                of_topic.insert(group.name.clone(), set);
            }
        }
    });
    RemotingCommand::response(request, response::SUCCESS).with_body(modes.to_bytes())
}
