//! A bucket in memory, with latency and faults, that replaces S3 for all simulated processes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_broker::storage::{Backend, Download, ObjectInfo, StorageError, StorageErrorKind, replace_backend};
use flotilla_e2e::storage::decompressed;
use flotilla_group_simulator::random::Random;
use flotilla_virtual_os as os;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use tokio::time::sleep;

/// How the bucket misbehaves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BucketFault {
    #[default]
    None,
    /// Every request fails without effect.
    Down,
    /// No request is ever answered.
    Hung,
    /// One request in five fails without effect, and one in five of the others fails after it took effect.
    Flaky,
    /// A request takes up to a second.
    Slow,
    /// One bit flips in every other upload of tiered messages, and the service verifies no checksum.
    Corrupting,
}

/// The objects, by name, with the time at which each was written.
type Objects = BTreeMap<String, (Bytes, u64)>;
type Listing = Vec<Result<ObjectInfo, StorageError>>;

#[derive(Default)]
struct State {
    objects: Objects,
    /// A process that sees an empty local directory in place of the bucket, and the objects in that directory.
    unmounted: Option<(u16, Objects)>,
    fault: BucketFault,
    /// The number of requests that a fault affected.
    affected: u64,
    deleted: u64,
}

impl State {
    /// Returns the objects that the running process sees.
    fn visible(&mut self) -> &mut Objects {
        match &mut self.unmounted {
            Some((process, local)) if *process == os::process() => local,
            _ => &mut self.objects,
        }
    }
}

/// Clones share the objects.
#[derive(Clone)]
pub struct SimulatedBucket {
    state: Arc<Mutex<State>>,
    random: Random,
}

impl SimulatedBucket {
    /// Creates the bucket that all processes use which start from now on.
    pub fn install(random: Random) -> Self {
        let bucket = Self {
            state: Arc::default(),
            random,
        };
        replace_backend(Arc::new(bucket.clone()));
        bucket
    }

    /// Applies a fault to the requests from now on.
    pub fn set_fault(&self, fault: BucketFault) {
        self.state.lock().fault = fault;
    }

    /// Gives one process, or none, an empty directory in place of the bucket. What an earlier one wrote there is lost.
    pub fn unmount(&self, process: Option<u16>) {
        self.state.lock().unmounted = process.map(|process| (process, Objects::new()));
    }

    /// Returns the contents of all objects with tiered messages, decompressed and concatenated.
    pub fn tiered_bytes(&self) -> Vec<u8> {
        let state = self.state.lock();
        let tiered = state.objects.iter().filter(|(name, _)| is_tiered(name));
        tiered.flat_map(|(_, (data, _))| decompressed(data)).collect()
    }

    /// Returns how long ago an object was written.
    pub fn age(&self, name: &str) -> Option<Duration> {
        let (_, modified_ms) = self.state.lock().objects.get(name)?.clone();
        Some(Duration::from_millis(server_ms().saturating_sub(modified_ms)))
    }

    /// Returns the number of requests that a fault has affected.
    pub fn affected(&self) -> u64 {
        self.state.lock().affected
    }

    /// Returns the number of objects that have been deleted.
    pub fn deleted(&self) -> u64 {
        self.state.lock().deleted
    }

    /// Returns the objects whose names start with `prefix`.
    pub fn objects(&self, prefix: &str) -> Vec<ObjectInfo> {
        list(&self.state.lock().objects, prefix)
    }

    /// Runs a request between the delays of its two directions, unless a fault intervenes.
    async fn request<T>(&self, execute: impl FnOnce(&mut State) -> T) -> Result<T, StorageError> {
        let fault = {
            let mut state = self.state.lock();
            state.affected += u64::from(state.fault != BucketFault::None);
            state.fault
        };
        let latency_max_ms = if fault == BucketFault::Slow { 500 } else { 10 };
        let one_way = || sleep(Duration::from_millis(1 + self.random.below(latency_max_ms)));
        let is_lost = || fault == BucketFault::Flaky && self.random.one_in(5);
        let unreachable = || StorageError::new(StorageErrorKind::Unreachable, "simulated fault");
        if fault == BucketFault::Hung {
            std::future::pending::<()>().await;
        }
        one_way().await;
        if fault == BucketFault::Down || is_lost() {
            return Err(unreachable());
        }
        let response = execute(&mut self.state.lock());
        one_way().await;
        if is_lost() { Err(unreachable()) } else { Ok(response) }
    }
}

/// The bucket's own clock, which no clock jump of a process affects.
fn server_ms() -> u64 {
    flotilla_virtual_os::true_wall().as_millis() as u64
}

fn is_tiered(name: &str) -> bool {
    name.contains("/tiered/")
}

fn list(objects: &Objects, prefix: &str) -> Vec<ObjectInfo> {
    let below = objects.iter().filter(|(name, _)| name.starts_with(prefix));
    let described = below.map(|(name, (data, modified_ms))| ObjectInfo {
        name: name.clone(),
        bytes: data.len() as u64,
        modified_ms: *modified_ms,
    });
    described.collect()
}

impl Backend for SimulatedBucket {
    fn put<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> BoxFuture<'a, Result<(), StorageError>> {
        let mut data = parts.concat();
        Box::pin(self.request(move |state| {
            let now_ms = server_ms();
            if state.fault == BucketFault::Corrupting && is_tiered(name) && self.random.one_in(2) {
                let at = self.random.below(data.len() as u64) as usize;
                data[at] ^= 1;
            }
            state.visible().insert(name.to_owned(), (data.into(), now_ms));
        }))
    }

    fn get<'a>(&'a self, name: &'a str, range: Option<Range<u64>>) -> BoxFuture<'a, Result<Download, StorageError>> {
        Box::pin(async move {
            let found = self.request(|state| state.visible().get(name).cloned()).await?;
            let missing = || StorageError::new(StorageErrorKind::Missing, "the object does not exist");
            let (mut data, _) = found.ok_or_else(missing)?;
            if let Some(range) = range {
                if range.start >= data.len() as u64 {
                    return Err(StorageError::new(StorageErrorKind::Rejected, "invalid range"));
                }
                data = data.slice(range.start as usize..data.len().min(range.end as usize));
            }
            Ok(Download {
                bytes: data.len() as u64,
                body: Box::pin(std::future::ready(Ok(data))),
            })
        })
    }

    fn list(&self, directory: &str) -> BoxStream<'static, Result<ObjectInfo, StorageError>> {
        let (bucket, directory) = (self.clone(), directory.to_owned());
        let listing: BoxFuture<'static, Result<Listing, StorageError>> = Box::pin(async move {
            let objects = bucket.request(|state| list(state.visible(), &directory)).await?;
            // Callers must not rely on the order.
            Ok(objects.into_iter().rev().map(Ok).collect())
        });
        stream::once(listing).map_ok(stream::iter).try_flatten().boxed()
    }

    fn list_directories<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Vec<String>, StorageError>> {
        Box::pin(self.request(move |state| {
            let below = state.visible().keys().filter_map(|name| name.strip_prefix(directory));
            let names: BTreeSet<&str> = below.filter_map(|rest| Some(rest.split_once('/')?.0)).collect();
            names.into_iter().map(str::to_owned).collect::<Vec<String>>()
        }))
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StorageError>> {
        Box::pin(self.request(move |state| {
            let existed = state.visible().remove(name).is_some();
            state.deleted += u64::from(existed);
        }))
    }
}
