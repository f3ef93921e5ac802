//! Tests that measure times or want the whole machine: one after another, each with [`alone`] held from its first line on.
//! All others are in `tests/together`.

mod client_view;
mod hostile_clients;
mod idle_connections;
mod majority_lost;
mod memory_limit;
mod much_state;
mod nemesis;
mod network_cuts;
mod queue_moves_java;
mod rolling_restart;
mod rolling_upgrade;
mod slow_disk;
mod slow_network;
mod slow_reader;

use parking_lot::{Mutex, MutexGuard};

static ALONE: Mutex<()> = Mutex::new(());

/// Waits until no other test runs; none begins before the guard goes.
fn alone() -> MutexGuard<'static, ()> {
    ALONE.lock()
}
