//! Implements the console's forms. The first submission shows a preview; the second applies the change through the
//! functions of the HTTP API. Cross-site submissions are rejected (`csrf.rs`).

mod backup;
mod change_topic;
mod create_topic;
mod csrf;
mod delete_offsets;
mod delete_topic;
mod evacuate;
mod finish_upgrade;
mod form_action;
mod limit_delivery;
mod move_queues;
mod resend_dead_letters;
mod reset_offsets;
mod resolve_transaction;
mod send_message;
mod transfer_leadership;
mod users;

use std::sync::Arc;

use axum::Router;
use axum::extract::rejection::FormRejection;
use axum::extract::{DefaultBodyLimit, Extension, Form, Query, State};
use axum::http::{HeaderMap, HeaderValue, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
pub use backup::{FinishRestore, TakeBackup};
pub use change_topic::ChangeTopic;
pub use create_topic::CreateTopic;
pub use delete_offsets::DeleteOffsets;
pub use delete_topic::DeleteTopic;
pub use evacuate::{Evacuate, RemoveNode, ReopenNode};
pub use finish_upgrade::FinishUpgrade;
use flotilla_access::audit::AuditDetail;
use flotilla_access::permissions::PermissionCheck;
use flotilla_access::{self as access, AccessDenied, Resource};
use flotilla_api::http::{Outcome, RaftGroup, Topic, TopicType};
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_http::admission::Principal;
use flotilla_http::audit::{self, FormStep};
use flotilla_http::local_metadata::read_fresh;
use flotilla_http::problem::Problem;
use flotilla_http::response::ReadResult;
use flotilla_http::{BrokerCell, raft_groups};
use form_action::{AnyAction, FormFields, FormRoute};
pub use form_action::{FormAction, Preview};
pub use limit_delivery::LimitDelivery;
use maud::{Html, html};
pub use move_queues::{Drain, MoveQueue, Rebalance, ReopenGroup};
pub use resend_dead_letters::ResendDeadLetters;
pub use reset_offsets::ResetOffsets;
pub use resolve_transaction::ResolveTransaction;
pub use send_message::SendMessage;
pub use transfer_leadership::TransferLeadership;
pub use users::{DeleteRule, DeleteUser, PutRule, PutUser};
use xxhash_rust::xxh3::xxh3_64;

use super::encoded;
use super::layout::{self, Page, PageResult, problem_body};
use super::links;

/// Maximum size of a submitted form. The preview page echoes its fields.
const FORM_BYTES_MAX: usize = 1 << 20;

/// The confirmation field that holds the digest of the previewed state.
const DIGEST_FIELD: &str = "seen";
/// The fields that identify the target of a form.
const TARGET_FIELDS: [&str; 7] = ["topic", "id", "queue", "group", "node", "user", "resource"];

const FORMS: [FormRoute; 24] = [
    FormRoute::of::<DeleteOffsets>(),
    FormRoute::of::<ResolveTransaction>(),
    FormRoute::of::<ResendDeadLetters>(),
    FormRoute::of::<ResetOffsets>(),
    FormRoute::of::<LimitDelivery>(),
    FormRoute::of::<SendMessage>(),
    FormRoute::of::<CreateTopic>(),
    FormRoute::of::<ChangeTopic>(),
    FormRoute::of::<DeleteTopic>(),
    FormRoute::of::<TransferLeadership>(),
    FormRoute::of::<Evacuate>(),
    FormRoute::of::<ReopenNode>(),
    FormRoute::of::<RemoveNode>(),
    FormRoute::of::<Rebalance>(),
    FormRoute::of::<MoveQueue>(),
    FormRoute::of::<Drain>(),
    FormRoute::of::<ReopenGroup>(),
    FormRoute::of::<PutUser>(),
    FormRoute::of::<DeleteUser>(),
    FormRoute::of::<PutRule>(),
    FormRoute::of::<DeleteRule>(),
    FormRoute::of::<FinishUpgrade>(),
    FormRoute::of::<TakeBackup>(),
    FormRoute::of::<FinishRestore>(),
];

/// Returns the routes of all forms.
pub fn router() -> Router<BrokerCell> {
    FORMS.into_iter().fold(Router::new(), |router, route| {
        let served = get(show)
            .post(submit)
            .layer((Extension(route), DefaultBodyLimit::max(FORM_BYTES_MAX)));
        router.route(route.path, served)
    })
}

/// Renders a link to a form with some fields prefilled.
pub fn link<A: FormAction>(text: &str, filled: &[(&str, &str)]) -> Html {
    let filled = filled.iter().map(|(name, value)| format!("{name}={}", encoded(value)));
    let filled: Vec<String> = filled.collect();
    html! { a.action href=(format!("{}?{}", A::PATH, filled.join("&"))) { (text) } }
}

/// Renders the action links of a topic.
pub fn topic_links(topic: &Topic) -> Html {
    let name = [("topic", &*topic.topic)];
    html! {
        (link::<SendMessage>("Send a message", &name)) " "
        (links::waiting(&topic.topic)) " "
        @if topic.kind == TopicType::Lite { (links::light_queues(&topic.topic)) " " }
        (ChangeTopic::link(topic)) " "
        (link::<MoveQueue>("Move a queue", &name)) " "
        (link::<DeleteTopic>("Delete", &name))
    }
}

async fn show(
    Extension(route): Extension<FormRoute>,
    State(broker_cell): State<BrokerCell>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    let token = csrf::token(&headers);
    let filled = Query::<FormFields>::try_from_uri(&uri);
    let filled = filled.map_err(|rejection| Problem::malformed(rejection.body_text()));
    let page = filled.and_then(|Query(fields)| {
        let action = (route.parse)(fields)?;
        let broker = broker_cell.get().ok_or_else(Problem::starting)?;
        let body = form(
            route,
            &*action,
            broker,
            &csrf::field_value(&headers, &token, broker.peers.cluster()),
        );
        Ok(ReadResult::fresh(page(route, body)))
    });
    respond(&broker_cell, &token, page)
}

async fn submit(
    Extension(route): Extension<FormRoute>,
    State(broker_cell): State<BrokerCell>,
    Extension(principal): Extension<Principal>,
    Extension(what): Extension<AuditDetail>,
    headers: HeaderMap,
    form: Result<Form<FormFields>, FormRejection>,
) -> Response {
    let token = csrf::token(&headers);
    if let Ok(Form(fields)) = &form {
        what.set(audit::describe_form(route.path, fields));
    }
    let step = form.as_ref().ok().map(|Form(fields)| form_step(route, fields));
    let submission = Submission {
        headers: &headers,
        token: &token,
        form,
    };
    let mut response = match handle_submission(route, &broker_cell, &principal, submission).await {
        Ok(SubmitOutcome::Page(page)) => respond(&broker_cell, &token, Ok(page)),
        Ok(SubmitOutcome::Done(address)) => Redirect::to(&address).into_response(),
        Err(problem) => respond(&broker_cell, &token, Err(problem)),
    };
    if let Some(step) = step {
        response.extensions_mut().insert(step);
    }
    response
}

/// Classifies a submission for the audit log.
fn form_step(route: FormRoute, fields: &FormFields) -> FormStep {
    if fields.get("button").is_none_or(|button| button != "confirm") {
        return FormStep::Preview;
    }
    let names = fields.iter().filter(|(name, _)| TARGET_FIELDS.contains(&name.as_str()));
    let names: Vec<String> = names
        .map(|(name, value)| format!("{name}={}", encoded(value.trim())))
        .collect();
    FormStep::Change(format!("{}?{}", route.path, names.join("&")))
}

/// A submitted form.
struct Submission<'a> {
    headers: &'a HeaderMap,
    /// The CSRF token for the forms in the response.
    token: &'a str,
    form: Result<Form<FormFields>, FormRejection>,
}

/// The result of a submission.
enum SubmitOutcome {
    Page(ReadResult<Page>),
    /// The action was applied; redirect to this URL.
    Done(String),
}

async fn handle_submission(
    route: FormRoute,
    broker_cell: &BrokerCell,
    principal: &Principal,
    submission: Submission<'_>,
) -> Result<SubmitOutcome, Problem> {
    let Submission { headers, token, form } = submission;
    let Form(mut fields) =
        form.map_err(|rejection| Problem::new(rejection.status(), rejection.body_text()).refused())?;
    let broker = broker_cell.get().ok_or_else(Problem::starting)?;
    let cluster_id = broker.peers.cluster();
    csrf::check(headers, fields.remove(csrf::FIELD).as_deref(), cluster_id)?;
    let token = csrf::field_value(headers, token, cluster_id);
    let token = token.as_str();
    let button = fields.remove("button").unwrap_or_default();
    let seen = fields.remove(DIGEST_FIELD).unwrap_or_default();
    if button != "confirm" {
        fields.remove(route.confirmation_field);
    }
    let action = (route.parse)(fields.clone())?;
    principal.check(|may| action.authorize(may)).map_err(Problem::refused)?;
    let outcome = match button.as_str() {
        "change" => {
            let body = self::form(route, &*action, broker, token);
            return Ok(SubmitOutcome::Page(ReadResult::fresh(page(route, body))));
        }
        "confirm" => {
            let done = async {
                topic_changes::catch_up(broker).await;
                if digest(&action.precondition(broker).await?) != seen {
                    return Err(Problem::changed());
                }
                action.execute(broker, principal).await.map(SubmitOutcome::Done)
            };
            match done.await {
                // Do not offer the form again if the action may have been partly applied.
                Err(problem) if problem.document.outcome != Some(Outcome::Refused) => return Err(problem),
                outcome => outcome,
            }
        }
        _ => {
            let preview = async {
                fields.insert(DIGEST_FIELD.to_owned(), digest(&action.precondition(broker).await?));
                action.preview(broker, principal).await.map(ReadResult::fresh)
            };
            let preview = read_fresh(broker, preview).await;
            preview.map(|preview| {
                let confirm = |preview| page(route, confirmation(route, &*action, &preview, &fields, token));
                SubmitOutcome::Page(preview.map(confirm))
            })
        }
    };
    // Preserve the user's input.
    outcome.or_else(|problem| {
        let body = html! { (problem_body(&problem)) (self::form(route, &*(route.parse)(fields)?, broker, token)) };
        let page = Page {
            status: problem.status(),
            ..page(route, body)
        };
        Ok(SubmitOutcome::Page(ReadResult::fresh(page)))
    })
}

/// Hashes a precondition. Most forms have none, and get an empty digest.
fn digest(seen: &str) -> String {
    match seen {
        "" => String::new(),
        seen => format!("{:016x}", xxh3_64(seen.as_bytes())),
    }
}

fn page(route: FormRoute, body: Html) -> Page {
    Page::fixed(route.area, route.title, body)
}

/// Builds a page response that also sets the CSRF cookie.
fn respond(broker_cell: &BrokerCell, token: &str, page: PageResult) -> Response {
    let mut response = layout::respond(broker_cell.get(), page);
    let cookie = HeaderValue::try_from(csrf::cookie(token)).expect("letters and digits");
    response.headers_mut().append(header::SET_COOKIE, cookie);
    response
}

fn form(route: FormRoute, action: &dyn AnyAction, broker: &Broker, token: &str) -> Html {
    html! {
        form.action-form method="post" action=(route.path) {
            input type="hidden" name=(csrf::FIELD) value=(token);
            (action.fields(broker))
            button type="submit" { "Preview" }
        }
    }
}

fn confirmation(route: FormRoute, action: &dyn AnyAction, preview: &Preview, fields: &FormFields, token: &str) -> Html {
    html! {
        p.health { (preview.summary) }
        form.action-form method="post" action=(route.path) {
            input type="hidden" name=(csrf::FIELD) value=(token);
            @for (name, value) in fields { input type="hidden" name=(name) value=(value); }
            (action.confirmation_field())
            div.buttons {
                button type="submit" name="button" value="confirm" { (route.title) }
                button.second type="submit" name="button" value="change" { "Edit" }
            }
        }
        (preview.details)
    }
}

/// Checks the permission that the API requires to change nodes and move queues.
fn change_cluster(may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
    may(&[access::Action::Update], Resource::Cluster)
}

/// Renders a single-line text field.
pub fn field(name: &str, label: &str, value: &str, hint: &str) -> Html {
    html! {
        div {
            label for=(name) { (label) }
            input id=(name) name=(name) value=(value) autocomplete="off" spellcheck="false" aria-describedby=(format!("{name}-hint"));
            small id=(format!("{name}-hint")) { (hint) }
        }
    }
}

/// Renders a select field from pairs of value and label.
pub fn choice(name: &str, label: &str, value: &str, options: &[(&str, &str)]) -> Html {
    html! {
        div {
            label for=(name) { (label) }
            select id=(name) name=(name) {
                @for (answer, meaning) in options { option value=(answer) selected[*answer == value] { (meaning) } }
            }
        }
    }
}

/// Returns the text of a field without surrounding spaces, or `None` if the field is empty.
pub fn non_empty(text: &str) -> Option<String> {
    Some(text.trim()).filter(|text| !text.is_empty()).map(str::to_owned)
}

/// Parses a number. Returns `None` if the field is empty.
pub fn number<T: std::str::FromStr>(label: &str, text: &str) -> Result<Option<T>, Problem> {
    let parsed = non_empty(text).map(|text| text.parse()).transpose();
    parsed.map_err(|_| Problem::malformed(format!("{label}: {} is not a valid number.", text.trim())).refused())
}

/// Parses a limit. An empty field or zero means no limit.
fn parse_limit(label: &str, text: &str) -> Result<Option<u64>, Problem> {
    Ok(number::<u64>(label, text)?.filter(|limit| *limit > 0))
}

/// Formats a limit for its field.
fn limit_text(limit: Option<u64>) -> String {
    limit.map(|limit| limit.to_string()).unwrap_or_default()
}

/// Returns the Raft group that a field names.
async fn find_raft_group(broker: &Arc<Broker>, name: &str) -> Result<RaftGroup, Problem> {
    let group = raft_groups::group(broker, name.trim()).await;
    Ok(group.map_err(Problem::refused)?.value)
}

#[cfg(test)]
mod tests {
    use flotilla_access::permissions;

    use super::*;

    #[test]
    fn every_form_requires_permissions_but_not_a_super_user() {
        for form in FORMS {
            let refused = (form.needs)(&mut |_, _| Err(AccessDenied::Unauthenticated));
            assert!(refused.is_err(), "{} needs nothing", form.path);
            for method in ["GET", "POST"] {
                // What the form itself needs is asked for when it is read.
                let admitted = permissions::http::check(method, form.path, |_| "", &mut |_, _| {
                    Err(AccessDenied::Unauthenticated)
                });
                assert!(admitted.is_ok(), "{method} {} is for super users only", form.path);
            }
        }
    }
}
