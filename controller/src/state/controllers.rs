//! Applies the commands that add and remove controllers. Controllers add themselves, and an operator removes them.
//! [`crate::membership`] makes their Raft group follow.

use super::limits::CONTROLLERS_MAX;
use super::{ChangeSet, Refusal, Reply, State};
use crate::metadata::{Change, Controller, ControllerRemoval, RemovalStep};

impl State {
    pub(super) fn put_controller(
        &mut self,
        name: String,
        address: String,
        volume: String,
        changes: &mut ChangeSet,
    ) -> Result<Reply, Refusal> {
        if self.metadata.refuses_controller(&name, &volume) {
            return Err(Refusal::ControllerRemoved(name));
        }
        let present = self.metadata.controllers.get(&name);
        if present.is_none() && self.metadata.controllers.len() >= CONTROLLERS_MAX {
            return Err(Refusal::limit("controllers"));
        }
        let replica = match present {
            Some(present) if present.volume == volume => present.replica,
            _ => self.counters.next_controller(),
        };
        let controller = Controller {
            address,
            replica,
            volume,
        };
        if self.metadata.removal_step(&name) == Some(RemovalStep::Admitted) {
            self.change(Change::ControllerRemoval(name.clone(), None), changes);
        }
        if self.metadata.controllers.get(&name) != Some(&controller) {
            self.change(Change::Controller(name, Some(controller)), changes);
        }
        let epoch = self.metadata.epoch;
        Ok(Reply::Controller { replica, epoch })
    }

    pub(super) fn remove_controller(&mut self, name: String, changes: &mut ChangeSet) -> Result<(), Refusal> {
        let metadata = &self.metadata;
        match (metadata.controller_removals.get(&name), metadata.controllers.get(&name)) {
            (Some(removal), _) if removal.step == RemovalStep::Admitted => {
                self.set_removal(name, removal.replica, RemovalStep::Removed, changes);
            }
            (Some(_), _) => {}
            (None, Some(controller)) => {
                let mut others = metadata.controllers.keys().filter(|other| **other != name);
                if others.all(|other| metadata.is_leaving(other)) {
                    return Err(Refusal::ControllerNeeded(format!(
                        "cannot remove {name}, the last controller; add another one first"
                    )));
                }
                let replica = controller.replica;
                self.forget_oldest_removal(changes);
                self.set_removal(name, replica, RemovalStep::Leaving, changes);
            }
            (None, None) => return Err(Refusal::ControllerNotExist),
        }
        Ok(())
    }

    pub(super) fn end_controller(&mut self, name: String, replica: u64, changes: &mut ChangeSet) {
        let step = RemovalStep::Leaving;
        if self.metadata.controller_removals.get(&name) == Some(&ControllerRemoval { replica, step }) {
            self.change(Change::Controller(name.clone(), None), changes);
            self.set_removal(name, replica, RemovalStep::Removed, changes);
        }
    }

    pub(super) fn admit_controller(&mut self, name: String, changes: &mut ChangeSet) -> Result<(), Refusal> {
        match self.metadata.controller_removals.get(&name).copied() {
            Some(ControllerRemoval { replica, step }) => match step {
                RemovalStep::Leaving => self.change(Change::ControllerRemoval(name, None), changes),
                RemovalStep::Removed => self.set_removal(name, replica, RemovalStep::Admitted, changes),
                RemovalStep::Admitted => {}
            },
            None if self.metadata.controllers.contains_key(&name) => {}
            None => return Err(Refusal::ControllerNotExist),
        }
        Ok(())
    }

    fn set_removal(&mut self, name: String, replica: u64, step: RemovalStep, changes: &mut ChangeSet) {
        let removal = ControllerRemoval { replica, step };
        self.change(Change::ControllerRemoval(name, Some(removal)), changes);
    }

    /// Makes room for another removal. A full table has a finished one, because one controller always stays.
    fn forget_oldest_removal(&mut self, changes: &mut ChangeSet) {
        let removals = &self.metadata.controller_removals;
        let finished = removals
            .iter()
            .filter(|(_, removal)| removal.step != RemovalStep::Leaving);
        if removals.len() >= CONTROLLERS_MAX
            && let Some((oldest, _)) = finished.min_by_key(|(_, removal)| removal.replica)
        {
            self.change(Change::ControllerRemoval(oldest.clone(), None), changes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::Check;
    use super::*;
    use crate::state::Command;

    fn put(name: &str, volume: &str) -> Command {
        Command::PutController {
            name: name.to_owned(),
            address: "h:9878".to_owned(),
            volume: volume.to_owned(),
        }
    }

    fn remove(name: &str) -> Command {
        Command::RemoveController { name: name.to_owned() }
    }

    fn admit(name: &str) -> Command {
        Command::AdmitController { name: name.to_owned() }
    }

    fn end(name: &str, replica: u64) -> Command {
        let name = name.to_owned();
        Command::EndController { name, replica }
    }

    #[test]
    fn removed_controller_joins_only_after_it_is_admitted_and_with_a_new_id() {
        let mut check = Check::with_groups();
        let removed = Refusal::ControllerRemoved("c2".to_owned());
        check.done(remove("c2"));
        check.unchanged(remove("c2"));
        check.unchanged(put("c2", "v2"));
        check.refused(put("c2", "empty"), removed.clone());
        check.unchanged(end("c2", 1));
        check.done(end("c2", 2));
        assert!(!check.state.metadata.controllers.contains_key("c2"));
        check.refused(put("c2", "v2"), removed.clone());
        check.refused(put("c2", "empty"), removed.clone());
        check.done(admit("c2"));
        check.done(remove("c2"));
        check.refused(put("c2", "v2"), removed);
        check.done(admit("c2"));
        check.done(put("c2", "v2"));
        assert_eq!(check.state.metadata.controllers["c2"].replica, 3);
        assert!(check.state.metadata.controller_removals.is_empty());
    }

    #[test]
    fn last_controller_stays_and_a_removal_can_be_cancelled() {
        let mut check = Check::with_groups();
        check.refused(remove("c9"), Refusal::ControllerNotExist);
        check.refused(admit("c9"), Refusal::ControllerNotExist);
        check.unchanged(admit("c1"));
        check.done(remove("c2"));
        let reply = check.apply(remove("c1"));
        assert!(
            matches!(reply, Reply::Refused(Refusal::ControllerNeeded(_))),
            "{reply:?}"
        );
        check.done(admit("c2"));
        check.unchanged(end("c2", 2));
        assert_eq!(check.state.metadata.controllers["c2"].replica, 2);
    }

    #[test]
    fn oldest_removal_is_forgotten_at_the_limit() {
        let mut check = Check::with_groups();
        for replica in (3..).take(CONTROLLERS_MAX + 1) {
            let name = format!("c{replica}");
            for command in [put(&name, "v"), remove(&name), end(&name, replica)] {
                check.done(command);
            }
        }
        let removals = &check.state.metadata.controller_removals;
        assert_eq!((removals.len(), removals.get("c3")), (CONTROLLERS_MAX, None));
    }

    #[test]
    fn rebuild_ends_the_removals_of_its_controllers_and_completes_the_others() {
        let mut check = Check::with_groups();
        for command in [put("c3", "v3"), remove("c2"), remove("c3")] {
            check.done(command);
        }
        let metadata = check.state.metadata;
        let mut controllers = metadata.controllers.clone();
        controllers.remove("c3");
        let rebuilt = State::refound(metadata, controllers);
        rebuilt.check().unwrap();
        let steps = ["c2", "c3"].map(|name| rebuilt.metadata.removal_step(name));
        assert_eq!(steps, [None, Some(RemovalStep::Removed)]);
    }
}
