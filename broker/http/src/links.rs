//! Creates, checks, reports and deletes links, which copy topics from another cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{Method, StatusCode};
use flotilla_access::audit::AuditDetail;
use flotilla_api::http::{
    DetachQuery, Items, Link, LinkCheck, LinkConsumerGroup, LinkCredentials, LinkPath, LinkSettings, LinkSide,
    LinkStart, LinkTopic, LinkTopicState,
};
use flotilla_api::limits::LINK_CHECK_TIMEOUT;
use flotilla_api::names;
use flotilla_client::credentials::Credentials;
use flotilla_cluster_view::links::SurveyResult;
use flotilla_cluster_view::links::source::{Source, SourceError};
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::features::Feature;
use flotilla_controller::link::{self as stored, LinkChange, LinkPhase, LinkedTopic};
use flotilla_controller::metadata::Metadata;
use flotilla_controller::state::Command;
use flotilla_controller::state::limits::{LINK_NAME_SERVERS_MAX, LINK_PATTERNS_MAX, NAME_BYTES_MAX, TEXT_BYTES_MAX};
use flotilla_request_handlers::users::UserChangeError;
use flotilla_tasks::cutover::{completeness, status};
use flotilla_tasks::links::{check, import, survey};
use tokio::time::timeout;

use super::execute;
use super::input::{JsonBody, PathParams, QueryParams};
use super::leader_handlers::links::TopicProgress;
use super::leader_handlers::requests::reads;
use super::local_metadata::{change_metadata, epoch};
use super::problem::Problem;
use super::response::{ApiResponse, ReadResult};
use super::route_table::{RouteTable, about};

/// How long a `PUT` waits for the source, before and after it stores the link. The link's own survey does the rest.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(4);
/// Reasons that one response lists.
pub(super) const REASONS_MAX: usize = 20;

/// Registers the operations on links.
pub fn routes(table: RouteTable) -> RouteTable {
    let the_link: &'static [(u16, &'static str)] = &[(200, "the link")];
    table
        .read(
            "/v1/links",
            about("links", "List the links to other clusters", &[(200, "a list")]),
            |broker, ()| async move { Ok(ReadResult::fresh(Items::all(list(&broker).await))) },
        )
        .read(
            "/v1/links/{link}",
            about("link", "Get a link with the progress of its topics", the_link),
            |broker, PathParams(LinkPath { link })| async move { view(&broker, &link).await.map(ReadResult::fresh) },
        )
        .write(
            Method::PUT,
            "/v1/links/{link}",
            about(
                "putLink",
                "Create a link, or replace its settings. 409 if a selected topic exists on both sides. If the source does \
                 not respond, the link is stored and reports the `error`",
                &[(200, "updated"), (201, "created")],
            ),
            |broker, (detail, (PathParams(LinkPath { link }), JsonBody(settings))): (AuditDetail, _)| async move {
                detail.set(describe(&settings));
                put(&broker, &link, settings).await.map_err(refused_unless_unknown)
            },
        )
        .write(
            Method::DELETE,
            "/v1/links/{link}",
            about(
                "deleteLink",
                "Delete a link. Its topics stay, and accept sends. 409 while a topic is not promoted, or the source has \
                 anything that is not copied",
                &[(200, "the link as it was, with its topics detached")],
            ),
            |broker, (detail, (PathParams(LinkPath { link }), QueryParams(DetachQuery { force }))): (AuditDetail, _)| async move {
                detail.set(if force { "force" } else { "" }.to_owned());
                delete(&broker, &link, force).await.map_err(refused_unless_unknown)
            },
        )
        .write(
            Method::POST,
            "/v1/links/{link}/check",
            about(
                "checkLink",
                "List what a link with these settings cannot move. Changes nothing",
                &[(200, "the findings")],
            ),
            |broker, (PathParams(LinkPath { link }), JsonBody(settings))| async move {
                check_settings(&broker, &link, settings).await.map_err(Problem::refused)
            },
        )
        .write(
            Method::POST,
            "/v1/links/{link}/pause",
            about("pauseLink", "Stop copying from the source", the_link),
            |broker, PathParams(LinkPath { link })| async move { set_paused(&broker, &link, true).await },
        )
        .write(
            Method::POST,
            "/v1/links/{link}/resume",
            about(
                "resumeLink",
                "Continue copying. After a forced promotion, this appends the messages that had not arrived",
                the_link,
            ),
            |broker, PathParams(LinkPath { link })| async move { set_paused(&broker, &link, false).await },
        )
}

fn refused_unless_unknown(problem: Problem) -> Problem {
    match problem.document.outcome {
        Some(_) => problem,
        None => problem.refused(),
    }
}

/// Describes settings for the audit log.
fn describe(settings: &LinkSettings) -> String {
    let user = settings.credentials.as_ref().map(|given| format!(" as {}", given.user));
    format!(
        "topics [{}] from {}{}{}{}",
        settings.topics.join(","),
        settings.source.join(","),
        user.unwrap_or_default(),
        if settings.users { ", with users" } else { "" },
        if settings.read_only { ", read-only" } else { "" },
    )
}

pub(super) fn stored_link(broker: &Broker, name: &str) -> Result<Arc<stored::Link>, Problem> {
    let link = broker.metadata.read(|metadata| metadata.links.get(name).cloned());
    link.ok_or_else(|| Problem::missing("link", name))
}

pub async fn list(broker: &Arc<Broker>) -> Vec<Link> {
    let names: Vec<String> = broker
        .metadata
        .read(|metadata| metadata.links.keys().cloned().collect());
    let mut links = Vec::new();
    for name in &names {
        // It may have been deleted in the meantime.
        links.extend(view(broker, name).await.ok());
    }
    links
}

/// Returns a link with the progress that the leaders report.
pub(super) async fn view(broker: &Arc<Broker>, name: &str) -> Result<Link, Problem> {
    let link = stored_link(broker, name)?;
    let read = reads::Link { link: name.to_owned() };
    let reports = execute::read_all(broker, &broker.directory.group_numbers(), &read).await;
    let (mut surveyed, mut progress) = (None, BTreeMap::<String, TopicProgress>::new());
    for report in reports.value {
        surveyed = surveyed.or(report.survey);
        for (topic, part) in report.topics {
            progress.entry(topic).or_default().add(part);
        }
    }
    let mut shown = link_view(&broker.metadata.snapshot(), &link, progress);
    if broker.directory.suspends_retention() {
        shown.error = Some("links are suspended until `flotilla restore finish`".to_owned());
    } else if let Some(surveyed) = surveyed {
        show_survey(&mut shown, surveyed);
    }
    status::fill(broker, &link, &mut shown).await;
    Ok(shown)
}

fn link_view(metadata: &Metadata, link: &stored::Link, mut progress: BTreeMap<String, TopicProgress>) -> Link {
    let topics = metadata.topics_of_link(&link.name);
    let topics =
        topics.map(|(topic, linked)| topic_view(link, topic, linked, progress.remove(topic).unwrap_or_default()));
    let groups = link.consumer_groups.iter().map(|(group, linked)| LinkConsumerGroup {
        group: group.clone(),
        active: if linked.active_here {
            LinkSide::Here
        } else {
            LinkSide::Source
        },
        ..LinkConsumerGroup::default()
    });
    let settings = &link.settings;
    Link {
        name: link.name.clone(),
        source: settings.source.clone(),
        patterns: settings.topics.clone(),
        start: match settings.start {
            stored::LinkStart::First => LinkStart::First,
            stored::LinkStart::Consumed => LinkStart::Consumed,
        },
        read_only: settings.read_only,
        users: settings.users,
        tls: settings.tls,
        credentials: settings.credentials.as_ref().map(|given| LinkCredentials {
            user: given.user.clone(),
            password: String::new(),
        }),
        bytes_per_second: Some(settings.bytes_per_second).filter(|limit| *limit > 0),
        paused: link.paused,
        topics: topics.collect(),
        consumer_groups: groups.collect(),
        ..Link::default()
    }
}

fn show_survey(link: &mut Link, survey: SurveyResult) {
    (link.up, link.error, link.findings) = (survey.error.is_none(), survey.error, survey.findings);
}

fn topic_view(link: &stored::Link, topic: &str, linked: &LinkedTopic, progress: TopicProgress) -> LinkTopic {
    let queues = linked.queues.len();
    let is_measured = progress.measured == queues;
    LinkTopic {
        topic: topic.to_owned(),
        state: match linked.phase {
            LinkPhase::Draining if progress.promoted == queues => LinkTopicState::Draining,
            _ if progress.diverged => LinkTopicState::Diverged,
            _ => LinkTopicState::Mirroring,
        },
        paused: link.paused || linked.paused,
        lag_messages: is_measured.then_some(progress.lag_messages),
        lag_seconds: (is_measured || progress.error.is_some()).then_some(progress.lag_ms / 1_000),
        skipped_messages: progress.skipped,
        error: progress.error,
        ..LinkTopic::default()
    }
}

/// Returns the settings to store, without credentials, and a client for their source.
fn validated(name: &str, settings: &LinkSettings) -> Result<(stored::LinkSettings, Source), Problem> {
    names::validate_group(name).map_err(|error| Problem::malformed(format!("link {name:?}: {error}")))?;
    let addresses = settings.source.iter().flat_map(|list| list.split([';', ',']));
    let source: Vec<String> = addresses.map(|address| address.trim().to_owned()).collect();
    if !(1..=LINK_NAME_SERVERS_MAX).contains(&source.len()) {
        return Err(Problem::malformed(format!(
            "source: expected 1 to {LINK_NAME_SERVERS_MAX} name servers, each as HOST:PORT"
        )));
    }
    if let Some(address) = source.iter().find(|address| !is_address(address)) {
        return Err(Problem::malformed(format!("source: {address:?} is not HOST:PORT")));
    }
    if settings.topics.len() > LINK_PATTERNS_MAX {
        return Err(Problem::malformed(format!(
            "topics: at most {LINK_PATTERNS_MAX} are allowed; use `*`"
        )));
    }
    for pattern in &settings.topics {
        let checked = names::validate_topic(&pattern.replace('*', "x"));
        checked.map_err(|error| Problem::malformed(format!("topics: {pattern:?}: {error}")))?;
    }
    if (settings.trust.as_ref()).is_some_and(|pem| !settings.tls || pem.len() > TEXT_BYTES_MAX) {
        return Err(Problem::malformed(format!(
            "trust: needs `tls`, and at most {TEXT_BYTES_MAX} bytes"
        )));
    }
    let credentials = settings.credentials.clone();
    let credentials = credentials.map(|LinkCredentials { user, password }| Credentials { user, password });
    if (credentials.as_ref())
        .is_some_and(|given| !(1..=NAME_BYTES_MAX).contains(&given.user.len()) || given.password.is_empty())
    {
        return Err(Problem::malformed("credentials: expected a `user` and a `password`"));
    }
    let settings = stored::LinkSettings {
        source,
        topics: settings.topics.clone(),
        start: match settings.start {
            LinkStart::First => stored::LinkStart::First,
            LinkStart::Consumed => stored::LinkStart::Consumed,
        },
        read_only: settings.read_only,
        users: settings.users,
        tls: settings.tls,
        trust: settings.trust.clone(),
        credentials: None,
        bytes_per_second: settings.bytes_per_second.unwrap_or(0),
    };
    let source = Source::new(&settings, credentials).map_err(|error| match error {
        SourceError::Unreachable(reason) => Problem::malformed(reason),
        other => Problem::malformed(other.to_string()),
    })?;
    Ok((settings, source))
}

fn is_address(text: &str) -> bool {
    let is_host = |host: &str| !host.is_empty() && !host.contains(|next: char| next.is_whitespace() || next == '/');
    let (host, port) = text.rsplit_once(':').unwrap_or_default();
    text.len() <= NAME_BYTES_MAX && is_host(host) && port.parse::<u16>().is_ok_and(|port| port > 0)
}

async fn change(broker: &Broker, name: &str, change: LinkChange) -> Result<(), Problem> {
    let name = name.to_owned();
    let changed_at = change_metadata(broker, Command::ChangeLink { name, change }).await?;
    topic_changes::wait_for_propagation(broker, changed_at).await;
    Ok(())
}

/// `PUT /v1/links/{link}`.
async fn put(broker: &Arc<Broker>, name: &str, given: LinkSettings) -> Result<ApiResponse<Link>, Problem> {
    let (mut settings, source) = validated(name, &given)?;
    topic_changes::catch_up(broker).await;
    if !broker.directory.allows(Feature::Links) {
        let level = Feature::Links.level();
        return Err(Problem::conflict(format!(
            "links need feature level {level}; finish the upgrade first"
        )));
    }
    if let Some(LinkCredentials { user, password }) = given.credentials {
        let secret = broker.access.seal(&stored::secret_owner(name), &password);
        let secret = secret.map_err(UserChangeError::from)?;
        settings.credentials = Some(stored::LinkCredentials { user, secret });
    }
    let metadata = broker.metadata.snapshot();
    let before = metadata.links.get(name);
    let surveyed = timeout(SURVEY_TIMEOUT, survey::survey(broker, &source, name, &settings)).await;
    let is_foreign = |topic: &String| metadata.link_of(topic).is_none_or(|(link, _)| link.name != name);
    let mut conflicts = match surveyed {
        Ok(Ok(survey)) => survey.conflicts,
        // Without the source, only the topics that are named in full are known to be on both sides.
        _ => settings.topics.clone(),
    };
    conflicts.retain(|topic| metadata.topics.contains_key(topic) && is_foreign(topic));
    conflicts.retain(|topic| before.is_none_or(|before| !before.settings.matches(topic)));
    if !conflicts.is_empty() {
        conflicts.truncate(REASONS_MAX);
        return Err(Problem::conflict(format!(
            "these topics already exist here: {}; delete them here, or leave them out of `topics`",
            conflicts.join(", ")
        )));
    }
    change(broker, name, LinkChange::Put { settings }).await?;
    let link = stored_link(broker, name).map_err(Problem::unknown)?;
    let imported = timeout(SURVEY_TIMEOUT, import::survey_and_import(broker, &link)).await;
    let mut shown = view(broker, name).await.map_err(Problem::unknown)?;
    if let Ok(imported) = imported {
        show_survey(&mut shown, imported);
    }
    let status = if before.is_some() {
        StatusCode::OK
    } else {
        StatusCode::CREATED
    };
    Ok(ApiResponse::new(status, shown, epoch(broker)))
}

/// `POST /v1/links/{link}/check`.
async fn check_settings(
    broker: &Arc<Broker>,
    name: &str,
    given: LinkSettings,
) -> Result<ApiResponse<LinkCheck>, Problem> {
    let (settings, source) = validated(name, &given)?;
    topic_changes::catch_up(broker).await;
    let findings = timeout(LINK_CHECK_TIMEOUT, check::check(broker, &source, name, &settings)).await;
    let findings = findings.map_err(|_| Problem::unavailable("the check timed out; select fewer topics"))?;
    Ok(ApiResponse::ok(LinkCheck { findings }, epoch(broker)))
}

/// `POST /v1/links/{link}/pause` and `/resume`.
async fn set_paused(broker: &Arc<Broker>, name: &str, paused: bool) -> Result<ApiResponse<Link>, Problem> {
    topic_changes::catch_up(broker).await;
    stored_link(broker, name).map_err(Problem::refused)?;
    change(broker, name, LinkChange::SetPaused { paused }).await?;
    Ok(ApiResponse::ok(view(broker, name).await?, epoch(broker)))
}

/// `DELETE /v1/links/{link}`.
async fn delete(broker: &Arc<Broker>, name: &str, force: bool) -> Result<ApiResponse<Link>, Problem> {
    topic_changes::catch_up(broker).await;
    let mut link = view(broker, name).await?;
    if !force && let Some(topic) = link.topics.iter().find(|topic| topic.state != LinkTopicState::Draining) {
        return Err(Problem::conflict(format!(
            "topic {} is not promoted, so its source may still get messages; promote it, or use `force`",
            topic.topic
        )));
    }
    let stored = stored_link(broker, name)?;
    // A failover of a link without topics shows only in its consumer groups.
    let is_in_use = !link.topics.is_empty() || stored.consumer_groups.values().any(|group| group.active_here);
    if !force && is_in_use {
        let mut reasons = completeness::differences(broker, &stored).await;
        if !reasons.is_empty() {
            reasons.truncate(REASONS_MAX);
            return Err(Problem::conflict(format!(
                "{}; wait, or use `force`",
                reasons.join("; ")
            )));
        }
    }
    change(broker, name, LinkChange::Delete).await?;
    for topic in &mut link.topics {
        topic.state = LinkTopicState::Detached;
    }
    Ok(ApiResponse::ok(link, epoch(broker)))
}

/// Encrypts the passwords of links under the first key. Returns their number, and adds the others to `unreadable`.
pub(super) async fn renew_secrets(
    broker: &Broker,
    unreadable: &mut BTreeMap<String, String>,
) -> Result<usize, Problem> {
    let links: Vec<Arc<stored::Link>> = broker
        .metadata
        .read(|metadata| metadata.links.values().cloned().collect());
    let mut renewed = 0;
    for link in links {
        let (owner, mut settings) = (stored::secret_owner(&link.name), link.settings.clone());
        let Some(credentials) = &mut settings.credentials else {
            continue;
        };
        match broker.access.renew(&owner, &credentials.secret) {
            Ok(None) => {}
            Ok(Some(secret)) => {
                credentials.secret = secret;
                change(broker, &link.name, LinkChange::Put { settings }).await?;
                renewed += 1;
            }
            Err(error) => drop(unreadable.insert(owner, error.to_string())),
        }
    }
    Ok(renewed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(change: impl FnOnce(&mut LinkSettings)) -> Option<String> {
        let mut settings = LinkSettings {
            source: vec!["a:9876;[::1]:9876".to_owned()],
            topics: vec!["orders-*".to_owned()],
            ..LinkSettings::default()
        };
        change(&mut settings);
        validated("old", &settings).err()?.document.detail
    }

    #[test]
    fn validation_error_names_the_invalid_setting() {
        assert_eq!(error(|_| {}), None);
        let starts = |field: &str, error: Option<String>| assert!(error.unwrap().starts_with(field), "{field}");
        starts("source", error(|settings| settings.source.clear()));
        starts("source", error(|settings| settings.source.push("host".to_owned())));
        starts("topics", error(|settings| settings.topics.push("a b".to_owned())));
        starts("trust", error(|settings| settings.trust = Some(String::new())));
        starts(
            "credentials",
            error(|settings| settings.credentials = Some(LinkCredentials::default())),
        );
    }
}
