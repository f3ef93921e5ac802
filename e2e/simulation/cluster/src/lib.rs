//! Deterministic simulation of a whole cluster on one thread: real nodes, controllers and clients run on simulated
//! time, network and randomness, with disks that lose unsynced data.
//!
//! `flotilla-virtual-os` intercepts the operating system calls, so the processes run unmodified. Each process has its
//! own runtime ([`process`]). [`machines`] runs them in turn until all are idle, then advances the clock to the next
//! wake-up. [`wires`] carries their traffic, [`bucket`] stands in for S3, [`volume`] is a disk,
//! and [`power`] decides which of its data survives a power loss.
//!
//! [`clients`] send, read and commit offsets; the clients in [`kinds`] send and pop waiting messages; [`faults`]
//! injects faults; and [`run`] runs one seed and checks the history, or plays a [`scenario`]. [`product`] adds backup,
//! recovery, tiering and links at random. [`rare_events`] counts rarely taken code paths. Each seed runs in its own
//! operating-system process ([`many`]), so that statics start fresh.

pub mod bucket;
pub mod caller;
pub mod clients;
pub mod cluster;
pub mod command;
pub mod faults;
pub mod http;
pub mod kinds;
pub mod machines;
pub mod many;
pub mod planted_search;
pub mod power;
pub mod process;
pub mod product;
pub mod rare_events;
pub mod run;
pub mod scenario;
pub mod summary;
pub mod trace;
pub mod volume;
pub mod wires;
