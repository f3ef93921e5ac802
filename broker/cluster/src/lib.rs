//! A process's view of its cluster: connected clients, links, permissions, metadata and leaders.

pub mod access;
pub mod clients;
pub mod context;
pub mod links;
mod rate_window;
