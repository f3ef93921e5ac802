//! Renders the findings of the production checks, which `flotilla doctor` prints too.

use std::sync::Arc;

use flotilla_cluster_view::Broker;
use flotilla_http::doctor;
use maud::html;

use super::layout::{Page, PageResult};
use super::links;
use super::text::text;

pub async fn show(broker: Arc<Broker>, (): ()) -> PageResult {
    Ok(doctor::diagnose(&broker).await.map(|diagnosis| {
        let body = html! {
            @if diagnosis.findings.is_empty() {
                p.health.well { "The cluster is fit for production." }
            } @else {
                p.health.weak { "The cluster is not fit for production." }
                ul.advice {
                    @for finding in &diagnosis.findings {
                        li.weak {
                            strong { (text(&finding.message)) } " "
                            span { "Risk: " (text(&finding.risk)) } " "
                            span { "Remedy: " (text(&finding.remedy)) }
                        }
                    }
                }
            }
        };
        // Not refreshed, because each check writes to every disk.
        Page::fixed(links::DOCTOR, "Doctor", body)
    }))
}
