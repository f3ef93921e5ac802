//! What all other broker crates build on: process utilities, configuration, the bucket, TLS, connections between
//! processes, the error type for clients, and the conversions that servers and the command line share.

pub mod api_settings;
pub mod backup;
pub mod compression;
pub mod config;
mod deprecated;
pub mod error;
mod lz4_frame;
pub mod message_body;
pub mod peer;
pub mod process;
pub mod retry_policy;
pub mod storage;
pub mod tls;
