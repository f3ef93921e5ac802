//! Tests with real processes that measure times or need the whole machine. They run one at a time: each holds [`alone`]
//! from its first line on. `make test-all` asserts their safety and eventual progress; only `make soak` enforces their
//! upper bounds on wall-clock time (see [`flotilla_e2e::timing`]). Tests that can share the machine are in `tests/gate`
//! and `tests/together`.

mod client_view;
mod differential;
mod hostile_clients;
mod idle_connections;
mod large_state_moves;
mod link_speed;
mod majority_lost;
mod memory_limit;
mod nemesis;
mod network_cuts;
mod queue_moves_java;
mod requests;
mod rolling_restart;
mod rolling_upgrade;
mod scale;
mod slow_disk;
mod slow_network;
mod slow_reader;

use parking_lot::{Mutex, MutexGuard};

static ALONE: Mutex<()> = Mutex::new(());

/// Waits until no other test runs; none begins before the guard goes.
fn alone() -> MutexGuard<'static, ()> {
    ALONE.lock()
}
