//! Renders tables of planned, running and finished queue moves.

use flotilla_api::http::{Move, MoveState, Moves, PlannedGroup};
use flotilla_controller::coordinator_slots;
use maud::{Html, html};

use super::humanize::{count, size, span};
use super::links;
use super::list::{ROWS_MAX, table};
use super::text::text;

pub fn is_in_flight(one: &Move) -> bool {
    !matches!(one.state, None | Some(MoveState::Done | MoveState::Cancelled))
}

/// Renders a table of moves.
pub fn table_of(moves: &[Move]) -> Html {
    let rows = html! {
        @for one in moves {
            tr {
                th scope="row" { (queue(one)) }
                td { (links::raft_group(&one.from)) }
                td { (links::raft_group(&one.to)) }
                td { (state(one)) }
                td { (text(&one.reason)) }
                td.number { (one.writer_pause_ms.map_or("–".to_owned(), |ms| span(i64::try_from(ms).unwrap_or(i64::MAX)))) }
                td.number { (one.duration_ms.map_or("–".to_owned(), |ms| span(i64::try_from(ms).unwrap_or(i64::MAX)))) }
            }
        }
    };
    html! {
        @if !moves.is_empty() {
            (table("Moves", &["Queue", "From", "To", "State", "Reason", "#Producer pause", "#Duration"], &rows))
        }
    }
}

/// Renders the queue that moves. Coordinator slots, which hold the members of consumer groups, move like queues.
fn queue(one: &Move) -> Html {
    html! {
        @if one.topic == coordinator_slots::TOPIC { "coordinator slot " (one.queue) }
        @else { (links::topic(&one.topic)) ", queue " (one.queue) }
    }
}

fn state(one: &Move) -> Html {
    let (kind, state) = match one.state {
        None => ("open", "planned"),
        Some(MoveState::Preparing) => ("open", "preparing"),
        Some(MoveState::Sealing) => ("open", "sealing"),
        Some(MoveState::Opening) => ("open", "opening"),
        Some(MoveState::Done) => ("well", "done"),
        Some(MoveState::Cancelled) => ("weak", "cancelled"),
    };
    html! { span.state.(kind) { (state) } }
}

/// Renders a plan: the load of each Raft group before and after, and the moves.
pub fn plan(plan: &Moves) -> Html {
    let shown = &plan.moves[..plan.moves.len().min(ROWS_MAX)];
    let rest = plan.remaining.saturating_sub(shown.len() as u64);
    html! {
        @if !plan.groups.is_empty() {
            h2 { "Raft groups" }
            (table("Raft groups", &["Raft group", "#Queues before", "#Queues after", "#Bytes/s before", "#Bytes/s after"], &html! {
                @for group in &plan.groups { (planned_group(group)) }
            }))
        }
        @if !shown.is_empty() {
            h2 { "Moves" }
            (table_of(shown))
        }
        @if rest > 0 { p { "And " (count(rest)) " more." } }
    }
}

fn planned_group(group: &PlannedGroup) -> Html {
    html! {
        tr {
            th scope="row" { (links::raft_group(&group.group)) }
            td.number { (count(group.queues_before)) }
            td.number { (count(group.queues_after)) }
            td.number { (group.rate_before.map_or("–".to_owned(), |rate| size(rate.bytes))) }
            td.number { (group.rate_after.map_or("–".to_owned(), |rate| size(rate.bytes))) }
        }
    }
}
