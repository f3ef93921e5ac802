//! Answers for the whole cluster to what each node knows in part. Tools take the first broker's word for many things, and
//! any node may be that broker.
//!
//! The leader of each Raft group reports, once, what lies with its queues; every living node reports its own counts. Until
//! all nodes can be asked, each answers for its part, as nodes of the first release do.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::bodies;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_controller::features::Feature;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;

use super::node_part::of_this_node;
use crate::cluster::calls::{self, Call};
use crate::cluster::{Broker, Origin, Owned};
use crate::error::Failure;
use crate::forward::{self, Repeat};
use crate::leader;

/// How long another node may take to tell its part.
const ASK_MAX: Duration = Duration::from_secs(2);

/// What each of these Raft groups tells with `leader::part`, at its leader. Fails if one has none: what is missing would look like
/// nothing.
pub async fn of_groups<T: DeserializeOwned>(
    broker: &Arc<Broker>,
    groups: Vec<u16>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<Vec<T>, Failure> {
    let answers = answers_of_groups(broker, groups, request, origin).await?;
    answers.iter().map(|answer| read(&answer.body)).collect()
}

/// The answers themselves.
pub async fn answers_of_groups(
    broker: &Arc<Broker>,
    groups: Vec<u16>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<Vec<RemotingCommand>, Failure> {
    let answers = if broker.directory.allows(Feature::WholeAnswers) {
        let groups = groups.into_iter();
        join_all(groups.map(|group| forward::at_owner(broker, Owned::Group(group), request, origin, Repeat::Harmless)))
            .await
    } else {
        let mut answers = Vec::new();
        for replica in groups.into_iter().filter_map(|group| broker.leaderships.led(group)) {
            answers.push(leader::serve(broker, &replica, request, origin).await);
        }
        answers
    };
    let told = |answer: Result<RemotingCommand, Failure>| {
        answer.and_then(|answer| match answer.code {
            response::SUCCESS => Ok(answer),
            code => Err(Failure::answer(code, answer.remark.unwrap_or_default())),
        })
    };
    answers.into_iter().map(told).collect()
}

fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    bodies::from_bytes(body).map_err(|error| Failure::Unknown(format!("a part of an answer: {error}")))
}

/// What this node and all others that answer tell of themselves.
pub async fn of_nodes<T: DeserializeOwned>(broker: &Broker, request: &RemotingCommand) -> Vec<T> {
    let here = of_this_node(broker, request).ok();
    let mut parts: Vec<T> = here.and_then(|answer| read(&answer.body).ok()).into_iter().collect();
    if broker.directory.allows(Feature::WholeAnswers) {
        let answers = calls::ask_others(broker, &Call::Part(Cow::Borrowed(request)), ASK_MAX).await;
        parts.extend(answers.into_iter().flatten().filter_map(|answer| read(&answer).ok()));
    }
    parts
}
