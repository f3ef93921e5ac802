//! Queues on their way from one Raft group to another.

use std::sync::Arc;

use maud::html;

use super::super::input::Wish;
use super::super::moves;
use super::super::problem::Problem;
use super::actions::{self, MoveQueue, Rebalance};
use super::figures::count;
use super::frame::Page;
use super::links;
use super::list::Place;
use super::move_tables::{is_under_way, table_of};
use crate::cluster::Broker;
use crate::http::answer::Read;

pub async fn list(broker: Arc<Broker>, Wish(place): Wish<Place>) -> Result<Read<Page>, Problem> {
    let mut all = moves::list(&broker).moves;
    // Moves under way first, then the newest.
    all.sort_by_key(|one| (!is_under_way(one), std::cmp::Reverse(one.id)));
    let running = all.iter().filter(|one| is_under_way(one)).count();
    let (shown, all) = place.rows(all, |one| &one.topic);
    let body = html! {
        p.health.(if running > 0 { "open" } else { "well" }) {
            @if running > 0 { (count(running as u64)) " queues are on their way to another Raft group." }
            @else { "No queue is on its way to another Raft group." }
        }
        p {
            (actions::link::<Rebalance>("Even out queues", &[])) " "
            (actions::link::<MoveQueue>("Move a queue", &[]))
        }
        (place.search(links::MOVES, "Topic"))
        (table_of(&shown))
        (place.pager(links::MOVES, all))
    };
    Ok(Read::fresh(Page::live(links::MOVES, "Moves", body)))
}
