//! Handles QUERY_ASSIGNMENT: which queues of a topic a client consumes, and whether by pull or by pop.

use std::sync::Arc;

use flotilla_api::names::RETRY_PREFIX;
use flotilla_api::remoting::bodies::{
    Assignments, MessageModel, MessageQueue, QueryAssignment, QueueAssignment, RequestMode,
};
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::{Broker, Origin, topic_changes};
use flotilla_controller::subscription_group::RequestMode as Mode;
use flotilla_errors::{Failure, check_group};

use super::allocation::AllocationStrategy;
use crate::consumer_list;

/// The queue number that stands for all queues.
const ALL_QUEUES: i32 = -1;

/// Handles QUERY_ASSIGNMENT at the ingress node.
pub async fn query(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let assignment_query = QueryAssignment::from_bytes(&request.body)?;
    check_group(&assignment_query.consumer_group)?;
    let assignments = match topic_changes::confirmed_topic(broker, &assignment_query.topic).await {
        Some(topic) => assign(broker, &assignment_query, topic.config.queues, origin).await?,
        None => None,
    };
    let body = Assignments {
        message_queue_assignments: assignments,
    };
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(body.to_bytes()))
}

/// Computes the client's assignment. `None` makes the client keep its current one.
async fn assign(
    broker: &Arc<Broker>,
    assignment_query: &QueryAssignment,
    queues: u32,
    origin: &Origin,
) -> Result<Option<Vec<QueueAssignment>>, Failure> {
    let list = |numbers: Vec<i32>, mode| {
        let queue = |number| QueueAssignment {
            message_queue: MessageQueue {
                broker_name: broker.queue_name(),
                queue: number,
                topic: assignment_query.topic.clone(),
            },
            mode,
        };
        Some(numbers.into_iter().map(queue).collect())
    };
    let numbered = |queues: Vec<usize>| {
        queues
            .into_iter()
            .filter_map(|queue| i32::try_from(queue).ok())
            .collect()
    };
    let count = queues as usize;
    if assignment_query.message_model == MessageModel::Broadcasting {
        return Ok(list(numbered((0..count).collect()), RequestMode::Pull));
    }
    let mode = match broker.directory.subscription_group(&assignment_query.consumer_group) {
        // Retry topics are always pulled, even if other topics are popped.
        Some(group) if !assignment_query.topic.starts_with(RETRY_PREFIX) => group.request_mode(&assignment_query.topic),
        _ => Mode::Pull,
    };
    if mode == (Mode::Pop { share: 0 }) {
        return Ok(list(vec![ALL_QUEUES], RequestMode::Pop));
    }
    let Some(strategy) = AllocationStrategy::from_name(&assignment_query.strategy_name) else {
        return Ok(None);
    };
    let mut members = consumer_list::client_ids(broker, &assignment_query.consumer_group, origin).await?;
    members.sort_unstable();
    let Some(index) = members.iter().position(|member| *member == assignment_query.client_id) else {
        // The client's first heartbeat is still in flight.
        return Ok(None);
    };
    Ok(match mode {
        Mode::Pull => list(
            numbered(strategy.allocate(index, members.len(), count)),
            RequestMode::Pull,
        ),
        Mode::Pop { share } if share as usize + 1 >= members.len() => list(vec![ALL_QUEUES], RequestMode::Pop),
        Mode::Pop { share } => {
            let popped = strategy.allocate_for_pop(index, members.len(), count, share as usize);
            list(numbered(popped), RequestMode::Pop)
        }
    })
}
