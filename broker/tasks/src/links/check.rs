//! Lists what a link with given settings could not move, or would move with a different behavior.

use flotilla_api::http::{LinkFinding, Severity};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_cluster::context::Broker;
use flotilla_cluster::links::source::{self, REQUEST_TIMEOUT, Source, SourceError};
use flotilla_controller::link::LinkSettings;
use futures_util::future::join_all;

use super::survey::{self, CONCURRENT_REQUESTS_MAX, Survey, finding};
use super::users;

const HOUR_MS: u64 = 3_600_000;
/// What no request to the source can reveal.
const ALWAYS: [(&str, &str); 2] = [
    (
        "request-reply",
        "a reply does not cross clusters; move a requester and its responders at the same time",
    ),
    (
        "offsets kept by clients",
        "broker names change, so broadcasting consumers and Flink jobs do not find their offsets; start them by time",
    ),
];

/// Returns the findings, the most severe first. Changes nothing on either side.
pub async fn check(broker: &Broker, source: &Source, name: &str, settings: &LinkSettings) -> Vec<LinkFinding> {
    let mut findings = Vec::new();
    if let Err(error) = examine(broker, source, name, settings, &mut findings).await {
        findings.push(finding(Severity::Error, "source".to_owned(), error.to_string()));
    }
    findings.sort();
    findings.dedup();
    findings
}

async fn examine(
    broker: &Broker,
    source: &Source,
    name: &str,
    settings: &LinkSettings,
    findings: &mut Vec<LinkFinding>,
) -> Result<(), SourceError> {
    let mut survey = survey::survey(source, &broker.metadata.snapshot(), name, settings).await?;
    findings.append(&mut survey.findings);
    let queues: usize = survey.topics.iter().map(|(_, queues)| queues.len()).sum();
    let summary = format!(
        "{} topics with {queues} queues and {} consumer groups would be copied from {}",
        survey.topics.len(),
        survey.groups.len(),
        survey.masters.join(", ")
    );
    findings.push(finding(Severity::Info, "source".to_owned(), summary));
    findings.extend(ALWAYS.map(|(subject, reason)| finding(Severity::Info, subject.to_owned(), reason)));
    for master in &survey.masters {
        let request = source::request(codes::GET_BROKER_CONFIG, &[]);
        let config = source.call_ok(master, request, REQUEST_TIMEOUT).await?;
        let config = String::from_utf8_lossy(&config.body);
        findings.extend(of_broker(master, &config, broker.default_retention_ms()));
    }
    find_broadcasters(source, &survey, findings).await?;
    match users::fetch(source, &survey.masters).await {
        Ok(accounts) => {
            findings.extend(accounts.allow_list_findings());
            if settings.users {
                findings.extend(accounts.findings(broker));
            }
        }
        Err(error) if settings.users => findings.push(users::unreadable(&error)),
        Err(_) => {}
    }
    Ok(())
}

/// Examines a broker's configuration, which has one `name=value` per line.
fn of_broker(master: &str, config: &str, retention_ms: Option<u64>) -> Vec<LinkFinding> {
    let value = |name: &str| {
        let mut settings = config.lines().filter_map(|line| line.split_once('='));
        settings.find_map(|(key, value)| (key.trim() == name).then_some(value.trim()))
    };
    let mut findings = Vec::new();
    if value("enableLmq") == Some("true") {
        let reason = "it has light queues (`enableLmq`), whose offsets do not move; their consumers must start anew";
        findings.push(finding(Severity::Warning, format!("broker {master}"), reason));
    }
    let hours = value("fileReservedTime").and_then(|hours| hours.parse::<u64>().ok());
    if let Some((hours, ms)) = hours.zip(retention_ms)
        && hours.saturating_mul(HOUR_MS) > ms
    {
        let reason = format!(
            "it keeps messages for {hours} h, and this cluster for {} h by default; copies keep their store times, so \
             older ones expire at once unless you raise the retention here",
            ms / HOUR_MS
        );
        findings.push(finding(Severity::Warning, format!("broker {master}"), reason));
    }
    findings
}

async fn find_broadcasters(
    source: &Source,
    survey: &Survey,
    findings: &mut Vec<LinkFinding>,
) -> Result<(), SourceError> {
    let Some(master) = survey.masters.first() else {
        return Ok(());
    };
    for some in survey.groups.chunks(CONCURRENT_REQUESTS_MAX) {
        let mut calls = Vec::new();
        for group in some {
            let fields = [("consumerGroup", group.name.as_str())];
            let request = source::request(codes::GET_CONSUMER_CONNECTION_LIST, &fields);
            calls.push(source.call(master, request, REQUEST_TIMEOUT));
        }
        for (group, members) in some.iter().zip(join_all(calls).await) {
            let members = members?;
            if members.code == response::SUCCESS
                && source::json::<serde_json::Value>(&members)?["messageModel"] == "BROADCASTING"
            {
                let reason = "it broadcasts, so its members keep their offsets by broker name and start anew here";
                findings.push(finding(
                    Severity::Warning,
                    format!("consumer group {}", group.name),
                    reason,
                ));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn light_queues_and_a_longer_retention_are_reported() {
        let ours = Some(72 * HOUR_MS);
        assert_eq!(of_broker("a", "enableLmq=false\nfileReservedTime=72\n", ours), []);
        let findings = of_broker("a", "enableLmq=true\nfileReservedTime=168\n", ours);
        assert!(findings[0].reason.contains("light queues") && findings[1].reason.contains("168 h"));
    }
}
