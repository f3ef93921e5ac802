//! Defines the record of a controller's removal, and looks it up in the metadata.

use serde::{Deserialize, Serialize};

use super::Metadata;

/// The removal of a controller. The record ends when a controller of that name joins again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControllerRemoval {
    /// The Raft id that the controller had.
    pub replica: u64,
    pub step: RemovalStep,
}

/// How far the removal of a controller has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RemovalStep {
    /// It is still in [`Metadata::controllers`], and the Raft group may need it for a quorum.
    Leaving,
    /// It has left the Raft group, and no controller of this name can join.
    Removed,
    /// It has left the Raft group, and an operator has allowed the name to join again.
    Admitted,
}

impl ControllerRemoval {
    /// Returns whether the replica with this id, of the removed controller, has left the Raft group for good.
    pub fn has_ended(&self, replica: u64) -> bool {
        self.step != RemovalStep::Leaving && replica <= self.replica
    }
}

impl Metadata {
    /// Returns the step of a controller's removal, if there is one.
    pub fn removal_step(&self, controller: &str) -> Option<RemovalStep> {
        Some(self.controller_removals.get(controller)?.step)
    }

    /// Returns whether a controller is being removed.
    pub fn is_leaving(&self, controller: &str) -> bool {
        self.removal_step(controller) == Some(RemovalStep::Leaving)
    }

    /// Returns whether a removal keeps this volume from joining under this name.
    pub fn refuses_controller(&self, name: &str, volume: &str) -> bool {
        match self.removal_step(name) {
            Some(RemovalStep::Leaving) => self.controllers.get(name).is_none_or(|known| known.volume != volume),
            Some(RemovalStep::Removed) => true,
            Some(RemovalStep::Admitted) | None => false,
        }
    }
}
