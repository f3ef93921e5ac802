//! Places the work of links in this cluster: which node surveys a source, and where copies are stored.

use super::broker::Broker;
use super::directory::RoutingKey;
use super::origin::Origin;
use crate::links::Links;
use crate::links::message::Destination;

impl Links {
    /// Returns whether this node does the work that a link needs only once: it leads the link's coordinator slot.
    pub fn runs_here(broker: &Broker, link: &str) -> bool {
        let owner = broker.directory.owner(RoutingKey::Members(link));
        owner.is_some_and(|raft_group| broker.leaderships.led(raft_group).is_some())
    }
}

impl<'a> Destination<'a> {
    pub fn new(broker: &Broker, topic: &'a str, queue: u32, generation: u32) -> Self {
        Self {
            topic,
            queue,
            generation,
            store_host: Origin::local(broker).hosts.store_host,
        }
    }
}
