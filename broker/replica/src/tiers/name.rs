//! Names the objects that hold tiered messages. A name tells which Raft group knows whether the object is still used.

use std::fmt;

use flotilla_bucket::storage::TIERED_DIRECTORY;

/// The parts of `CLUSTER-ID/tiered/GROUP/TOPIC-ID/FIRST-LAST-NONCE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectName<'a> {
    /// The cluster that uploaded the object.
    pub cluster_id: &'a str,
    pub group: u16,
    /// The topic's id at the controller.
    pub uid: u64,
    pub first_log_index: u64,
    pub last_log_index: u64,
    /// Differs between attempts, because an upload that timed out can still take effect.
    pub nonce: u64,
}

impl<'a> ObjectName<'a> {
    /// Returns `None` for any name that this release does not generate.
    pub fn parse(text: &'a str) -> Option<Self> {
        let mut parts = text.split('/');
        let (cluster_id, group, uid) = (parts.next()?, parts.nth(1)?, parts.next()?);
        let mut numbers = parts.next()?.split('-');
        let name = Self {
            cluster_id,
            group: group.parse().ok()?,
            uid: uid.parse().ok()?,
            first_log_index: numbers.next()?.parse().ok()?,
            last_log_index: numbers.next()?.parse().ok()?,
            nonce: u64::from_str_radix(numbers.next()?, 16).ok()?,
        };
        let canonical = name.to_string();
        (canonical == text).then_some(name)
    }
}

impl fmt::Display for ObjectName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{TIERED_DIRECTORY}/{}/{}/", self.cluster_id, self.group, self.uid)?;
        write!(
            f,
            "{}-{}-{:016x}",
            self.first_log_index, self.last_log_index, self.nonce
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_names_are_parsed() {
        let text = "c1/tiered/2/30/4-56-00000000000000ff";
        let name = ObjectName::parse(text).unwrap();
        assert_eq!((name.cluster_id, name.group, name.uid), ("c1", 2, 30));
        assert_eq!((name.first_log_index, name.last_log_index, name.nonce), (4, 56, 255));
        for other in [
            text.replace("tiered", "backup"),
            format!("{text}/x"),
            "c1/tiered/2".to_owned(),
        ] {
            assert_eq!(ObjectName::parse(&other), None, "{other}");
        }
    }
}
