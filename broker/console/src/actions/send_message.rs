//! Sends a message to a topic.

use std::sync::Arc;

use flotilla_access::AccessDenied;
use flotilla_access::permissions::{self, PermissionCheck};
use flotilla_api::http::SendRequest;
use flotilla_cluster_view::Broker;
use flotilla_http::admission::Principal;
use flotilla_http::problem::Problem;
use flotilla_http::{messages, topics};
use maud::{Html, html};
use serde::Deserialize;

use super::super::body::{self, View};
use super::super::humanize::size;
use super::super::links;
use super::{FormAction, Preview, field, non_empty, number};

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct SendMessage {
    topic: String,
    body: String,
    tag: String,
    keys: String,
    queue: String,
    light_queue: String,
}

impl SendMessage {
    fn request(&self) -> Result<SendRequest, Problem> {
        let queue = number("Queue", &self.queue)?;
        if self.body.is_empty() {
            return Err(Problem::malformed("Body: must not be empty.").refused());
        }
        Ok(SendRequest {
            // Browsers submit line breaks as CRLF.
            body: Some(self.body.replace("\r\n", "\n")),
            tag: non_empty(&self.tag),
            keys: self.keys.split_whitespace().map(str::to_owned).collect(),
            queue,
            light_queue: non_empty(&self.light_queue),
            ..SendRequest::default()
        })
    }
}

impl FormAction for SendMessage {
    const PATH: &'static str = "/console/send-message";
    const AREA: &'static str = links::MESSAGES;
    const TITLE: &'static str = "Send a message";

    fn fields(&self, _: &Broker) -> Html {
        html! {
            (field("topic", "Topic", &self.topic, ""))
            div {
                label for="body" { "Body" }
                // Browsers drop the first newline after the tag.
                textarea id="body" name="body" rows="8" spellcheck="false" { "\n" (self.body) }
            }
            (field("tag", "Tag", &self.tag, "Consumers can filter by tag."))
            (field("keys", "Keys", &self.keys, "Space-separated keys for message lookup."))
            (field("queue", "Queue", &self.queue, "Leave empty for round-robin."))
            (field("light_queue", "Light queue", &self.light_queue, "Required for a lite topic."))
        }
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        permissions::publish(self.topic.trim(), may)
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let topic = topics::one(broker, self.topic.trim()).map_err(Problem::refused)?;
        let request = self.request()?;
        let body = request.body.unwrap_or_default();
        Ok(Preview {
            summary: html! {
                "One message of " (size(body.len() as u64)) " will be stored in " (links::topic(&topic.topic))
                @if let Some(queue) = request.queue { ", queue " (queue) }
                @if let Some(name) = &request.light_queue { ", light queue " (name) }
                " and delivered to consumers. This cannot be undone."
            },
            details: html! {
            (body::render(body.as_bytes(), View::Text))
            },
        })
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        let sent = messages::send(broker, self.topic.trim(), self.request()?).await?;
        Ok(links::message_address(&sent.body.message_id))
    }
}
