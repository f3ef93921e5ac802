//! Reads the members of a consumer group from the Raft group in which its coordinator slot is open.
//!
//! That Raft group's leader has the current state ([`read_at_leader`], after a read index). Any local replica has the
//! state as of its last applied entry ([`read_local`], [`read_last_known`]). If the slot has moved, the replica names
//! its successor, and the local replica of that Raft group is read instead.

use flotilla_controller::coordinator_slots::{TOPIC, slot};
use flotilla_errors::Failure;
use flotilla_replica::Replica;
use flotilla_state::{ConsumerGroup, Refusal};
use flotilla_store::machine::StateReader;

use crate::{Broker, RoutingKey};

/// Reads a consumer group at the leader. `inspect` gets `None` if the group has no members.
pub fn read_at_leader<T>(
    replica: &Replica,
    consumer_group: &str,
    inspect: impl FnOnce(Option<&ConsumerGroup>) -> T,
) -> Result<T, Failure> {
    let found = replica.state.consumer_group(consumer_group, inspect);
    found.map_err(|refusal| slot_not_open(consumer_group, refusal))
}

/// Returns the failure for a replica in which the consumer group's slot is not open.
pub fn slot_not_open(consumer_group: &str, refusal: Refusal) -> Failure {
    match refusal {
        Refusal::Moved(successor) => Failure::Moved(successor),
        // Its first assignment is not applied yet.
        _ => Failure::not_open(TOPIC, slot(consumer_group)),
    }
}

/// Reads the local replica in which the slot is open, following its moves. Returns `None` if there is no such replica.
pub fn read_local<T>(
    broker: &Broker,
    consumer_group: &str,
    inspect: impl Fn(&Replica) -> Result<T, Refusal>,
) -> Option<T> {
    let key = RoutingKey::Members(consumer_group);
    loop {
        let replica = broker.replica_of(key)?;
        match inspect(&replica) {
            Ok(found) => return Some(found),
            Err(Refusal::Moved(successor)) if broker.directory.record_move(key, successor) => {}
            Err(_) => return None,
        }
    }
}

/// Reads a consumer group as a local replica last knew it, even while its slot is moving.
pub fn read_last_known<T>(
    broker: &Broker,
    consumer_group: &str,
    inspect: impl Fn(Option<&ConsumerGroup>) -> T,
) -> Option<T> {
    let last = |state: &StateReader| state.last_consumer_group(consumer_group, &inspect);
    read_local(broker, consumer_group, |replica| last(&replica.state))
}
