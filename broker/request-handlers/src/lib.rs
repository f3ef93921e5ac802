//! Handles requests at the ingress node, with one module per request family.
//!
//! A handler either responds itself or forwards the request to the owning Raft groups ([`flotilla_leader_requests::forward`]), where
//! [`flotilla_leader_requests::leader`] serves it. Requests arrive only through [`router`].

pub mod aggregate;
mod broker_stats;
mod client_config;
pub mod client_info;
mod cluster_admin;
mod consumer_context;
mod consumer_list;
pub mod consumer_offset;
pub mod consumer_stats;
pub mod end_transaction;
pub mod group_admin;
pub mod heartbeat;
mod kv_config;
mod leaders;
pub mod light;
pub mod link_gate;
mod lock;
mod long_topic;
pub mod message;
pub mod node_stats;
pub mod offset;
pub mod offset_commit;
pub mod pop;
pub mod produce;
mod progress;
pub mod pull;
mod queue_view;
pub mod recall;
mod reply;
pub mod request_metrics;
mod reset_adoption;
pub mod reset_offset;
pub mod retry_properties;
pub mod retry_send;
mod route;
pub mod router;
mod runtime_info;
pub mod send_back;
mod send_batch;
pub mod send_queue;
mod settings_view;
pub mod topic_admin;
pub mod users;
