//! Deletes the offsets of a consumer group in a topic.

use std::sync::Arc;

use flotilla_access::permissions::PermissionCheck;
use flotilla_access::{self as access, AccessDenied, Resource};
use flotilla_cluster_view::Broker;
use flotilla_http::admission::Principal;
use flotilla_http::group_changes;
use flotilla_http::problem::Problem;
use maud::{Html, html};
use serde::Deserialize;

use super::super::text::text;
use super::super::{links, page_url};
use super::{FormAction, Preview, field};

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct DeleteOffsets {
    group: String,
    topic: String,
}

impl FormAction for DeleteOffsets {
    const PATH: &'static str = "/console/delete-offsets";
    const AREA: &'static str = links::CONSUMERS;
    const TITLE: &'static str = "Delete offsets";

    fn fields(&self, _: &Broker) -> Html {
        html! {
            (field("group", "Consumer group", &self.group, ""))
            (field("topic", "Topic", &self.topic, "A topic that no member subscribes to."))
        }
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        may(&[access::Action::Update], Resource::Topic(self.topic.trim()))?;
        may(&[access::Action::Update], Resource::Group(self.group.trim()))
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let (group, topic) = (self.group.trim(), self.topic.trim());
        group_changes::check_delete_offsets(broker, group, topic).await?;
        Ok(Preview::new(html! {
            "Consumer group " (text(group)) " will lose its offsets in " (links::topic(topic)) " and have no lag there. If it "
            "subscribes again, it starts like a new group. No messages are deleted."
        }))
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        group_changes::delete_offsets(broker, self.group.trim(), self.topic.trim()).await?;
        Ok(page_url("consumers", self.group.trim()))
    }
}
