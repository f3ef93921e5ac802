//! Deprecated names of earlier releases, kept so that programs written against them still compile.

use std::collections::BTreeSet;

use crate::observed::{Observed, Room};
use crate::queue_move::QueueMove;
use crate::replacement::Replacement;
use crate::spread::Sites;
use crate::topic::{Aspect, TopicConfig};

impl TopicConfig {
    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `check_settings`")]
    pub fn compaction_error(&self, present: Option<&Self>) -> Option<String> {
        self.conflict_of(Aspect::Compacted, present)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.4.0", note = "use `check_settings`")]
    pub fn lite_error(&self, present: Option<&Self>) -> Option<String> {
        self.conflict_of(Aspect::Lite, present)
    }

    fn conflict_of(&self, aspect: Aspect, present: Option<&Self>) -> Option<String> {
        let applies = |kind, other| [kind, other].contains(&aspect) && self.is_combining(present, kind, other);
        self.check_pairs(applies).err()
    }
}

pub mod access {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ResourceKind`")]
    pub use crate::access::ResourceKind as Kind;

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `RuleParseError`")]
    pub type Malformed = crate::access::RuleParseError;

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `user_name_error`")]
    pub fn user_name_fault(name: &str) -> Option<&'static str> {
        crate::access::user_name_error(name)
    }
}

pub mod features {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `BinaryVersion`")]
    pub type Program = crate::features::BinaryVersion;
}

pub mod machine {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ControllerStateMachine`")]
    pub type Machine = crate::machine::ControllerStateMachine;
}

pub mod placement {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `NodeLoads`")]
    pub type Loads<'a> = crate::placement::NodeLoads<'a>;
}

pub mod planning {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `GroupShare`")]
    pub type Share = crate::planning::GroupShare;
}

pub mod protocol {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `BootstrapMember`")]
    pub type Founder = crate::protocol::BootstrapMember;

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `BootstrapRecord`")]
    pub type Founding = crate::protocol::BootstrapRecord;

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `UpgradeReady`")]
    pub type Upgraded = crate::protocol::UpgradeReady;
}

pub mod replacement {
    use crate::metadata::Metadata;
    use crate::observed::Observed;
    use crate::replacement::{NodeLiveness, Replacement, plan};

    #[doc(hidden)]
    #[deprecated(since = "0.5.0", note = "use `plan`, which also looks at votes and free space")]
    pub fn due(metadata: &Metadata, liveness: &NodeLiveness) -> Vec<Replacement> {
        plan(metadata, liveness, &Observed::default())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `NodeLiveness`")]
    pub type Sight = crate::replacement::NodeLiveness;

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `IN_FLIGHT_MAX`")]
    pub const UNDER_WAY_MAX: usize = crate::replacement::IN_FLIGHT_MAX;
}

pub mod state {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `CommandDecodeError`")]
    pub use crate::state::CommandDecodeError as Undecodable;
}

pub mod state_command {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `CommandDecodeError`")]
    pub use crate::state::command::CommandDecodeError as Undecodable;
}

pub mod state_limits {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `MOVES_IN_FLIGHT_MAX`")]
    pub const MOVES_UNDER_WAY_MAX: usize = crate::limits::MOVES_IN_FLIGHT_MAX;
}

pub mod topic {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `attribute_error`")]
    pub fn attribute_fault(name: &str, value: &str) -> Option<String> {
        crate::topic::attribute_error(name, value)
    }
}

pub mod topic_attributes {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `attribute_error`")]
    pub fn attribute_fault(name: &str, value: &str) -> Option<String> {
        crate::topic::attributes::attribute_error(name, value)
    }
}

pub mod upgrade {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `UpgradeStatus`")]
    pub use crate::upgrade::UpgradeStatus as Outlook;
}

impl Sites<'_> {
    #[doc(hidden)]
    #[deprecated(since = "0.5.0", note = "use `next_repair`, which also looks at free space")]
    pub fn next_move(&self, living: &BTreeSet<String>, is_healthy: impl Fn(u16) -> bool) -> Option<Replacement> {
        self.next_repair(&Room::of(self.metadata, &Observed::default(), living), is_healthy)
    }
}

impl QueueMove {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `is_in_flight`")]
    pub fn is_under_way(&self) -> bool {
        self.is_in_flight()
    }
}
