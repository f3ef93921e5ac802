//! Resumes the checks of an undecided transaction, commits it or rolls it back.

use std::sync::Arc;

use flotilla_access::permissions::PermissionCheck;
use flotilla_access::{self as access, AccessDenied, Resource};
use flotilla_cluster_view::Broker;
use flotilla_http::admission::Principal;
use flotilla_http::problem::Problem;
use flotilla_http::waiting::{self, Decision};
use maud::{Html, html};
use serde::Deserialize;

use super::super::humanize::timestamp;
use super::super::links;
use super::{FormAction, Preview, choice, field};

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct ResolveTransaction {
    topic: String,
    id: String,
    decision: String,
}

impl ResolveTransaction {
    fn decision(&self) -> Result<Decision, Problem> {
        match self.decision.as_str() {
            "resume" => Ok(Decision::Resume),
            "commit" => Ok(Decision::Commit),
            "rollback" => Ok(Decision::Rollback),
            _ => Err(Problem::malformed("Decision: expected resume, commit or rollback.").refused()),
        }
    }
}

impl FormAction for ResolveTransaction {
    const PATH: &'static str = "/console/resolve-transaction";
    const AREA: &'static str = links::TOPICS;
    const TITLE: &'static str = "Resolve transaction";

    fn fields(&self, _: &Broker) -> Html {
        let decisions = [
            ("resume", "Ask the producers again"),
            ("commit", "Commit"),
            ("rollback", "Roll back"),
        ];
        html! {
            (field("topic", "Topic", &self.topic, ""))
            (field("id", "Message ID", &self.id, "Of the half message."))
            (choice("decision", "Decision", &self.decision, &decisions))
        }
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        may(&[access::Action::Update], Resource::Topic(self.topic.trim()))
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let decision = self.decision()?;
        let half = waiting::half_message(broker, self.topic.trim(), self.id.trim()).await?;
        Ok(Preview::new(html! {
            "The half message that was sent to " (links::topic(&half.topic)) " at " (timestamp(half.born_at))
            @match decision {
                Decision::Resume => " will be checked with its producers again.",
                Decision::Commit => " will be delivered, whatever the outcome of its producer's transaction. This cannot be undone.",
                Decision::Rollback => " will never be delivered, whatever the outcome of its producer's transaction. This cannot be undone.",
            }
        }))
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        waiting::decide(broker, self.topic.trim(), self.id.trim(), self.decision()?).await?;
        Ok(links::waiting_address(self.topic.trim()))
    }
}
