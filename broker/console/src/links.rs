//! Builds page URLs and links, so that page modules do not depend on each other.

use maud::{Html, html};

use super::text::text;
use super::{encoded, page_url};

pub const CONSUMERS: &str = "/console/consumers";
pub const MESSAGES: &str = "/console/messages";
pub const TOPICS: &str = "/console/topics";
pub const NODES: &str = "/console/nodes";
pub const RAFT_GROUPS: &str = "/console/groups";
pub const MOVES: &str = "/console/moves";
pub const BACKUP: &str = "/console/backup";
pub const DOCTOR: &str = "/console/doctor";
pub const LINKS: &str = "/console/links";
pub const USERS: &str = "/console/users";
pub const SETTINGS: &str = "/console/settings";

pub fn consumer_group(name: &str) -> Html {
    html! { a href=(page_url("consumers", name)) { (text(name)) } }
}

pub fn raft_group(name: &str) -> Html {
    html! { a href=(page_url("groups", name)) { (text(name)) } }
}

pub fn node(name: &str) -> Html {
    html! { a href=(page_url("nodes", name)) { (text(name)) } }
}

pub fn topic(name: &str) -> Html {
    html! { a href=(page_url("topics", name)) { (text(name)) } }
}

pub fn user(name: &str) -> Html {
    html! { a href=(page_url("users", name)) { (text(name)) } }
}

pub fn dead_letters(consumer_group: &str) -> Html {
    html! { a.action href=(dead_letters_address(consumer_group)) { "Dead letters" } }
}

pub fn dead_letters_address(consumer_group: &str) -> String {
    format!("{}/dead-letters", page_url("consumers", consumer_group))
}

pub fn waiting(topic: &str) -> Html {
    html! { a.action href=(waiting_address(topic)) { "Waiting messages" } }
}

pub fn waiting_address(topic: &str) -> String {
    format!("{}/waiting", page_url("topics", topic))
}

pub fn light_queues(topic: &str) -> Html {
    html! { a.action href=(light_queues_address(topic)) { "Light queues" } }
}

pub fn light_queues_address(topic: &str) -> String {
    format!("{}/light-queues", page_url("topics", topic))
}

pub fn message_address(message_id: &str) -> String {
    format!("{MESSAGES}?id={}", encoded(message_id))
}

pub fn newest_address(topic: &str) -> String {
    format!("{MESSAGES}?topic={}", encoded(topic))
}
