//! Follows the consumer groups that this node coordinates: copies their offsets from the source, and makes a group active
//! here once it has consumers here and has stopped there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::cutover::GroupStatus;
use flotilla_cluster_view::{Broker, RoutingKey};
use flotilla_controller::link::Link;
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::cutover::QueueOffset;
use futures_util::future::join_all;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::known_dead_letters::KnownDeadLetters;
use super::round::{LinkRound, is_active_here};
use super::{pops, retries, revert, run_all, set_active};
use crate::links::offsets;

/// How long a group must have had no members and unchanged offsets at the source. Clients commit every 5 s, and the
/// brokers do not list consumers that connect through a proxy.
const QUIET_TIME: Duration = Duration::from_secs(10);

/// By link and consumer group.
pub(super) type Observations = BTreeMap<String, BTreeMap<String, Activity>>;

/// A consumer group's recent activity at the source.
#[derive(Debug, Default)]
pub(super) struct Activity {
    /// By topic and queue.
    offsets: BTreeMap<(String, u32), i64>,
    /// When the offsets were last seen to change.
    changed_at: Option<Instant>,
    /// Since when every observation has shown no members and the same offsets.
    quiet_since: Option<Instant>,
    dead_letters: KnownDeadLetters,
}

impl Activity {
    /// `members` is `None` if the observation is incomplete.
    fn observe(&mut self, members: Option<u64>, offsets: &[QueueOffset], now: Instant) {
        let mut has_changed = false;
        for (topic, queue, offset) in offsets {
            let known = self.offsets.insert((topic.clone(), *queue), *offset);
            has_changed |= known.is_some_and(|known| known != *offset);
        }
        if has_changed {
            self.changed_at = Some(now);
        }
        self.quiet_since = match members {
            Some(0) if has_changed => Some(now),
            Some(0) => self.quiet_since.or(Some(now)),
            _ => None,
        };
    }

    /// Without this, demand that has not expired yet would undo a revert at once.
    fn restart_quiet_time(&mut self) {
        self.quiet_since = None;
    }

    fn is_quiet(&self, now: Instant) -> bool {
        self.quiet_since.is_some_and(|since| now - since >= QUIET_TIME)
    }

    fn is_consuming(&self, now: Instant) -> bool {
        self.changed_at.is_some_and(|at| now - at < QUIET_TIME)
    }
}

pub(super) async fn round(broker: &Arc<Broker>, observations: &mut Observations) {
    let links: Vec<Arc<Link>> = broker.metadata.read(|metadata| {
        broker.cutover.prune(metadata);
        metadata.links.values().cloned().collect()
    });
    let mut previous = std::mem::take(observations);
    let mut rounds = Vec::new();
    for link in &links {
        rounds.push(follow_link(
            broker,
            link,
            previous.remove(&link.name).unwrap_or_default(),
        ));
    }
    let followed = join_all(rounds).await;
    let both_sides = &broker.metrics.link_groups_on_both_sides;
    both_sides.reset();
    for (link, groups) in links.iter().zip(followed) {
        let (mut activities, mut statuses, mut count) = (BTreeMap::new(), BTreeMap::new(), 0);
        for (group, activity, status) in groups {
            count += i64::from(is_active_here(link, &group) && status.source_members > Some(0));
            activities.insert(group.clone(), activity);
            statuses.insert(group, status);
        }
        let labels = &[link.name.as_str()];
        both_sides.with_label_values(labels).set(count);
        // An alert sees the first increase only if the series starts at 0.
        broker.metrics.link_late_messages.with_label_values(labels).inc_by(0);
        broker.cutover.groups.lock().insert(link.name.clone(), statuses);
        observations.insert(link.name.clone(), activities);
    }
}

async fn follow_link(
    broker: &Arc<Broker>,
    link: &Link,
    mut activities: BTreeMap<String, Activity>,
) -> Vec<(String, Activity, GroupStatus)> {
    let mut groups: Vec<String> = link.consumer_groups.keys().cloned().collect();
    groups.retain(|group| {
        let coordinator = broker.directory.owner(RoutingKey::Members(group));
        coordinator.is_some_and(|number| broker.leaderships.led(number).is_some())
    });
    let round = match link.paused || groups.is_empty() {
        true => Err("the link is paused".to_owned()),
        false => LinkRound::fetch(broker, link)
            .await
            .map_err(|failure| failure.to_string()),
    };
    let mut followed = Vec::new();
    for group in groups {
        let activity = activities.remove(&group).unwrap_or_default();
        followed.push(follow_group(broker, &round, group, activity));
    }
    run_all(followed).await
}

async fn follow_group(
    broker: &Broker,
    round: &Result<LinkRound<'_>, String>,
    group: String,
    mut activity: Activity,
) -> (String, Activity, GroupStatus) {
    let demand = broker.cutover.demand(&group);
    let mut status = GroupStatus::default();
    let reason = match round {
        Ok(round) => match round.follow(&group, &demand, &mut activity, &mut status).await {
            Ok(reason) => reason,
            Err(failure) => {
                debug!(link = %round.link.name, consumer_group = %group, %failure, "failed to follow consumer group");
                Some(failure.to_string())
            }
        },
        Err(reason) => {
            activity.observe(None, &[], Instant::now());
            Some(reason.clone())
        }
    };
    status.reason = reason.filter(|_| !demand.is_empty());
    (group, activity, status)
}

impl LinkRound<'_> {
    /// Advances one consumer group. Returns why it stays at the source, if it does.
    async fn follow(
        &self,
        group: &str,
        demand: &BTreeSet<String>,
        activity: &mut Activity,
        status: &mut GroupStatus,
    ) -> Result<Option<String>, Failure> {
        let members = self.count_members(group).await;
        let (mapped, now) = (self.offsets.mapped(group, &self.linked), Instant::now());
        status.source_members = members.as_ref().ok().copied();
        activity.observe(status.source_members, &mapped, now);
        let mut topics = self.offsets.topics(group);
        topics.extend(demand.iter().filter(|topic| self.linked.contains_key(*topic)).cloned());
        let outside = self.outside_topic(&topics).await?;
        topics.retain(|topic| self.linked.contains_key(topic));
        if is_active_here(self.link, group) {
            activity.restart_quiet_time();
            // Retries belong to the members at the source, if there are any.
            let takes_retries = outside.is_none() && !self.linked.values().any(|topic| topic.paused);
            if members? == 0 && takes_retries {
                self.take_retries(group, &topics, &mut activity.dead_letters).await;
            }
            return Ok(None);
        }
        status.is_consuming = activity.is_consuming(now);
        offsets::store(self.broker, &self.offsets, group, mapped, !demand.is_empty()).await?;
        let members = members?;
        if let Err(failure) = revert::return_retries(self, group).await {
            warn!(link = %self.link.name, consumer_group = group, %failure, "failed to return retries to the source; retrying");
        }
        // A standby site may never reach its source again.
        if self.link.settings.read_only
            && outside.is_none()
            && (!topics.is_empty() || self.selects_all_topics())
            && !self.linked.values().any(|topic| topic.paused)
            && let Err(failure) = retries::copy_dead_letters(self, group, &mut activity.dead_letters).await
        {
            warn!(link = %self.link.name, consumer_group = group, %failure, "failed to copy dead letters; retrying");
        }
        let is_mirroring = topics.iter().any(|topic| offsets::is_mirroring(&self.linked, topic));
        if (topics.is_empty() && !self.takes_idle_groups()) || (is_mirroring && demand.is_empty()) {
            return Ok(None);
        }
        let reason = match outside {
            Some(topic) => format!("it also consumes topic {topic}, which is not in the link"),
            None if is_mirroring && self.link.settings.read_only => "the link is read-only".to_owned(),
            None if members > 0 => format!("it has {members} members at the source"),
            None if is_mirroring && !activity.is_quiet(now) => {
                format!("it has not been idle at the source for {} s yet", QUIET_TIME.as_secs())
            }
            None => {
                if !self.copy_final_offsets(group, &topics, true).await? {
                    return Ok(Some("the mirror has not reached its offsets yet".to_owned()));
                }
                set_active(self.broker, &self.link.name, group, true).await?;
                activity.restart_quiet_time();
                info!(link = %self.link.name, consumer_group = group, "consumer group is now active here");
                return Ok(None);
            }
        };
        Ok(Some(reason))
    }

    async fn take_retries(&self, group: &str, topics: &BTreeSet<String>, known: &mut KnownDeadLetters) {
        let (copied, popped) = tokio::join!(retries::copy(self, group, known), pops::take_over(self, group, topics));
        if let Err(failure) = copied.and(popped) {
            warn!(link = %self.link.name, consumer_group = group, %failure, "failed to fetch retries from the source");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_quiet_only_after_ten_complete_idle_seconds() {
        let start = Instant::now();
        let mut activity = Activity::default();
        let mut observe = |second, members, offset| {
            let now = start + Duration::from_secs(second);
            activity.observe(members, &[("T".to_owned(), 0, offset)], now);
            (activity.is_quiet(now), activity.is_consuming(now))
        };
        assert_eq!(observe(0, Some(1), 5), (false, false));
        assert_eq!(observe(20, Some(1), 5), (false, false), "an idle member");
        assert_eq!(observe(22, Some(0), 5), (false, false));
        assert_eq!(observe(30, Some(0), 6), (false, true), "a consumer behind a proxy");
        assert_eq!(observe(39, Some(0), 6), (false, true));
        assert_eq!(observe(40, Some(0), 6), (true, false));
        assert_eq!(observe(42, None, 6), (false, false), "a master is down");
        assert_eq!(observe(44, Some(0), 6), (false, false));
        assert_eq!(observe(54, Some(0), 6), (true, false));
    }
}
