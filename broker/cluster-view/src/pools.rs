//! Pools small bundles of different connections for one scheduler turn, so that they go to their leader together.
//!
//! An RPC and a proposal cost more than a message, and most producers have only one send in flight per connection.

use std::num::NonZeroU64;

use flotilla_connected_clients::lanes::LaneTicket;
use flotilla_raft_store::leadership::Leadership;
use flotilla_state::ForwardMark;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::sends::{Hosts, PackedBundle, SendOutcome};

/// Maximum bundles per pool. More would save little, and the first bundle would wait for all of them.
const BUNDLES_MAX: usize = 32;

/// The destination of a bundle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolTarget {
    pub raft_group: u16,
    pub seen: Leadership,
    /// The connection to the leader, or `None` if the leader is a guess or not connected.
    pub connection: Option<NonZeroU64>,
}

/// The part of a bundle that is sent to the leader.
#[derive(Debug)]
pub struct BundlePayload {
    pub hosts: Hosts,
    /// See [`super::addressed_message`].
    pub messages: Vec<u8>,
    pub sends: usize,
    /// Number of sends that are not one-way.
    pub awaited: usize,
    /// One per send, or none if the protocol promises no order.
    pub tickets: Vec<LaneTicket>,
}

impl BundlePayload {
    pub fn empty(hosts: Hosts) -> Self {
        Self {
            hosts,
            messages: Vec::new(),
            sends: 0,
            awaited: 0,
            tickets: Vec::new(),
        }
    }

    pub fn packed(&self) -> PackedBundle<'_> {
        PackedBundle {
            hosts: self.hosts,
            messages: &self.messages,
        }
    }
}

/// The outcomes of the first attempt to store a bundle.
#[derive(Debug)]
pub struct FirstAttempt {
    /// The sequence number of the first send, if the sends were forwarded.
    pub first: Option<ForwardMark>,
    pub outcomes: Vec<SendOutcome>,
}

/// Bundles with the same target, and a result channel for each.
#[derive(Debug, Default)]
pub struct Pool {
    pub payloads: Vec<BundlePayload>,
    pub result_senders: Vec<oneshot::Sender<(BundlePayload, FirstAttempt)>>,
}

/// The pools that are not dispatched yet. Each has one task that will take it.
#[derive(Debug, Default)]
pub struct Pools(Mutex<Vec<(PoolTarget, Pool)>>);

impl Pools {
    /// Adds a payload. Returns true if it started a new pool, in which case the caller must soon [`Pools::take`] one.
    pub fn add(
        &self,
        target: &PoolTarget,
        payload: BundlePayload,
        result_sender: oneshot::Sender<(BundlePayload, FirstAttempt)>,
    ) -> bool {
        let mut pools = self.0.lock();
        let has_capacity = |(to, pool): &(PoolTarget, Pool)| to == target && pool.payloads.len() < BUNDLES_MAX;
        let open = pools.iter().rposition(has_capacity);
        let index = open.unwrap_or_else(|| {
            pools.push((target.clone(), Pool::default()));
            pools.len() - 1
        });
        let (_, pool) = &mut pools[index];
        pool.payloads.push(payload);
        pool.result_senders.push(result_sender);
        open.is_none()
    }

    /// Removes and returns the oldest pool for this target.
    pub fn take(&self, target: &PoolTarget) -> Pool {
        let mut pools = self.0.lock();
        let index = pools.iter().position(|(to, _)| to == target);
        pools.remove(index.expect("each pool is taken once")).1
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddrV4};

    use super::*;

    fn target(term: u64) -> PoolTarget {
        PoolTarget {
            raft_group: 1,
            seen: Leadership {
                term,
                ..Leadership::default()
            },
            connection: None,
        }
    }

    fn add(pools: &Pools, target: &PoolTarget) -> bool {
        let host = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1);
        let hosts = Hosts {
            client: host,
            store_host: host,
        };
        pools.add(target, BundlePayload::empty(hosts), oneshot::channel().0)
    }

    #[test]
    fn pools_are_per_target_bounded_and_taken_once() {
        let (pools, old, new) = (Pools::default(), target(1), target(2));
        assert!(add(&pools, &old));
        assert!(add(&pools, &new));
        assert!((1..BUNDLES_MAX).all(|_| !add(&pools, &old)));
        assert!(add(&pools, &old));
        let taken = [&old, &new, &old].map(|target| pools.take(target).payloads.len());
        assert_eq!(taken, [BUNDLES_MAX, 1, 1]);
        assert!(add(&pools, &old));
    }
}
