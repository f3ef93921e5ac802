//! Defines what the background tasks of a node work on: the [`Broker`], or one of its replicas.

use std::sync::Arc;

use flotilla_controller::feed::Feed;
use flotilla_process::runner::Scope;
use flotilla_raft_store::leadership::Leadership;
use flotilla_replica::Replica;
use futures_util::future::BoxFuture;

use super::Broker;

impl Scope for Broker {
    fn metadata(&self) -> Option<&Feed> {
        Some(&self.metadata)
    }
}

/// The scope of a task that runs once per replica.
pub struct OnReplica {
    pub broker: Arc<Broker>,
    pub replica: Arc<Replica>,
}

impl Scope for OnReplica {
    fn metadata(&self) -> Option<&Feed> {
        Some(&self.broker.metadata)
    }

    fn raft_group(&self) -> Option<&str> {
        Some(&self.replica.name)
    }

    fn leadership(&self) -> Leadership {
        self.replica.group.leadership()
    }

    fn leadership_changed<'a>(&'a self, seen: &'a Leadership) -> BoxFuture<'a, Leadership> {
        Box::pin(self.replica.group.leadership_changed(seen))
    }

    fn is_reconciled_leader(&self) -> bool {
        self.replica.is_reconciled_leader()
    }
}
