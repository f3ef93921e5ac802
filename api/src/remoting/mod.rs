//! The RocketMQ remoting protocol: frames, codes, headers and bodies.

mod binary_header;
pub mod bodies;
pub mod codes;
mod command;
pub mod ext_fields;
pub mod frame;
pub mod headers;
pub mod hop;
mod json_ack;
mod json_header;
mod json_send;
pub mod language;
pub mod pop_handle;
pub mod signature;

pub use command::{FrameError, HeaderEncoding, RemotingCommand};
pub use ext_fields::{ExtFields, HeaderError};
