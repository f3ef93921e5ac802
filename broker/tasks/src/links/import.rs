//! Creates the consumer groups, users and topics that a survey has found. Of what exists here, only the
//! settings of a read-only link's topics are changed.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_api::http::{LinkFinding, Severity};
use flotilla_api::remoting::bodies::{RequestMode, RequestModes};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_cluster_view::links::SurveyResult;
use flotilla_cluster_view::links::source::{self, REQUEST_TIMEOUT, Source};
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::link::{Link, LinkChange};
use flotilla_controller::state::Command;
use flotilla_controller::state::limits::SUBSCRIPTION_GROUPS_PER_COMMAND_MAX;
use flotilla_controller::subscription_group::{RequestMode as Mode, SubscriptionGroupConfig};
use flotilla_controller::topic::TopicConfig;
use flotilla_transport::peer::controllers::ControllerError;
use tracing::info;

use super::survey::{self, Survey, finding};
use super::users;

/// Maximum number of findings in the status of a link.
const FINDINGS_MAX: usize = 200;

/// Surveys the source and, unless the link is paused, copies what is new there.
pub async fn survey_and_import(broker: &Arc<Broker>, link: &Link) -> SurveyResult {
    let mut findings = Vec::new();
    let error = import(broker, link, &mut findings).await.err();
    findings.sort();
    findings.truncate(FINDINGS_MAX);
    SurveyResult {
        error: error.map(|error| error.to_string()),
        findings,
    }
}

async fn import(broker: &Arc<Broker>, link: &Link, findings: &mut Vec<LinkFinding>) -> anyhow::Result<()> {
    let source = broker.links.source(link)?;
    let Survey {
        masters,
        mut topics,
        mut settings,
        groups,
        findings: found,
        ..
    } = survey::survey(broker, &source, &link.name, &link.settings).await?;
    *findings = found;
    if link.paused {
        return Ok(());
    }
    // Before the topics, so that no consumer of the source is taken for a new one.
    for some in groups.chunks(SUBSCRIPTION_GROUPS_PER_COMMAND_MAX) {
        import_groups(broker, link, &source, &masters, some).await?;
    }
    // After a failover nothing is copied until the operator resumes the link.
    let metadata = broker.metadata.snapshot();
    let is_paused = |config: &TopicConfig| metadata.link_of(&config.name).is_some_and(|(_, linked)| linked.paused);
    topics.retain(|(config, _)| !is_paused(config));
    settings.retain(|config| !is_paused(config));
    let now_ms = broker.clock.now_ms();
    let new_queues = topics.into_iter().map(|(config, queues)| {
        (
            config.name.clone(),
            "queues",
            LinkChange::PutTopic { config, queues, now_ms },
        )
    });
    let new_settings = settings.into_iter().map(|config| {
        (
            config.name.clone(),
            "settings",
            LinkChange::FollowSettings { config, now_ms },
        )
    });
    for (topic, part, update) in new_queues.chain(new_settings).collect::<Vec<_>>() {
        match change(broker, link, update).await {
            Ok(()) => info!(link = link.name, topic, "copied the {part} of a topic"),
            Err(ControllerError::Refused(refusal)) => {
                findings.push(finding(Severity::Error, format!("topic {topic}"), refusal.to_string()));
            }
            Err(error) => return Err(error.into()),
        }
    }
    if link.settings.users {
        match users::fetch(&source, &masters).await {
            Ok(accounts) => users::import(broker, accounts, findings).await?,
            Err(error) => findings.push(users::unreadable(&error)),
        }
    }
    Ok(())
}

async fn import_groups(
    broker: &Broker,
    link: &Link,
    source: &Source,
    masters: &[String],
    configs: &[SubscriptionGroupConfig],
) -> anyhow::Result<()> {
    let groups: BTreeSet<String> = configs.iter().map(|config| config.name.clone()).collect();
    let mut modes = Vec::new();
    if let Some(master) = masters.first() {
        let request = source::request(codes::GET_ALL_MESSAGE_REQUEST_MODE, &[]);
        let response = source.call(master, request, REQUEST_TIMEOUT).await?;
        // RocketMQ 4 has no request modes.
        if response.code == response::SUCCESS {
            let all: RequestModes = source::json(&response)?;
            modes.extend(all.message_request_mode_map.into_values().flatten().map(|(_, set)| set));
        }
    }
    modes.retain(|set| {
        let is_new = broker.directory.subscription_group(&set.consumer_group).is_none();
        set.mode == RequestMode::Pop && is_new && groups.contains(&set.consumer_group)
    });
    let put = Command::PutSubscriptionGroups {
        configs: configs.to_vec(),
        if_absent: true,
    };
    broker.controllers.propose(put).await?;
    for set in modes {
        let share = u32::try_from(set.pop_share_queue_num).unwrap_or(0);
        let command = Command::SetRequestMode {
            group: set.consumer_group,
            topic: set.topic,
            mode: Mode::Pop { share },
        };
        broker.controllers.propose(command).await?;
    }
    let groups = groups.into_iter().collect();
    Ok(change(broker, link, LinkChange::AddGroups { groups }).await?)
}

async fn change(broker: &Broker, link: &Link, change: LinkChange) -> Result<(), ControllerError> {
    let name = link.name.clone();
    let reply = broker.controllers.propose(Command::ChangeLink { name, change }).await?;
    topic_changes::wait_for_epoch(broker, reply.epoch()).await;
    Ok(())
}
