//! Decides whether a link is complete, by comparing its source as it is now with what was copied.
//!
//! What the link has recorded is no proof: the source may have gained topics, queues and consumer groups while it was cut
//! off. Whatever differs is either still to be copied or a finding, and both keep the link from being deleted.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_api::http::Severity;
use flotilla_api::names;
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::links::source::is_flotilla;
use flotilla_controller::features::Feature;
use flotilla_controller::link::{Link, LinkedTopic};
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::cutover::PromotedQueue;

use super::pending::Pending;
use super::round::{LinkRound, is_active_here};
use super::{drain, pending, report, retries, try_all};
use crate::links::check::hidden_dead_letters;
use crate::links::offsets;
use crate::links::survey::{Survey, survey};

/// Returns what deleting a link with promoted topics would leave behind, or that this cannot be told.
pub async fn differences(broker: &Arc<Broker>, link: &Link) -> Vec<String> {
    let compared = compare(broker, link).await;
    compared.unwrap_or_else(|failure| vec![format!("failed to check what is left at the source: {failure}")])
}

async fn compare(broker: &Arc<Broker>, link: &Link) -> Result<Vec<String>, Failure> {
    let mut round = LinkRound::fetch(broker, link).await?;
    // The topics of a master that is down look deleted.
    round
        .linked
        .values()
        .for_each(|topic| round.offsets.require_masters(topic));
    if let Some(failure) = &round.offsets.failure {
        return Err(failure.clone());
    }
    let is_paused = link.paused || round.linked.values().any(|topic| topic.paused);
    let advice = if is_paused {
        "resume the link"
    } else if !broker.directory.allows(Feature::Completeness) {
        "try again shortly, or after the upgrade is finished"
    } else {
        "try again shortly"
    };
    let found = survey(broker, &round.source, &link.name, &link.settings).await?;
    let errors = found
        .findings
        .iter()
        .filter(|finding| finding.severity == Severity::Error);
    let mut reasons: Vec<String> = errors
        .map(|error| format!("{} is left out: {}", error.subject, error.reason))
        .collect();
    let changed = found.topics.iter().map(|(config, _)| ("queues", config));
    for (part, config) in changed.chain(found.settings.iter().map(|config| ("settings", config))) {
        reasons.push(format!(
            "topic {} has {part} at the source that are not copied yet; {advice}",
            config.name
        ));
    }
    let (pending, promoted) = (
        pending::count_in(&round).await,
        report(broker, &link.name).await?.promoted,
    );
    if let Some(error) = &pending.error {
        reasons.push(format!(
            "failed to count the messages that wait at the source: {error}; try again"
        ));
    }
    for (topic, linked) in &round.linked {
        if let Some(count @ 1..) = pending.of(topic) {
            reasons.push(format!(
                "topic {topic} has {count} delayed messages, half messages or retries pending at the source"
            ));
        }
        if drain::is_drained(broker, topic, linked) && has_late_messages(&round, topic, linked, &promoted).await? {
            reasons.push(format!("topic {topic} is not drained yet; {advice}"));
        }
    }
    let mut groups: BTreeSet<&String> = link.consumer_groups.keys().collect();
    groups.extend(found.groups.iter().map(|group| &group.name));
    let checks = groups
        .into_iter()
        .map(|group| left_of_group(&round, &found, &pending, group, advice));
    reasons.extend(try_all(checks.collect()).await?.into_iter().flatten());
    // The survey does not report what the link has recorded since the round was fetched.
    let is_same = broker
        .metadata
        .read(|metadata| metadata.links.get(&link.name).is_some_and(|now| **now == *link));
    if !is_same || offsets::linked_topics(broker, &link.name) != round.linked {
        reasons.push("the link has changed meanwhile; try again".to_owned());
    }
    Ok(reasons)
}

async fn has_late_messages(
    round: &LinkRound<'_>,
    topic: &str,
    linked: &LinkedTopic,
    promoted: &[PromotedQueue],
) -> Result<bool, Failure> {
    let Some(route) = round.source.route(topic).await? else {
        return Ok(false);
    };
    let mut checks = Vec::new();
    for (from, number) in linked.queues.iter().zip(0..) {
        let Some(queue) = promoted
            .iter()
            .find(|queue| queue.topic == topic && queue.queue == number)
        else {
            return Ok(true);
        };
        // A source that was restored may lack queues that were added later.
        if route.queues.contains(from) || !is_flotilla(from) {
            checks.push(async move {
                let (next, has_drained) = (queue.next_to_drain, queue.late_messages > 0);
                drain::check_origin(round.broker, &round.source, (topic, number), from, next, has_drained).await?;
                pending::has_message(round, topic, from, next).await
            });
        }
    }
    Ok(try_all(checks).await?.contains(&true))
}

/// Returns which retries or dead letters only the source has, for a consumer group that moves with the link.
async fn left_of_group(
    round: &LinkRound<'_>,
    found: &Survey,
    pending: &Pending,
    group: &str,
    advice: &str,
) -> Result<Vec<String>, Failure> {
    let topics = round.offsets.topics(group);
    let is_idle = !topics.iter().any(|topic| round.linked.contains_key(topic));
    // A failover activates every consumer group, also those of the topics that a link leaves out.
    let has_failed_over = round.selects_all_topics() && is_active_here(round.link, group);
    let moves = !is_idle || round.takes_idle_groups() || has_failed_over;
    let mut reasons = Vec::new();
    if !moves || round.outside_topic(&topics).await?.is_some() {
        return Ok(reasons);
    }
    let not_copied = |what: &str| {
        format!(
            "consumer group {group} has {what} that are not copied yet; stop its members at the source, and {advice}"
        )
    };
    // A consumer group with offsets has its retries counted with its topics.
    if is_idle && found.groups_with_retry_topic.contains(group) {
        if let count @ 1.. = pending.addressed_to(&names::retry_topic(group)) {
            reasons.push(format!(
                "consumer group {group} has {count} retries pending at the source"
            ));
        } else if retries::has_retries_left(round, group).await? {
            reasons.push(not_copied("retries"));
        }
    }
    if let Some(reason) = hidden_dead_letters(&round.source, group).await? {
        reasons.push(format!("consumer group {group}: {reason}"));
    } else if retries::has_dead_letters_left(round, group).await? {
        reasons.push(not_copied("dead letters"));
    }
    Ok(reasons)
}
