//! Tells a Java client why its settings were refused.
//!
//! At startup that client queries a route and sends its settings, up to three times, and reports only the last error. After a
//! refusal it writes to the ended stream again, so that error is "Stream is already completed". Its next route queries
//! therefore fail with the reason. They go to its access point, which can be any node, so all nodes are told.

use std::time::{Duration, Instant};

use flotilla_api::grpc::Code;
use flotilla_api::remoting::language;
use flotilla_cluster_view::calls::{self, PeerCall};
use flotilla_controller::features::Feature;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::CallContext;
use super::error::GrpcError;

/// How long other nodes may take to record a refusal. The client waits at least 3 s for its settings.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// A reason can quote a name or filter of any length.
const REASON_CHARS_MAX: usize = 512;

/// Records on all nodes that the caller's settings were refused.
pub(super) async fn record(call: &CallContext, error: &GrpcError) {
    let Some(client) = java_client(call) else {
        return;
    };
    let broker = &call.server.broker;
    let (refused, code, now) = (&broker.clients.refused_settings, i32::from(error.code), Instant::now());
    let reason: String = error.text.chars().take(REASON_CHARS_MAX).collect();
    refused.record(client, code, &reason, now);
    if refused.recent(client, now).is_some() && broker.directory.allows(Feature::RefusedSettings) {
        let notice = PeerCall::SettingsRefused {
            client,
            code,
            reason: &reason,
        };
        // If a node misses it, the client still fails, with a less helpful message.
        calls::call_other_nodes(broker, &notice, PEER_TIMEOUT).await;
    }
}

/// Fails with the reason if the caller's settings were just refused.
pub(super) fn check(call: &CallContext) -> Result<(), GrpcError> {
    let refused = &call.server.broker.clients.refused_settings;
    match java_client(call).and_then(|client| refused.recent(client, Instant::now())) {
        Some((code, reason)) => Err(GrpcError::new(Code::try_from(code).unwrap_or(Code::BadRequest), reason)),
        None => Ok(()),
    }
}

/// Identifies a Java caller. The user is included, because any caller can claim a client id.
fn java_client(call: &CallContext) -> Option<u64> {
    let user = xxh3_64(call.user().unwrap_or_default().as_bytes());
    (call.caller.language == language::JAVA).then(|| xxh3_64_with_seed(call.caller.client_id.as_bytes(), user))
}
