//! Process-level facilities that nodes and controllers share, independent of cluster logic.

mod cgroup;
pub mod clock;
pub mod dns;
pub mod fail_point;
pub mod health;
pub mod log_queue;
pub mod memory;
pub mod metrics;
pub mod open_files;
pub mod port;
pub mod readiness;
pub mod runner;
pub mod shutdown_guard;
pub mod task_health;
pub mod tasks;
pub mod threads;
pub mod timeouts;
pub mod volume;
