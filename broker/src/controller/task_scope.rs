//! Defines what the background tasks of a controller work on: its replica and its metadata.

use std::sync::Arc;

use flotilla_controller::feed::Feed;
use flotilla_process::runner::Scope;
use flotilla_raft_store::leadership::Leadership;
use flotilla_replica::raft::ControllerGroup;
use futures_util::future::BoxFuture;

pub struct OnController {
    pub group: ControllerGroup,
    pub feed: Arc<Feed>,
}

impl Scope for OnController {
    fn metadata(&self) -> Option<&Feed> {
        Some(&self.feed)
    }

    fn leadership(&self) -> Leadership {
        self.group.leadership()
    }

    fn leadership_changed<'a>(&'a self, seen: &'a Leadership) -> BoxFuture<'a, Leadership> {
        Box::pin(self.group.leadership_changed(seen))
    }
}
