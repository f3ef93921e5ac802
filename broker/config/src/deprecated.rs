//! Deprecated names of release 0.2.0, kept so that programs written against it still compile.

pub mod config {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ConfigErrors`")]
    pub type Faults = crate::ConfigErrors;

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ControllerPeer`")]
    pub type Member = crate::ControllerPeer;

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `RebalancePace`")]
    pub type Pace = crate::RebalancePace;
}

pub mod config_controller {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `RebalancePace`")]
    pub type Pace = crate::controller::RebalancePace;
}
