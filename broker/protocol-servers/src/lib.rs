//! The remoting and gRPC servers. They decode requests, authenticate callers and call `flotilla-request-handlers`.

pub mod grpc;
pub mod remoting;
