//! Decides whether the leading controller may change the metadata, and proposes its commands.

use std::sync::Arc;

use flotilla_controller::features::Feature;
use flotilla_controller::feed::Feed;
use flotilla_controller::state::{Command, Reply};
use flotilla_raft_store::error::ProposeError;
use tokio::sync::Mutex;

use super::ControllerGroup;
use super::objections::Objections;

#[derive(Debug)]
pub struct ChangeGate {
    group: ControllerGroup,
    feed: Arc<Feed>,
    objections: Arc<Objections>,
    /// The term in which this process has logged a timeline id.
    logged_in: Mutex<Option<u64>>,
}

impl ChangeGate {
    pub fn new(group: ControllerGroup, feed: Arc<Feed>, objections: Arc<Objections>) -> Self {
        Self {
            group,
            feed,
            objections,
            logged_in: Mutex::new(None),
        }
    }

    /// Call this before proposing a command. Fails with the reason if nodes object to this controller's metadata. The
    /// first call in a term logs the id of this leader's timeline: see [`flotilla_controller::timeline`].
    pub async fn pass(&self) -> Result<(), String> {
        if let Some(objection) = self.objections.current() {
            return Err(objection);
        }
        let mut logged_in = self.logged_in.lock().await;
        let term = self.group.leadership().term;
        if *logged_in != Some(term) && self.feed.read(|metadata| metadata.cluster.allows(Feature::Timelines)) {
            let timeline = rand::random::<u64>().max(1);
            let proposed = self.propose(&Command::Lead { timeline }).await;
            proposed.map_err(|error| error.to_string())?;
            *logged_in = Some(term);
        }
        Ok(())
    }

    /// Returns whether this controller leads, has applied the entries of earlier leaders, and may change the metadata.
    pub async fn pass_as_leader(&self) -> bool {
        self.group.read_index().await.is_ok() && self.pass().await.is_ok()
    }

    /// Proposes one command, and returns its reply. Call [`Self::pass`] first.
    pub async fn propose(&self, command: &Command) -> Result<Option<Reply>, ProposeError> {
        let proposed = self.group.propose(vec![command.encode()]).await?;
        Ok(proposed.replies.into_iter().next())
    }
}
