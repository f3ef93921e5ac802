//! Caches blocks and footers of tiered messages in memory, for all replicas of a node.
//!
//! A download runs in its own task, so a reader that stops waiting finds the part later, and concurrent readers share one
//! request. A part counts against the limit from the start of its download: with an estimate of its decompressed size, until
//! that is known. A failure is not cached.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use flotilla_bucket::storage::Bucket;
use flotilla_raft_store::blocking;
use flotilla_state::topics::tiers::{BlockRecord, ObjectPart, TieredObject};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tracing::warn;

use super::object::{BLOCK_BYTES_MAX, Part};

/// How long a reader waits for a part. Shorter than the timeouts of clients and forwarding nodes.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The same while the bucket does not answer. A waiting pull takes one of its connection's few turns to read, which
/// pulls of local messages need too.
const STALLED_WAIT_MAX: Duration = Duration::from_millis(50);
/// Maximum concurrent downloads. Read-ahead may use half of them.
const DOWNLOADS_MAX: usize = 64;
/// Parts that were read ahead and not used yet take at most the cache's size divided by this number. More would evict
/// each other.
const AHEAD_DIVISOR: u64 = 2;
/// Approximate memory of a cached part, apart from its bytes and messages.
const SLOT_BYTES: u64 = 1_024;

/// The name of the object and the byte offset in it.
type Key = (String, u64);
type Download = Shared<BoxFuture<'static, Result<Arc<Part>, String>>>;

/// A part to read.
#[derive(Clone, Copy)]
struct Wanted<'a> {
    object: &'a str,
    part: ObjectPart,
    messages: u32,
}

impl<'a> Wanted<'a> {
    fn block(record: &'a BlockRecord) -> Self {
        Self {
            object: &record.object,
            part: record.block.part,
            messages: record.block.messages,
        }
    }

    fn key(&self) -> Key {
        (self.object.to_owned(), self.part.start)
    }

    /// Estimates the memory of the part if it is a block that decompresses to `expansion` times its size.
    fn memory(&self, expansion: u64) -> u64 {
        let stored = self.part.bytes;
        let expanded = match self.messages {
            0 => stored,
            _ => stored.saturating_mul(expansion).min(BLOCK_BYTES_MAX as u64),
        };
        slot_memory(stored.max(expanded), self.messages)
    }
}

fn slot_memory(plain_bytes: u64, messages: u32) -> u64 {
    SLOT_BYTES + plain_bytes + 8 * u64::from(messages)
}

struct Slot {
    download: Download,
    memory: u64,
    /// Its key in [`Slots::by_use`].
    used_at: u64,
    is_ahead: bool,
}

#[derive(Default)]
struct Slots {
    by_key: BTreeMap<Key, Slot>,
    /// Least recently used first.
    by_use: BTreeMap<u64, Key>,
    uses: u64,
    memory: u64,
    ahead_memory: u64,
    /// The factor by which the last downloaded block grew when it was decompressed, rounded up.
    expansion: u64,
    /// Whether a reader has given up waiting since the last successful download.
    has_timed_out: bool,
}

impl Slots {
    fn insert(&mut self, key: Key, mut slot: Slot) {
        self.uses += 1;
        slot.used_at = self.uses;
        self.memory += slot.memory;
        self.ahead_memory += if slot.is_ahead { slot.memory } else { 0 };
        self.by_use.insert(slot.used_at, key.clone());
        self.by_key.insert(key, slot);
    }

    fn remove(&mut self, key: &Key) -> Option<Slot> {
        let slot = self.by_key.remove(key)?;
        self.by_use.remove(&slot.used_at);
        self.memory -= slot.memory;
        self.ahead_memory -= if slot.is_ahead { slot.memory } else { 0 };
        Some(slot)
    }

    /// Inserts a slot after evicting others to make room. It stays even if it exceeds the limit alone.
    fn admit(&mut self, key: Key, slot: Slot, memory_max: u64) {
        while self.memory + slot.memory > memory_max {
            let Some((_, oldest)) = self.by_use.pop_first() else {
                break;
            };
            self.remove(&oldest);
        }
        self.insert(key, slot);
    }

    /// Returns a cached part, and marks it as the most recently used.
    fn touch(&mut self, key: Key, is_ahead: bool) -> Option<Download> {
        let mut slot = self.remove(&key)?;
        slot.is_ahead &= is_ahead;
        let download = slot.download.clone();
        self.insert(key, slot);
        Some(download)
    }
}

pub struct BlockCache {
    /// The root of `storage.url`.
    bucket: Option<Bucket>,
    memory_max: u64,
    slots: Arc<Mutex<Slots>>,
    downloads: Arc<Semaphore>,
}

impl fmt::Debug for BlockCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("BlockCache").field(&self.memory()).finish()
    }
}

impl BlockCache {
    pub fn new(bucket: Option<Bucket>, memory_max: u64) -> Self {
        Self {
            bucket,
            memory_max,
            slots: Arc::default(),
            downloads: Arc::new(Semaphore::new(DOWNLOADS_MAX)),
        }
    }

    /// Returns the memory in use, in bytes.
    pub fn memory(&self) -> u64 {
        self.slots.lock().memory
    }

    /// Reads a block, and starts to download the blocks `ahead`. Fails with `TimedOut` if the bucket is slow.
    pub async fn block(&self, record: &BlockRecord, ahead: &[BlockRecord]) -> io::Result<Arc<Part>> {
        self.read(Wanted::block(record), ahead).await.map_err(|error| {
            let (queue, offsets) = (record.block.queue, record.block.offsets());
            let (first, last) = (offsets.start, offsets.end - 1);
            let reason = format!("the tiered messages at offsets {first} to {last} of queue {queue} are unavailable");
            io::Error::new(error.kind(), format!("{reason}: {error}"))
        })
    }

    /// Reads the footer of an object. Fails with `TimedOut` if the bucket is slow.
    pub async fn footer(&self, object: &TieredObject) -> io::Result<Arc<Part>> {
        let wanted = Wanted {
            object: &object.name,
            part: object.footer,
            messages: 0,
        };
        self.read(wanted, &[]).await
    }

    async fn read(&self, wanted: Wanted<'_>, ahead: &[BlockRecord]) -> io::Result<Arc<Part>> {
        let reading = async {
            let cached = self.slots.lock().touch(wanted.key(), false);
            let download = match cached {
                Some(download) => download,
                None => {
                    let permit = self.downloads.clone().acquire_owned().await;
                    self.start(wanted, false, permit.map_err(io::Error::other)?)
                }
            };
            for record in ahead {
                self.read_ahead(Wanted::block(record));
            }
            download.await.map_err(io::Error::other)
        };
        let is_stalled = self.slots.lock().has_timed_out && self.downloads.available_permits() < DOWNLOADS_MAX;
        let wait = if is_stalled { STALLED_WAIT_MAX } else { WAIT_MAX };
        timeout(wait, reading).await.unwrap_or_else(|_| {
            self.slots.lock().has_timed_out = true;
            let reason = format!("the bucket has not delivered {} yet; try again", wanted.object);
            Err(io::Error::new(io::ErrorKind::TimedOut, reason))
        })
    }

    fn read_ahead(&self, wanted: Wanted<'_>) {
        let is_wanted = {
            let mut slots = self.slots.lock();
            slots.touch(wanted.key(), true).is_none()
                && slots.ahead_memory + wanted.memory(slots.expansion) <= self.memory_max / AHEAD_DIVISOR
        };
        if is_wanted
            && self.downloads.available_permits() > DOWNLOADS_MAX / 2
            && let Ok(permit) = self.downloads.clone().try_acquire_owned()
        {
            drop(self.start(wanted, true, permit));
        }
    }

    /// Starts a download, unless another reader just has.
    fn start(&self, wanted: Wanted<'_>, is_ahead: bool, permit: OwnedSemaphorePermit) -> Download {
        let mut slots = self.slots.lock();
        if let Some(download) = slots.touch(wanted.key(), is_ahead) {
            return download;
        }
        let (bucket, all, key) = (self.bucket.clone(), self.slots.clone(), wanted.key());
        let (part, messages, memory_max) = (wanted.part, wanted.messages, self.memory_max);
        let task = tokio::spawn(async move {
            let read = download(bucket, &key.0, part, messages).await;
            drop(permit);
            match &read {
                Ok(read) => {
                    let mut slots = all.lock();
                    slots.has_timed_out = false;
                    if messages > 0 {
                        slots.expansion = read.plain_bytes().div_ceil(part.bytes);
                    }
                    if let Some(slot) = slots.remove(&key) {
                        let memory = slot_memory(read.plain_bytes(), messages);
                        slots.admit(key, Slot { memory, ..slot }, memory_max);
                    }
                }
                Err(error) => {
                    warn!(%error, "failed to read tiered messages");
                    all.lock().remove(&key);
                }
            }
            read
        });
        let joined = task.map(|joined| joined.unwrap_or_else(|error| Err(error.to_string())));
        let download: Download = joined.boxed().shared();
        let slot = Slot {
            download: download.clone(),
            memory: wanted.memory(slots.expansion),
            used_at: 0,
            is_ahead,
        };
        slots.admit(wanted.key(), slot, memory_max);
        download
    }
}

async fn download(bucket: Option<Bucket>, name: &str, part: ObjectPart, messages: u32) -> Result<Arc<Part>, String> {
    let bucket =
        bucket.ok_or_else(|| format!("this node cannot read {name}; set storage.url as on the other nodes"))?;
    let read = bucket.get_range(name, part.start..part.start + part.bytes).await;
    let bytes = read.map_err(|error| error.message)?;
    let verified = blocking::spawn(move || Part::verify(&bytes, &part, messages)).await;
    match verified.map_err(|error| error.to_string())? {
        Ok(part) => Ok(Arc::new(part)),
        Err(reason) => Err(format!("failed to read {}: {reason}", bucket.url_of(name))),
    }
}

#[cfg(test)]
mod tests {
    use flotilla_state::records::QueueId;
    use flotilla_store::machine::LocatedMessage;

    use super::*;
    use crate::tiers::object::ObjectBuilder;

    /// Uploads an object with one block of about 10 kB in each of four queues.
    async fn upload(bucket: &Bucket, compresses: bool) -> Vec<BlockRecord> {
        let mut builder = ObjectBuilder::default();
        for queue in 0..4 {
            let located = LocatedMessage {
                queue: QueueId::new(0, queue),
                queue_offset: 5,
                log_index: 1,
                slot: 0,
                store_time: 0,
                tag_hash: 0,
            };
            builder.push("T", &located, &[7; 10_000], || Some((1, 6)));
        }
        let (object, blocks, parts) = match compresses {
            true => builder.finish_compressed("object".to_owned()),
            false => builder.finish("object".to_owned()),
        };
        bucket.put_parts(&object.name, parts).await.unwrap();
        let record = |block| BlockRecord {
            block,
            object: object.name.clone(),
            last_log_index: 1,
        };
        blocks.into_iter().map(record).collect()
    }

    #[tokio::test]
    async fn lru_block_is_evicted_and_failures_are_not_cached() {
        let bucket = Bucket::in_memory();
        let blocks = upload(&bucket, false).await;
        let cache = BlockCache::new(Some(bucket.clone()), 25_000);
        // Only one block fits into the share of the read-ahead.
        cache.block(&blocks[0], &blocks[1..]).await.unwrap();
        assert_eq!(cache.slots.lock().by_key.len(), 2);
        for number in [1, 0, 2] {
            cache.block(&blocks[number], &[]).await.unwrap();
            assert!(cache.memory() <= 25_000);
        }
        bucket.delete("object").await.unwrap();
        cache.block(&blocks[0], &[]).await.unwrap();
        let error = cache.block(&blocks[1], &[]).await.unwrap_err().to_string();
        assert!(error.contains("offsets 5 to 5 of queue 1"), "{error}");
        upload(&bucket, false).await;
        cache.block(&blocks[1], &[]).await.unwrap();
        assert_eq!(cache.slots.lock().ahead_memory, 0);
    }

    #[tokio::test]
    async fn readers_wait_only_briefly_once_the_bucket_has_stalled() {
        let bucket = Bucket::in_memory();
        let blocks = upload(&bucket, false).await;
        let cache = BlockCache::new(Some(bucket), 25_000);
        let hung = cache.downloads.acquire_many(DOWNLOADS_MAX as u32).await.unwrap();
        let first = cache.block(&blocks[0], &[]).await.unwrap_err();
        // The read starts its timer first, so a stalled test process cannot change the winner.
        let second = tokio::select! {
            biased;
            read = cache.block(&blocks[1], &[]) => read.unwrap_err(),
            () = async { tokio::time::sleep(WAIT_MAX / 2).await } => panic!("the second read waited long too"),
        };
        assert_eq!([first.kind(), second.kind()], [io::ErrorKind::TimedOut; 2]);
        drop(hung);
        cache.block(&blocks[0], &[]).await.unwrap();
        assert!(!cache.slots.lock().has_timed_out);
    }

    #[tokio::test]
    async fn a_compressed_block_counts_with_its_decompressed_size() {
        let bucket = Bucket::in_memory();
        let blocks = upload(&bucket, true).await;
        assert!(blocks[0].block.part.bytes < 100);
        let cache = BlockCache::new(Some(bucket), 25_000);
        cache.block(&blocks[0], &[]).await.unwrap();
        assert_eq!(cache.memory(), slot_memory(10_026, 1));
        // Only one block fits into the share of the read-ahead.
        cache.block(&blocks[0], &blocks[1..]).await.unwrap();
        assert_eq!(cache.slots.lock().by_key.len(), 2);
        for block in &blocks[1..] {
            // Without an estimate, other blocks are evicted only after the download.
            cache.slots.lock().expansion = 0;
            cache.block(block, &[]).await.unwrap();
            assert_eq!(cache.memory(), 2 * slot_memory(10_026, 1));
        }
    }
}
