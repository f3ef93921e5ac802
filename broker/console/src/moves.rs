//! Renders the page that lists queue moves.

use std::sync::Arc;

use flotilla_cluster_view::Broker;
use flotilla_http::input::QueryParams;
use flotilla_http::moves;
use flotilla_http::response::ReadResult;
use maud::html;

use super::actions::{self, MoveQueue, Rebalance};
use super::humanize::counted;
use super::layout::{Page, PageResult};
use super::links;
use super::list::ListQuery;
use super::move_tables::{is_in_flight, table_of};

pub async fn list(broker: Arc<Broker>, QueryParams(query): QueryParams<ListQuery>) -> PageResult {
    let mut all = moves::list(&broker).moves;
    // Moves in flight first, then the newest.
    all.sort_by_key(|one| (!is_in_flight(one), std::cmp::Reverse(one.id)));
    let running = all.iter().filter(|one| is_in_flight(one)).count();
    let (shown, all) = query.rows(all, |one| &one.topic);
    let body = html! {
        p.health.(if running > 0 { "open" } else { "well" }) {
            @if running > 0 { "Moving " (counted(running as u64, "queue")) " to another Raft group." }
            @else { "No queues are moving." }
        }
        p {
            (actions::link::<Rebalance>("Rebalance queues", &[])) " "
            (actions::link::<MoveQueue>("Move a queue", &[]))
        }
        (query.search(links::MOVES, "Topic"))
        (table_of(&shown))
        (query.pager(links::MOVES, all))
    };
    Ok(ReadResult::fresh(Page::live(links::MOVES, "Moves", body)))
}
