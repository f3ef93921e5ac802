//! Collects the machines and zones of the nodes, as input for [`flotilla_controller::spread`].

use flotilla_controller::metadata::Metadata;
use flotilla_controller::spread::Sites;

use super::Broker;

/// Returns where the nodes run. Machines are not part of the metadata: each node reports its own with its status.
pub fn of<'a>(broker: &'a Broker, metadata: &'a Metadata) -> Sites<'a> {
    let nodes = broker.peers.nodes().into_iter();
    let machines = nodes.filter_map(|node| Some((node.name, node.info?.machine)));
    let zones = broker.settings.zones.iter();
    let zones = zones.filter_map(|entry| Some(entry.split_once('=')?.1));
    Sites::new(metadata, machines.collect(), zones)
}
