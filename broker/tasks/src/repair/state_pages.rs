//! Client and server of the call that fetches records from another replica's store for a repair.
//!
//! ```text
//! request:  replica id: 8 | length: 2 | first key | end key
//! response: 0xff | page | XXH3 of all before: 8        anything else: no page
//! ```

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::calls::{self, PeerCall};
use flotilla_controller::features::Feature;
use flotilla_raft_store::blocking;
use flotilla_state::codec::{Decoder, Encoder};
use flotilla_store::machine::{PageSource, RecordPage};
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use xxhash_rust::xxh3::xxh3_64;

/// No response to an unknown call begins with this byte.
const PAGE: u8 = 0xff;
const TIMEOUT: Duration = Duration::from_secs(5);
/// A replica that did not respond is skipped for this long, so that not every page waits for its timeout.
const SKIPPED_FOR: Duration = Duration::from_secs(60);

/// The store of a replica on another node.
pub struct PeerStore {
    broker: Arc<Broker>,
    runtime: Handle,
    raft_group: u16,
    replica: u64,
    node: String,
    failed_at: Cell<Option<Instant>>,
}

impl PeerStore {
    /// Returns the stores of these replicas, given by id and node. Empty until the feature level allows the call.
    pub fn all(broker: &Arc<Broker>, raft_group: u16, replicas: Vec<(u64, String)>) -> Vec<Self> {
        if !broker.directory.allows(Feature::StateRepair) {
            return Vec::new();
        }
        let store = |(replica, node)| Self {
            broker: broker.clone(),
            runtime: Handle::current(),
            raft_group,
            replica,
            node,
            failed_at: Cell::new(None),
        };
        replicas.into_iter().map(store).collect()
    }

    /// Fetches a page; an empty one if the replica is closed.
    pub fn fetch(&self, from: &[u8], to: &[u8]) -> impl Future<Output = io::Result<RecordPage>> + use<> {
        let mut head = Encoder::new();
        head.u64(self.replica).u16(from.len() as u16);
        let request = [head.as_slice(), from, to].concat();
        let (broker, node, group) = (self.broker.clone(), self.node.clone(), self.raft_group);
        async move {
            let call = PeerCall::StatePage {
                group,
                request: &request,
            };
            let response = calls::call_node(&broker, &node, &call, Instant::now() + TIMEOUT).await?;
            Ok(decode(&response).unwrap_or_default())
        }
    }
}

impl PageSource for PeerStore {
    fn page(&self, from: &[u8], to: &[u8]) -> io::Result<RecordPage> {
        let fetched = match self.failed_at.get().is_some_and(|at| at.elapsed() < SKIPPED_FOR) {
            true => Err(io::Error::other("an earlier request failed")),
            false => blocking::block_on(&self.runtime, self.fetch(from, to))
                .inspect_err(|_| self.failed_at.set(Some(Instant::now()))),
        };
        fetched.or_else(|error| {
            // On the runtime, whose clock a simulation controls.
            let (broker, raft_group) = (self.broker.clone(), self.raft_group);
            let alive = blocking::block_on(&self.runtime, async move { Ok(broker.peers.replicas(raft_group)) })?;
            match alive.iter().any(|(node, _)| *node == self.node) {
                true => Err(io::Error::other(format!(
                    "failed to fetch records from {}: {error}",
                    self.node
                ))),
                false => Ok(RecordPage::default()),
            }
        })
    }
}

/// Handles another node's request. Any open replica can serve it, with or without a leader.
pub fn serve<'a>(broker: &'a Broker, raft_group: u16, request: &'a [u8]) -> BoxFuture<'a, Bytes> {
    Box::pin(async move { read(broker, raft_group, request).await.unwrap_or_default() })
}

async fn read(broker: &Broker, raft_group: u16, request: &[u8]) -> Option<Bytes> {
    let mut request = Decoder::new(request);
    let (id, length) = (request.u64().ok()?, request.u16().ok()?);
    let (from, to) = (request.take(length.into()).ok()?.to_vec(), request.rest().to_vec());
    let replica = broker.replicas.get(raft_group);
    let replica = replica.filter(|replica| replica.id == id && replica.group.status().stopped.is_none())?;
    let read = blocking::spawn(move || replica.state.page(&from, &to).map(|page| encode(&page)));
    read.await.ok()?.ok()
}

fn encode(page: &RecordPage) -> Bytes {
    let mut response = page.encode(Encoder::starting(&[PAGE]));
    response.extend_from_slice(&xxh3_64(&response).to_be_bytes());
    response.into()
}

fn decode(response: &[u8]) -> Option<RecordPage> {
    let (body, checksum) = response.split_last_chunk()?;
    let page = body
        .strip_prefix(&[PAGE])
        .filter(|_| xxh3_64(body) == u64::from_be_bytes(*checksum))?;
    RecordPage::decode(Decoder::new(page)).ok()
}

#[cfg(test)]
mod tests {
    use flotilla_cluster_view::replies::not_understood;
    use flotilla_raft_store::log_id::LogId;

    use super::*;

    #[test]
    fn record_page_round_trips_and_corruption_is_rejected() {
        let page = RecordPage {
            applied: Some(LogId::new(2, 7)),
            records: vec![(b"a".to_vec(), b"one".to_vec()), (b"b".to_vec(), Vec::new())],
            is_last: true,
        };
        let response = encode(&page);
        assert_eq!(decode(&response), Some(page));
        for at in 0..response.len() {
            let mut changed = response.to_vec();
            changed[at] ^= 1;
            assert_eq!((decode(&changed), decode(&response[..at])), (None, None));
        }
        assert_eq!(decode(&not_understood()), None);
    }
}
