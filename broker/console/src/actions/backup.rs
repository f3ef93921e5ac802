//! Takes a restore point, and finishes a restore.

use std::sync::Arc;

use flotilla_access::AccessDenied;
use flotilla_access::permissions::{PermissionCheck, http};
use flotilla_cluster_view::Broker;
use flotilla_http::admission::Principal;
use flotilla_http::problem::Problem;
use flotilla_http::{backups, restore};
use maud::{Html, html};
use serde::Deserialize;

use super::super::links;
use super::{FormAction, Preview};

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct TakeBackup {}

impl FormAction for TakeBackup {
    const PATH: &'static str = "/console/take-backup";
    const AREA: &'static str = links::BACKUP;
    const TITLE: &'static str = "Take a restore point";

    fn fields(&self, _: &Broker) -> Html {
        html! { p { "Saves everything that has been acknowledged so far to the bucket." } }
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        http::check("POST", "/v1/backups", |_| "", may)
    }

    async fn preview(&self, _: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        Ok(Preview::new(
            html! { "Sends will pause briefly, and the messages since the last restore point will be uploaded." },
        ))
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        backups::take(broker).await?;
        Ok(Self::AREA.to_owned())
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct FinishRestore {}

impl FormAction for FinishRestore {
    const PATH: &'static str = "/console/finish-restore";
    const AREA: &'static str = links::BACKUP;
    const TITLE: &'static str = "Finish the restore";

    fn fields(&self, _: &Broker) -> Html {
        html! { p { "Resumes retention in a cluster that was restored from a backup." } }
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        http::check("POST", "/v1/restore/finish", |_| "", may)
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        restore::get(broker).await?;
        Ok(Preview::new(
            html! { "Restored messages that are older than their topic's retention time will be deleted." },
        ))
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        restore::finish(broker, false).await?;
        Ok(Self::AREA.to_owned())
    }
}
