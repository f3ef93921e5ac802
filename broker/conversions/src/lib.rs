//! The conversions of settings and message bodies that servers and the command line share.

pub mod api_settings;
mod lz4_frame;
pub mod message_body;
pub mod retry_policy;
