//! Deprecated names of earlier releases, kept so that programs written against them still compile.

use bytes::BytesMut;
use tokio::sync::watch;

use crate::commit_log::CommitLog;
use crate::disk::Disk;
use crate::invariant::InvariantViolation;
use crate::leadership::LeadershipWatch;
use crate::slab::Slab;

pub mod commit_log {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `FetchedRecords`")]
    pub type Borrowed = crate::commit_log::FetchedRecords;

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `RebuiltFile`")]
    pub type Rebuilt = crate::commit_log::RebuiltFile;

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ScrubProgress`")]
    pub type Scrubbed = crate::commit_log::ScrubProgress;
}

/// The former name of [`crate::invariant`].
#[doc(hidden)]
pub mod contradiction {
    pub use crate::invariant::{caught, found_in};

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `CheckResult`")]
    pub type Checked = crate::invariant::CheckResult;

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `InvariantViolation`")]
    pub type Contradiction = crate::invariant::InvariantViolation;

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `CheckSchedule`")]
    pub type Rounds = crate::invariant::CheckSchedule;

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `is_violation`")]
    pub fn is_contradiction(error: &std::io::Error) -> bool {
        crate::invariant::is_violation(error)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `enable_full_checks`")]
    pub fn look_closely() {
        crate::invariant::enable_full_checks()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `full_checks_enabled`")]
    pub fn looks_closely() -> bool {
        crate::invariant::full_checks_enabled()
    }
}

pub mod format {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `NewerFormat`")]
    pub type Newer = crate::format::NewerFormat;
}

pub mod group {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `StopReason`")]
    pub use crate::group::StopReason as Stopped;
}

pub mod leadership {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `LeaderContact`")]
    pub type Heard<I> = crate::leadership::LeaderContact<I>;

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `NodeNames`")]
    pub type Names = crate::leadership::NodeNames;
}

/// The former name of [`crate::disk::write_pool`].
#[doc(hidden)]
pub mod standby {
    use crate::disk::files::FileDisk;
    use crate::disk::write_pool::{WritePool, WritePoolThreads};

    #[deprecated(since = "0.5.0", note = "renamed to `WritePool`")]
    pub type Standby = WritePool;

    #[deprecated(since = "0.5.0", note = "renamed to `WritePoolThreads`")]
    pub type StandbyThreads = WritePoolThreads;

    #[doc(hidden)]
    impl WritePoolThreads {
        #[deprecated(since = "0.5.0", note = "use `new`")]
        pub fn of(runtime: &tokio::runtime::Runtime, _name: &str) -> std::io::Result<Self> {
            Self::new(runtime)
        }

        #[deprecated(since = "0.5.0", note = "renamed to `pool`")]
        pub fn standby(&self) -> WritePool {
            self.pool()
        }
    }

    #[doc(hidden)]
    impl FileDisk {
        #[deprecated(since = "0.5.0", note = "renamed to `with_write_pool`")]
        #[must_use]
        pub fn with_standby(self, standby: Option<WritePool>) -> Self {
            self.with_write_pool(standby)
        }
    }
}

impl<D: Disk> CommitLog<D> {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `violation`")]
    pub fn contradiction(&self) -> Option<InvariantViolation> {
        self.violation()
    }
}

impl LeadershipWatch {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `updates`")]
    pub fn looks(&self) -> watch::Receiver<()> {
        self.updates()
    }
}

impl Slab {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `allocate`")]
    pub fn room(&mut self, bytes: usize) -> BytesMut {
        self.allocate(bytes)
    }
}
