//! The tests with real processes that `make test` runs: one for each protocol, one kill, one queue move, one upgrade, and
//! compatibility with earlier releases. They assert safety and eventual progress, so they pass on a machine that stalls.

mod compaction;
mod configuration;
mod cutover;
mod doctor;
mod grpc;
mod http;
mod kill;
mod light_queues;
mod link;
mod nouns;
mod operating_system;
mod queue_move;
mod recovery;
mod released;
mod remoting;
mod restore;
mod shipped_binary;
mod tiering;
mod topic_kinds;
mod topic_metrics;
mod upgrade;
