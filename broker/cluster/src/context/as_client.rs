//! Lets a leader send requests to other Raft groups as if it were a client of this node.
//!
//! The request handlers are in a higher layer than the leaders, so leaders reach them through these function pointers.
//! Pops need it: a queue's messages may be in segments of other Raft groups, and so may dead-letter topics.

use std::sync::Arc;

use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_base::error::Failure;
use futures_util::future::BoxFuture;

use super::Broker;
use super::new_message::{NewMessage, Produced};

type Upcall<'a, T> = BoxFuture<'a, Result<T, Failure>>;

/// The entry points for requests that this node originates.
#[derive(Clone, Copy, Debug)]
pub struct AsClient {
    /// Serves a remoting request.
    pub request: for<'a> fn(&'a Arc<Broker>, RemotingCommand) -> Upcall<'a, RemotingCommand>,
    /// Stores a message.
    pub produce: for<'a> fn(&'a Arc<Broker>, NewMessage<'a>) -> Upcall<'a, Produced>,
}

#[cfg(any(test, feature = "testing"))]
impl AsClient {
    /// Fails every call, as in a cluster without leaders.
    pub const NO_LEADER: Self = Self {
        request: |_, _| Box::pin(async { Err(Failure::NotLeader { leader: None }) }),
        produce: |_, _| Box::pin(async { Err(Failure::NotLeader { leader: None }) }),
    };
}
