//! Renders the layout that all pages share: head, navigation and response headers.

use std::sync::Arc;

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use flotilla_api::http::Outcome;
use flotilla_cluster_view::Broker;
use flotilla_http::problem::Problem;
use flotilla_http::response::ReadResult;
use maud::{DOCTYPE, Html, html};

use super::assets;
use super::links;
use super::text::{plain, text};

/// Pages load resources and scripts only from this process, and cannot be framed.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; \
     connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// The sections of the main navigation.
const AREAS: [(&str, &str); 12] = [
    ("/", "Overview"),
    (links::CONSUMERS, "Consumers"),
    (links::MESSAGES, "Messages"),
    (links::TOPICS, "Topics"),
    (links::NODES, "Nodes"),
    (links::RAFT_GROUPS, "Raft groups"),
    (links::MOVES, "Moves"),
    (links::BACKUP, "Backup"),
    (links::LINKS, "Links"),
    (links::USERS, "Users"),
    (links::DOCTOR, "Doctor"),
    (links::SETTINGS, "Settings"),
];

/// The content of a page, without the shared layout.
pub struct Page {
    /// The title. May contain user-supplied text.
    pub title: String,
    /// URL path of the navigation section that the page belongs to.
    pub area: &'static str,
    /// The content below the title.
    pub body: Html,
    /// The page shows current state and refreshes automatically while it is visible.
    pub is_live: bool,
    /// The HTTP status of the response.
    pub status: StatusCode,
}

impl Page {
    /// Creates a page that refreshes automatically.
    pub fn live(area: &'static str, title: impl Into<String>, body: Html) -> Self {
        Self {
            title: title.into(),
            area,
            body,
            is_live: true,
            status: StatusCode::OK,
        }
    }

    /// Creates a page that changes only when it is reloaded.
    pub fn fixed(area: &'static str, title: impl Into<String>, body: Html) -> Self {
        Self {
            is_live: false,
            ..Self::live(area, title, body)
        }
    }
}

/// A page and whether its data may be stale, or the reason why it cannot be shown.
pub type PageResult = Result<ReadResult<Page>, Problem>;

/// Builds the HTTP response for a page or an error.
pub fn respond(broker: Option<&Arc<Broker>>, shown: PageResult) -> Response {
    let ReadResult { value: page, stale } = shown.unwrap_or_else(|problem| ReadResult::fresh(problem_page(&problem)));
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "same-origin"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (page.status, headers, render_layout(broker, &page, stale).into_string()).into_response()
}

fn problem_page(problem: &Problem) -> Page {
    let status = problem.status();
    let title = match status {
        StatusCode::NOT_FOUND => "Not found".to_owned(),
        StatusCode::SERVICE_UNAVAILABLE => "Temporarily unavailable".to_owned(),
        // The API has no title of its own for several statuses.
        _ => format!(
            "Error: {}",
            status.canonical_reason().unwrap_or("request failed").to_lowercase()
        ),
    };
    Page {
        status,
        // Keep refreshing, because the unavailability may be temporary.
        is_live: status == StatusCode::SERVICE_UNAVAILABLE,
        ..Page::live("", title, problem_body(problem))
    }
}

/// Renders the API's error message and, for a write, its outcome.
pub fn problem_body(problem: &Problem) -> Html {
    html! {
        p.problem role="alert" {
            (text(problem.document.detail.as_deref().unwrap_or(&problem.document.title)))
            @match problem.document.outcome {
                Some(Outcome::Refused) => " Nothing was changed.",
                Some(Outcome::Unknown) => " The change may still have been applied; check before you retry.",
                None => {},
            }
        }
    }
}

fn render_layout(broker: Option<&Arc<Broker>>, page: &Page, stale: bool) -> Html {
    let has_users = broker.is_some_and(|broker| broker.access.is_enabled());
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (plain(&page.title)) " · Flotilla" }
                link rel="icon" type="image/svg+xml" href=(assets::ICON.url());
                link rel="stylesheet" href=(assets::STYLE.url());
                script src=(assets::SCRIPT.url()) defer {}
            }
            body {
                a.skip href="#main" { "Skip to content" }
                header {
                    a.brand href="/" { "Flotilla" }
                    @if let Some(broker) = broker {
                        span.place title="Cluster and responding node" {
                            (text(&broker.cluster)) " · " (text(&broker.node))
                        }
                    }
                    nav aria-label="Main" {
                        @for (address, name) in AREAS.into_iter().filter(|(address, _)| has_users || *address != links::USERS) {
                            a href=(address) aria-current=[(address == page.area).then_some("page")] { (name) }
                        }
                    }
                    button #live type="button" hidden {}
                }
                main #main data-live[page.is_live] {
                    h1 { (text(&page.title)) }
                    @if stale {
                        p.problem role="status" {
                            "A leader is unreachable. Its data on this page may be stale or missing."
                        }
                    }
                    (page.body)
                }
                footer {
                    "Flotilla " (env!("CARGO_PKG_VERSION")) " · "
                    a href="/openapi.json" { "HTTP API" } " · " a href="/metrics" { "Metrics" }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_page_is_titled_by_its_status() {
        let page = problem_page(&Problem::new(StatusCode::FORBIDDEN, "refused"));
        assert_eq!(page.title, "Error: forbidden");
    }
}
