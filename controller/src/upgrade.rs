//! Decides whether the cluster's feature level can be raised, and which processes block that.
//!
//! Invariant: the level never exceeds the highest level that every node and controller supports. An unreachable process
//! may run any version, so it blocks the upgrade. So does a process that is shutting down, because it may restart with
//! another version.

use std::collections::BTreeSet;

pub use crate::deprecated::upgrade::*;
use crate::features::{BinaryVersion, Feature};
use crate::metadata::Metadata;
use crate::protocol::Status;

/// A registered node or a controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    pub name: String,
    /// Its version; `None` if it is unreachable or shutting down.
    pub program: Option<BinaryVersion>,
}

/// Returns the controllers that one with these `configured` peers expects to take part. Once controllers can be removed,
/// the metadata decides, because a configuration may lack the newer ones.
pub fn expected(metadata: &Metadata, configured: impl Iterator<Item = String>) -> BTreeSet<String> {
    match metadata.cluster.allows(Feature::ControllerRemoval) {
        true => metadata.controllers.keys().cloned().collect(),
        false => configured.collect(),
    }
}

/// Returns the controllers that an upgrade must consider. Below the feature level that can remove them, retired
/// controllers stay in the state; such a controller is ignored once it is unreachable and no other controller expects it.
pub fn controllers(statuses: Vec<(String, Option<Status>)>) -> Vec<Process> {
    let responses = statuses.iter().filter_map(|(_, status)| status.as_ref());
    let expected: BTreeSet<String> = responses.flat_map(|status| status.configured.iter().cloned()).collect();
    let is_relevant =
        |(name, status): &(String, Option<Status>)| status.is_some() || expected.is_empty() || expected.contains(name);
    let process = |(name, status): (String, Option<Status>)| Process {
        name,
        program: status.filter(|status| !status.stopping).map(|status| status.program),
    };
    statuses.into_iter().filter(is_relevant).map(process).collect()
}

/// Whether the feature level can be raised.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UpgradeStatus {
    /// No reachable process supports a higher level.
    Newest,
    /// Every process supports this higher level.
    Ready(u32),
    /// Some processes block the next level.
    Waits {
        /// The next level.
        level: u32,
        /// The processes that are not known to support it.
        missing: Vec<Process>,
    },
}

impl UpgradeStatus {
    /// Computes the status of a cluster at this level with these processes.
    pub fn of(level: u32, processes: &[Process]) -> Self {
        let known = || processes.iter().filter_map(|process| process.program.as_ref());
        if known().all(|program| program.newest <= level) {
            return Self::Newest;
        }
        let next = level + 1;
        let supports_next = |process: &&Process| {
            let program = process.program.as_ref();
            program.is_some_and(|program| program.works_with(next))
        };
        let missing: Vec<Process> = processes
            .iter()
            .filter(|process| !supports_next(process))
            .cloned()
            .collect();
        if !missing.is_empty() {
            return Self::Waits { level: next, missing };
        }
        let highest = known().map(|program| program.newest).min();
        Self::Ready(highest.unwrap_or(next))
    }

    /// Returns the next level, if there is one.
    pub fn next(&self) -> Option<u32> {
        match self {
            Self::Newest => None,
            Self::Ready(level) | Self::Waits { level, .. } => Some(*level),
        }
    }

    /// Returns the processes that block the upgrade.
    pub fn missing(&self) -> &[Process] {
        match self {
            Self::Waits { missing, .. } => missing,
            _ => &[],
        }
    }

    /// Returns whether a process runs an older version, because the upgrade is incomplete or was rolled back.
    pub fn has_older(&self) -> bool {
        self.missing().iter().any(|process| process.program.is_some())
    }

    /// Returns a description of the processes that block the upgrade, if any.
    pub fn obstacle(&self) -> Option<String> {
        let Self::Waits { level, missing } = self else {
            return None;
        };
        let reasons = missing.iter().map(|process| match &process.program {
            Some(program) => format!("{} runs version {}", process.name, program.version),
            None => format!("{} is unreachable or shutting down", process.name),
        });
        let reasons: Vec<String> = reasons.collect();
        Some(format!(
            "upgrade to feature level {level} is blocked: {}",
            reasons.join("; ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(name: &str, levels: Option<(u32, u32)>) -> Process {
        let program = |(oldest, newest)| BinaryVersion {
            version: format!("0.{newest}.0"),
            oldest,
            newest,
        };
        Process {
            name: name.to_owned(),
            program: levels.map(program),
        }
    }

    fn outlook(level: u32, processes: &[(&str, Option<(u32, u32)>)]) -> UpgradeStatus {
        let processes: Vec<Process> = processes.iter().map(|(name, levels)| process(name, *levels)).collect();
        UpgradeStatus::of(level, &processes)
    }

    #[test]
    fn upgrade_is_ready_once_every_process_supports_new_level() {
        let new = Some((1, 2));
        assert_eq!(
            outlook(1, &[("c1", new), ("n1", new), ("n2", new)]),
            UpgradeStatus::Ready(2)
        );
        // Releases that were left out are made up for at once.
        assert_eq!(
            outlook(1, &[("c1", Some((1, 4))), ("n1", Some((1, 3)))]),
            UpgradeStatus::Ready(3)
        );
        assert_eq!(outlook(2, &[("c1", new), ("n1", new)]), UpgradeStatus::Newest);
        assert_eq!(outlook(1, &[("c1", Some((1, 1))), ("n1", None)]), UpgradeStatus::Newest);
    }

    #[test]
    fn upgrade_waits_for_and_names_outdated_or_unreachable_processes() {
        let old = ("n1", Some((1, 1)));
        let waits = outlook(1, &[("c1", Some((1, 2))), old, ("n2", None)]);
        let missing = vec![process("n1", Some((1, 1))), process("n2", None)];
        assert_eq!(waits, UpgradeStatus::Waits { level: 2, missing });
        assert!(waits.has_older());
        let obstacle = waits.obstacle().unwrap();
        assert!(obstacle.contains("n1 runs version 0.1.0"), "{obstacle}");
        assert!(obstacle.contains("n2 is unreachable"), "{obstacle}");
        let silent = outlook(1, &[("c1", Some((1, 2))), ("n2", None)]);
        assert!(!silent.has_older() && silent.obstacle().is_some());
    }

    #[test]
    fn metadata_decides_which_controllers_are_expected_once_they_can_be_removed() {
        let mut metadata = Metadata::default();
        let added = crate::metadata::Controller {
            address: String::new(),
            replica: 2,
            volume: String::new(),
        };
        metadata.controllers.insert("added".to_owned(), added);
        for (level, name) in [(4, "removed"), (5, "added")] {
            metadata.cluster.feature_level = level;
            let configured = ["removed".to_owned()].into_iter();
            assert_eq!(expected(&metadata, configured), [name.to_owned()].into());
        }
    }

    #[test]
    fn a_controller_that_was_removed_is_not_waited_for() {
        let status = |configured: &[&str], stopping| Status {
            configured: configured.iter().map(|name| (*name).to_owned()).collect(),
            program: BinaryVersion::own(),
            stopping,
            ..Status::default()
        };
        let counted = |others: [Option<Status>; 2]| {
            let asked = ["c1", "c2", "old"].map(str::to_owned).into_iter();
            controllers(asked.zip(others.into_iter().chain([None])).collect())
        };
        let own = Some(BinaryVersion::own());
        let process = |name: &str, program: &Option<BinaryVersion>| Process {
            name: name.to_owned(),
            program: program.clone(),
        };
        let now = ["c1", "c2"];
        let both = [process("c1", &own), process("c2", &own)];
        assert_eq!(counted([Some(status(&now, false)), Some(status(&now, false))]), both);
        // A controller is counted if it is only switched off, or if some configuration still names it.
        let c2_is_off = [process("c1", &own), process("c2", &None)];
        assert_eq!(counted([Some(status(&now, false)), None]), c2_is_off);
        let before = status(&["c1", "c2", "old"], true);
        let all = [process("c1", &own), process("c2", &None), process("old", &None)];
        assert_eq!(counted([Some(status(&now, false)), Some(before)]), all);
        assert_eq!(counted([None, None]).len(), 3);
    }
}
