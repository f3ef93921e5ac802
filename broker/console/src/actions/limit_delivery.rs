//! Sets or removes the delivery limit of a consumer group.

use std::sync::Arc;

use flotilla_access::permissions::PermissionCheck;
use flotilla_access::{self as access, AccessDenied, Resource};
use flotilla_api::http::{ConsumerGroup, ConsumerGroupSettings, DeliveryLimits};
use flotilla_cluster_view::Broker;
use flotilla_http::admission::Principal;
use flotilla_http::problem::Problem;
use flotilla_http::{consumer_groups, group_changes};
use maud::{Html, html};
use serde::Deserialize;

use super::super::labels::delivery_limit;
use super::super::links;
use super::super::page_url;
use super::{FormAction, Preview, field, limit_text, link, parse_limit};

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct LimitDelivery {
    group: String,
    messages: String,
    bytes: String,
}

impl LimitDelivery {
    /// Renders a link to the form, prefilled with the current limits.
    pub fn link(group: &ConsumerGroup) -> Html {
        let limits = group.settings.limits.unwrap_or_default();
        let (messages, bytes) = (limit_text(limits.messages), limit_text(limits.bytes));
        let filled = [
            ("group", group.name.as_str()),
            ("messages", messages.as_str()),
            ("bytes", bytes.as_str()),
        ];
        link::<Self>("Edit the delivery limit", &filled)
    }

    fn limits(&self) -> Result<DeliveryLimits, Problem> {
        Ok(DeliveryLimits {
            messages: parse_limit("Messages per second", &self.messages)?,
            bytes: parse_limit("Bytes per second", &self.bytes)?,
        })
    }
}

impl FormAction for LimitDelivery {
    const PATH: &'static str = "/console/limit-delivery";
    const AREA: &'static str = links::CONSUMERS;
    const TITLE: &'static str = "Edit the delivery limit";

    fn fields(&self, _: &Broker) -> Html {
        let hint = "Total for all members and topics. Leave empty for no limit.";
        html! {
            (field("group", "Consumer group", &self.group, ""))
            (field("messages", "Messages per second", &self.messages, hint))
            (field("bytes", "Bytes per second", &self.bytes, hint))
        }
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        may(&[access::Action::Create], Resource::Group(self.group.trim()))
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let (name, wanted) = (self.group.trim(), self.limits()?);
        let group = consumer_groups::one(broker, name).await.map_err(Problem::refused)?;
        let now = group.value.settings.limits.unwrap_or_default();
        if wanted == now {
            let detail = "The consumer group already has this delivery limit.";
            return Err(Problem::conflict(detail));
        }
        Ok(Preview::new(html! {
            "The delivery limit of " (links::consumer_group(name)) " will change from " (delivery_limit(now))
            " to " (delivery_limit(wanted)) ". Its consumers can keep running."
        }))
    }

    async fn precondition(&self, broker: &Arc<Broker>) -> Result<String, Problem> {
        let config = broker.directory.subscription_group(self.group.trim());
        Ok(format!("{:?}", config.map(|config| config.limits())))
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        let name = self.group.trim();
        let settings = ConsumerGroupSettings {
            limits: Some(self.limits()?),
            ..ConsumerGroupSettings::default()
        };
        group_changes::put(broker, name, &settings).await?;
        Ok(page_url("consumers", name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_field_or_zero_is_no_limit() {
        let shown = |messages: &str, bytes: &str| {
            let form = LimitDelivery {
                group: "billing".to_owned(),
                messages: messages.to_owned(),
                bytes: bytes.to_owned(),
            };
            form.limits().ok().map(delivery_limit)
        };
        assert_eq!(shown("", "0").as_deref(), Some("none"));
        assert_eq!(shown(" 500 ", "").as_deref(), Some("500 messages per second"));
        assert_eq!(shown("0", "1000").as_deref(), Some("1,000 bytes per second"));
        assert_eq!(shown("5", "7").as_deref(), Some("5 messages and 7 bytes per second"));
        assert_eq!(shown("-1", ""), None);
    }
}
