//! Deletes a topic after the user has confirmed it by typing its name.

use std::sync::Arc;

use flotilla_access::permissions::PermissionCheck;
use flotilla_access::{self as access, AccessDenied, Resource};
use flotilla_api::http::ConsumerGroup;
use flotilla_cluster_view::Broker;
use flotilla_http::admission::Principal;
use flotilla_http::problem::Problem;
use flotilla_http::{consumer_groups, topics};
use maud::{Html, html};
use serde::Deserialize;

use super::super::humanize::{count, counted};
use super::super::links;
use super::super::list::{ROWS_MAX, table};
use super::{FormAction, Preview, field};

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct DeleteTopic {
    topic: String,
    typed: String,
}

impl FormAction for DeleteTopic {
    const PATH: &'static str = "/console/delete-topic";
    const AREA: &'static str = links::TOPICS;
    const TITLE: &'static str = "Delete a topic";
    const CONFIRMATION_FIELD: &'static str = "typed";

    fn fields(&self, _: &Broker) -> Html {
        field("topic", "Topic", &self.topic, "All its messages are deleted with it.")
    }

    fn confirmation_field(&self) -> Html {
        field(
            Self::CONFIRMATION_FIELD,
            "Type the topic name to confirm",
            "",
            "This cannot be undone.",
        )
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        may(&[access::Action::Delete], Resource::Topic(self.topic.trim()))
    }

    async fn preview(&self, broker: &Arc<Broker>, principal: &Principal) -> Result<Preview, Problem> {
        let name = self.topic.trim();
        topics::one(broker, name).map_err(Problem::refused)?;
        // Show message counts and consumers only to users who may read them.
        let can_get = |resource| principal.preview(|may| may(&[access::Action::Get], resource)).is_ok();
        let messages = match can_get(Resource::Topic(name)) {
            true => {
                let queues = topics::queues(broker, name)
                    .await
                    .map_err(Problem::refused)?
                    .value
                    .queues;
                let messages = queues.iter().map(|queue| queue.messages);
                Some(messages.sum::<i64>())
            }
            false => None,
        };
        let readers = match can_get(Resource::Cluster) {
            true => Some(consumer_groups::of_topic(broker, name, ROWS_MAX).await),
            false => None,
        };
        let topic_lag = |group: &ConsumerGroup| -> i64 {
            let here = group.queues.iter().filter(|queue| queue.topic == name);
            here.map(|queue| queue.lag).sum()
        };
        let rows = html! {
            @for group in readers.iter().flatten().flat_map(|found| &found.value.0) {
                tr {
                    th scope="row" { (links::consumer_group(&group.name)) }
                    td.number { (count(group.members.len() as u64)) }
                    td.number { (count(topic_lag(group))) }
                }
            }
        };
        Ok(Preview {
            summary: html! {
                "Topic " (links::topic(name)) " will be permanently deleted, with "
                @match messages { Some(messages) => (counted(messages, "message")), None => "all its messages" }
                " and its consumer offsets. Clients that use it will fail."
            },
            details: html! {
                @match &readers {
                    None => {},
                    // A leaderless Raft group must not prevent the deletion.
                    Some(Err(_)) => p { "Its consumer groups are currently unavailable." },
                    Some(Ok(found)) if found.value.0.is_empty() => p { "No consumer group reads it." },
                    Some(Ok(found)) => {
                        h2 { "Affected consumer groups" }
                        (table("Consumer groups", &["Consumer group", "#Members", "#Lag"], &rows))
                        @if found.value.1 > found.value.0.len() { p { "And " (found.value.1 - found.value.0.len()) " more." } }
                    },
                }
            },
        })
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        let name = self.topic.trim();
        if self.typed.trim() != name {
            return Err(Problem::malformed("The name you typed does not match the topic.").refused());
        }
        topics::delete(broker, name).await?;
        Ok(Self::AREA.to_owned())
    }
}
