//! The two kinds of Raft group, with the process's runtime, disk and transport.
//!
//! Generic code and `async fn`s are compiled in the crate that calls them. The methods that contain the Raft engine are
//! therefore wrapped here in functions that are neither, so that no other crate compiles the engine again.

use std::io;
use std::ops::Deref;

use flotilla_controller::machine::ControllerStateMachine;
use flotilla_raft_store::commit_log::RebuiltFile;
use flotilla_raft_store::disk::files::FileDisk;
use flotilla_raft_store::error::{ProposeError, ReadError};
use flotilla_raft_store::group::{Group, GroupConfig};
use flotilla_raft_store::log_id::LogId;
use flotilla_raft_store::runtime::TokioRuntime;
use flotilla_raft_store::transport::Purpose;
use flotilla_store::machine::Machine;
use flotilla_transport::peer::{PeerReceiver, PeerSender, PeerTransport};
use futures_util::future::{BoxFuture, FutureExt, TryFutureExt};

macro_rules! raft_group {
    ($(#[$doc:meta])* $name:ident($machine:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Debug)]
        pub struct $name(Group<TokioRuntime, FileDisk, PeerTransport, $machine>);

        impl Deref for $name {
            type Target = Group<TokioRuntime, FileDisk, PeerTransport, $machine>;

            fn deref(&self) -> &Self::Target {
                &self.0
            }
        }

        impl $name {
            /// See [`Group::open_among`].
            pub fn open(
                config: GroupConfig,
                disk: FileDisk,
                transport: PeerTransport,
                state: $machine,
                others: Vec<(u64, String)>,
            ) -> BoxFuture<'static, io::Result<Self>> {
                Group::open_among(config, disk, transport, state, others).map_ok(Self).boxed()
            }

            /// See [`Group::rebuild_log`].
            pub fn rebuild_log(
                config: &GroupConfig,
                disk: FileDisk,
                transport: PeerTransport,
                applied: Option<LogId>,
                others: Vec<(u64, String)>,
            ) -> BoxFuture<'_, io::Result<Vec<RebuiltFile>>> {
                Group::<TokioRuntime, _, _, $machine>::rebuild_log(config, disk, transport, applied, others).boxed()
            }

            /// See [`Group::serve`].
            pub fn serve(
                &self,
                purpose: Purpose,
                sender: PeerSender,
                receiver: PeerReceiver,
                may_trail: Box<dyn FnMut() -> bool + Send>,
            ) -> BoxFuture<'_, io::Result<()>> {
                self.0.serve(purpose, sender, receiver, may_trail).boxed()
            }

            /// See [`Group::initialize`].
            pub fn initialize(&self, members: Vec<(u64, String)>) -> BoxFuture<'_, Result<(), ProposeError>> {
                self.0.initialize(members).boxed()
            }

            /// See [`Group::set_members`].
            pub fn set_members<'a>(&'a self, wanted: &'a [(u64, String)]) -> BoxFuture<'a, Result<(), ProposeError>> {
                self.0.set_members(wanted).boxed()
            }

            /// See [`Group::transfer_leader`].
            pub fn transfer_leader<'a>(&'a self, to: Option<&'a str>) -> BoxFuture<'a, Result<(), ReadError>> {
                self.0.transfer_leader(to).boxed()
            }

            /// See [`Group::shutdown`].
            pub fn shutdown(&self) -> BoxFuture<'_, ()> {
                self.0.shutdown().boxed()
            }
        }
    };
}

raft_group! {
    /// A replica of a Raft group that stores queues.
    BrokerGroup(Machine)
}

raft_group! {
    /// A replica of the controllers' Raft group.
    ControllerGroup(ControllerStateMachine)
}
