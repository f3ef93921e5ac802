//! Parses and renders the trace of a message: which clients sent and consumed it, when, for how long and with what
//! result. RocketMQ clients with tracing enabled send these records as text to a dedicated topic.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use flotilla_api::http::{Message, MessageQuery, Messages};
use flotilla_api::{names, properties};
use flotilla_cluster_view::Broker;
use flotilla_http::messages;
use flotilla_http::response::ReadResult;
use maud::{Html, html};
use tokio::time::timeout;

use super::humanize::{span, timestamp};
use super::list::table;
use super::text::text;

/// Timeout for reading traces.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of trace messages read, newest first.
const TRACES_MAX: usize = 100;
/// Maximum number of events shown. Any client can send traces of any length.
const STEPS_MAX: usize = 100;

const RECORD_SEPARATOR: char = '\u{2}';
const FIELD_SEPARATOR: char = '\u{1}';

/// The trace of a message.
pub enum Trace {
    /// All reported events, in time order.
    Steps(Vec<TraceEvent>),
    /// The trace could not be read completely within the timeout.
    Unknown,
}

/// An event that a client reported for a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TraceEvent {
    /// Start time in Unix milliseconds. Older clients omit it for some events.
    at: Option<i64>,
    description: String,
    /// Producer group or consumer group.
    group: String,
    /// The client's address.
    client: String,
    /// Duration in milliseconds.
    took_ms: Option<i64>,
    /// The result, if it was reported.
    outcome: Option<TraceOutcome>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TraceOutcome {
    Succeeded,
    Failed(&'static str),
}

/// Fetches the trace of a message.
pub async fn fetch(broker: &Arc<Broker>, message: &Message) -> Trace {
    let key = message.properties.get(properties::UNIQUE_KEY);
    let Some(key) = key.filter(|_| broker.directory.topic(names::TRACE_TOPIC).is_some()) else {
        return Trace::Steps(Vec::new());
    };
    let query = MessageQuery {
        topic: Some(names::TRACE_TOPIC.to_owned()),
        key: Some(key.clone()),
        max: Some(TRACES_MAX),
        ..MessageQuery::default()
    };
    let found = timeout(READ_TIMEOUT, messages::find(broker, query)).await;
    let Ok(Ok(ReadResult {
        value: Messages::List(found),
        stale: false,
    })) = found
    else {
        return Trace::Unknown;
    };
    let mut steps = TraceCollector::new(key);
    for trace in &found.items {
        if let Ok(body) = BASE64.decode(&trace.body_base64) {
            steps.read(&String::from_utf8_lossy(&body));
        }
    }
    Trace::Steps(steps.in_order())
}

/// Collects the events of one message from trace records that cover many.
struct TraceCollector<'a> {
    message_id: &'a str,
    /// Consume events by request id. A client reports each in two records: before and after consuming.
    consumed: BTreeMap<String, TraceEvent>,
    others: Vec<TraceEvent>,
}

impl<'a> TraceCollector<'a> {
    fn new(message_id: &'a str) -> Self {
        Self {
            message_id,
            consumed: BTreeMap::new(),
            others: Vec::new(),
        }
    }

    fn read(&mut self, trace: &str) {
        for record in trace.split(RECORD_SEPARATOR) {
            let record = TraceRecord(record.split(FIELD_SEPARATOR).collect());
            match record.text(0).as_str() {
                "Pub" if record.is_of(5, self.message_id) => self.add(record.sent()),
                "EndTransaction" if record.is_of(5, self.message_id) => self.add(record.decided()),
                "SubBefore" if record.is_of(5, self.message_id) => {
                    if let Some(step) = self.consumed(record.text(4)) {
                        record.apply_start(step);
                    }
                }
                "SubAfter" if record.is_of(2, self.message_id) => {
                    if let Some(step) = self.consumed(record.text(1)) {
                        record.apply_end(step);
                    }
                }
                _ => {}
            }
        }
    }

    fn is_full(&self) -> bool {
        self.consumed.len() + self.others.len() >= STEPS_MAX
    }

    /// Returns the event that merges the two records of a request, unless the event limit is reached.
    fn consumed(&mut self, request: String) -> Option<&mut TraceEvent> {
        let is_known = self.consumed.contains_key(&request);
        (is_known || !self.is_full()).then(|| self.consumed.entry(request).or_default())
    }

    fn add(&mut self, step: TraceEvent) {
        // Deduplicate resent traces.
        if !self.is_full() && !self.others.contains(&step) {
            self.others.push(step);
        }
    }

    fn in_order(self) -> Vec<TraceEvent> {
        let mut steps: Vec<TraceEvent> = self.others.into_iter().chain(self.consumed.into_values()).collect();
        steps.sort_by_key(|step| step.at);
        steps
    }
}

/// The fields of a trace record. The first is the record type, which determines the layout of the rest.
struct TraceRecord<'a>(Vec<&'a str>);

impl TraceRecord<'_> {
    fn field(&self, index: usize) -> Option<&str> {
        self.0.get(index).copied().filter(|field| *field != "null")
    }

    fn text(&self, index: usize) -> String {
        self.field(index).unwrap_or_default().to_owned()
    }

    fn number(&self, index: usize) -> Option<i64> {
        self.field(index)?.parse().ok()
    }

    fn is_of(&self, index: usize, message_id: &str) -> bool {
        self.field(index) == Some(message_id)
    }

    fn outcome(&self, index: usize, failed: &'static str) -> Option<TraceOutcome> {
        match self.field(index)? {
            "true" => Some(TraceOutcome::Succeeded),
            "false" => Some(TraceOutcome::Failed(failed)),
            _ => None,
        }
    }

    fn sent(&self) -> TraceEvent {
        // Older clients send one field fewer before the success flag.
        let success_index = if self.0.len() == 13 { 12 } else { 13 };
        TraceEvent {
            at: self.number(1),
            description: "Sent".to_owned(),
            group: self.text(3),
            client: self.text(14),
            took_ms: self.number(10),
            outcome: self.outcome(success_index, "failed"),
        }
    }

    fn decided(&self) -> TraceEvent {
        let what = match self.field(11) {
            Some("COMMIT_MESSAGE") => "Transaction committed",
            Some("ROLLBACK_MESSAGE") => "Transaction rolled back",
            _ => "Transaction left undecided",
        };
        TraceEvent {
            at: self.number(1),
            description: what.to_owned(),
            group: self.text(3),
            client: self.text(14),
            ..TraceEvent::default()
        }
    }

    fn apply_start(&self, step: &mut TraceEvent) {
        step.at = self.number(1);
        step.description = match self.number(6) {
            Some(again @ 1..) => format!("Consumed, attempt {}", again.saturating_add(1)),
            _ => "Consumed".to_owned(),
        };
        step.group = self.text(3);
        step.client = self.text(8);
    }

    fn apply_end(&self, step: &mut TraceEvent) {
        step.took_ms = self.number(3);
        step.outcome = self.outcome(
            4,
            match self.number(6) {
                Some(1) => "timed out",
                Some(2) => "threw an exception",
                Some(3) => "returned null",
                _ => "failed",
            },
        );
        // The start record may have been lost.
        if step.description.is_empty() {
            let took_ms = step.took_ms.unwrap_or_default();
            step.at = self.number(7).map(|end| end.saturating_sub(took_ms));
            step.description = "Consumed".to_owned();
            step.group = self.text(8);
        }
    }
}

/// Renders a trace as a table.
pub fn render(trace: &Trace) -> Html {
    html! {
        h2 { "Trace" }
        @match trace {
            Trace::Unknown => p.empty { "Failed to read the trace. Reload the page to retry." },
            Trace::Steps(steps) if steps.is_empty() => p.empty {
                "No trace was reported for this message. Enable message tracing in the RocketMQ clients to record one."
            },
            Trace::Steps(steps) => {
                (table("Trace", &["Time", "Event", "Result", "#Duration", "Group", "Client"], &rows(steps)))
                @if steps.len() >= STEPS_MAX { p { "There may be more events; showing " (STEPS_MAX) "." } }
            }
        }
    }
}

fn rows(steps: &[TraceEvent]) -> Html {
    html! {
        @for step in steps {
            tr {
                th scope="row" { @match step.at { Some(at) => (timestamp(at)), None => "–" } }
                td { (step.description) }
                td { @match step.outcome {
                    Some(TraceOutcome::Succeeded) => span.state.well { "succeeded" },
                    Some(TraceOutcome::Failed(how)) => span.state.weak { (how) },
                    None => "–",
                } }
                td.number { (step.took_ms.map_or("–".to_owned(), span)) }
                td { (text(&step.group)) }
                td { (text(&step.client)) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(fields: &[&str]) -> String {
        fields.join("\u{1}") + "\u{2}"
    }

    fn told(traces: &[&str]) -> Vec<TraceEvent> {
        let mut steps = TraceCollector::new("ID");
        traces.iter().for_each(|trace| steps.read(trace));
        steps.in_order()
    }

    fn step(
        at: i64,
        what: &str,
        [group, client]: [&str; 2],
        took_ms: Option<i64>,
        outcome: Option<TraceOutcome>,
    ) -> TraceEvent {
        TraceEvent {
            at: Some(at),
            description: what.to_owned(),
            group: group.to_owned(),
            client: client.to_owned(),
            took_ms,
            outcome,
        }
    }

    /// As official clients of 5.x write it, in any order, and some of it twice.
    #[test]
    fn client_trace_records_are_parsed_into_steps() {
        let sent = "Pub 1700000000000 DefaultRegion makers orders ID a k 10.0.0.1:10911 5 3 0 0A00 true 10.0.0.9";
        let began = |id, tries| format!("SubBefore 1700000000010 null billing R{tries} {id} {tries} k 10.0.0.8");
        let ended = "SubAfter R1 ID 40 false k 2 1700000000050 billing";
        let lost = "SubAfter R7 ID 40 true k 0 1700000000090 audit";
        let lines = |lines: &[&str]| -> String {
            let lines = lines.iter().map(|line| record(&line.split(' ').collect::<Vec<_>>()));
            lines.collect()
        };
        let consumed = lines(&[ended, lost, &began("OTHER", 2), &began("ID", 1), &began("ID", 0)]);
        let sent = lines(&[sent]);
        assert_eq!(
            told(&[&consumed, &sent, &sent]),
            [
                step(
                    1_700_000_000_000,
                    "Sent",
                    ["makers", "10.0.0.9"],
                    Some(3),
                    Some(TraceOutcome::Succeeded)
                ),
                step(1_700_000_000_010, "Consumed", ["billing", "10.0.0.8"], None, None),
                step(
                    1_700_000_000_010,
                    "Consumed, attempt 2",
                    ["billing", "10.0.0.8"],
                    Some(40),
                    Some(TraceOutcome::Failed("threw an exception"))
                ),
                step(
                    1_700_000_000_050,
                    "Consumed",
                    ["audit", ""],
                    Some(40),
                    Some(TraceOutcome::Succeeded)
                ),
            ]
        );
        let older = lines(&["Pub 1 r g t ID a k s 5 3 0 false"]);
        let failed = Some(TraceOutcome::Failed("failed"));
        assert_eq!(told(&[&older]), [step(1, "Sent", ["g", ""], Some(3), failed)]);
    }

    #[test]
    fn trace_is_bounded_and_escaped() {
        assert_eq!(told(&["anything\u{2}Pub\u{2}\u{1}"]), []);
        let many = |kind: &str| -> String {
            let lines = (0..=STEPS_MAX).map(|number| {
                let number = number.to_string();
                match kind {
                    "Pub" => record(&["Pub", &number, "", "<b>", "", "ID"]),
                    _ => record(&["SubBefore", "1", "", "<b>", &number, "ID"]),
                }
            });
            lines.collect()
        };
        for kinds in [["Pub", "SubBefore"], ["SubBefore", "Pub"]] {
            let steps = told(&kinds.map(many).each_ref().map(String::as_str));
            assert_eq!(steps.len(), STEPS_MAX);
            let page = render(&Trace::Steps(steps)).into_string();
            assert!(
                page.contains("&lt;b&gt;") && page.contains("There may be more"),
                "{page}"
            );
        }
    }
}
