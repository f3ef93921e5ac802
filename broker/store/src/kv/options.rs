//! Configures RocksDB: the table format, and the memory and threads that the stores of a process share.

use std::io;
use std::sync::OnceLock;

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ChecksumType, DBCompressionType, DataBlockIndexType, Env, LogLevel,
    LruCacheOptions, Options, WriteBufferManager,
};

/// RocksDB table format version. The first release wrote it, and RocksDB 10.4 reads nothing higher. Raise it only when
/// every release that a cluster may roll back to can read the new version.
pub(super) const TABLE_VERSION: i32 = 7;

/// Bits per key in a table's Bloom filter.
pub(super) const BLOOM_BITS: f64 = 10.0;

/// One in this many entries of a table's index is stored whole, and the others as differences. RocksDB's default of 1
/// makes the indexes, which stay in the block cache, several times as large.
const INDEX_RESTART_INTERVAL: i32 = 16;

/// Number of level-0 tables at which RocksDB stalls writes until a compaction has ended.
pub(super) const LEVEL0_TABLES_STOP: i32 = 36;

/// Minimum size of a shard of the block cache. The Bloom filter of a table is one block of up to 3 MiB, and a block that
/// does not fit into its shard is read again by every lookup. RocksDB's default allows shards of 512 KiB.
const SHARD_BYTES_MIN: usize = 16 << 20;
const SHARDS_MAX: usize = 64;

/// Memory shared by all stores of this process.
struct SharedBudget {
    /// Blocks, index blocks and filters.
    blocks: Cache,
    /// Limits the memtable memory of all stores. Above the limit, the store that is being written to flushes.
    memtables: WriteBufferManager,
}

static MEMORY: OnceLock<SharedBudget> = OnceLock::new();

/// Bytes of the block cache, and of the memtables, in a process that never calls [`limit_memory`].
const DEFAULT_BUDGET_BYTES: usize = 256 << 20;

/// Sets the bytes that all stores of this process share. Has no effect after the first call or once a store was opened.
pub fn limit_memory(block_cache: usize, memtables: usize) {
    MEMORY.get_or_init(|| SharedBudget::new(block_cache, memtables));
}

fn shared_budget() -> &'static SharedBudget {
    MEMORY.get_or_init(|| SharedBudget::new(DEFAULT_BUDGET_BYTES, DEFAULT_BUDGET_BYTES))
}

impl SharedBudget {
    fn new(block_cache: usize, memtables: usize) -> Self {
        let mut cache = LruCacheOptions::default();
        cache.set_capacity(block_cache);
        cache.set_num_shard_bits(shard_bits(block_cache) as i32);
        Self {
            blocks: Cache::new_lru_cache_opts(&cache),
            memtables: WriteBufferManager::new_write_buffer_manager(memtables, false),
        }
    }
}

/// Returns the base-2 logarithm of the number of shards of a block cache.
fn shard_bits(block_cache: usize) -> u32 {
    (block_cache / SHARD_BYTES_MIN).clamp(1, SHARDS_MAX).ilog2()
}

/// Lets up to `threads` stores of this process flush at the same time. As many may compact, if their new tables fit into
/// the `reserve_bytes` that sends leave free: see [`KvSettings::for_reserve`]. By default, all stores share one thread
/// for each.
pub fn allow_threads(threads: usize, reserve_bytes: u64) -> io::Result<()> {
    let mut shared = Env::new().map_err(io::Error::other)?;
    shared.set_high_priority_background_threads(threads.max(1) as i32);
    shared.set_low_priority_background_threads(compaction_threads(threads, reserve_bytes) as i32);
    Ok(())
}

fn compaction_threads(threads: usize, reserve_bytes: u64) -> u64 {
    let fitting = reserve_bytes / (RESERVE_TABLES * TABLE_BYTES_MAX);
    fitting.min(threads as u64).max(1)
}

/// Memory and file limits of one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvSettings {
    /// Size of a memtable in bytes.
    pub memtable_bytes: usize,
    /// Maximum number of memtables, including the active one.
    pub memtables_max: i32,
    /// Maximum number of open files.
    pub open_files_max: i32,
    /// Size of a table that a compaction writes, in bytes.
    pub table_bytes: u64,
}

/// RocksDB's default size of a table, and the least that a small disk gets.
const TABLE_BYTES_MAX: u64 = 64 << 20;
const TABLE_BYTES_MIN: u64 = 128 << 10;
/// The part of a disk's reserve that one compaction thread needs, in tables.
const RESERVE_TABLES: u64 = 64;

impl KvSettings {
    /// Returns the settings for a disk on which sends leave `reserve_bytes` free. A compaction writes about a dozen tables
    /// before it deletes any, and checkpoints keep the old ones for longer. All that must fit into half of the reserve.
    pub fn for_reserve(reserve_bytes: u64) -> Self {
        let (table_bytes, default) = (
            (reserve_bytes / RESERVE_TABLES).clamp(TABLE_BYTES_MIN, TABLE_BYTES_MAX),
            Self::default(),
        );
        Self {
            memtable_bytes: default.memtable_bytes.min(table_bytes as usize),
            table_bytes,
            ..default
        }
    }
}

impl Default for KvSettings {
    fn default() -> Self {
        Self {
            memtable_bytes: 16 << 20,
            memtables_max: 3,
            open_files_max: 400,
            table_bytes: TABLE_BYTES_MAX,
        }
    }
}

pub(super) fn options(settings: &KvSettings) -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(&shared_budget().blocks);
    blocks.set_bloom_filter(BLOOM_BITS, false);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // A newer RocksDB may default to a version that an older one cannot read.
    blocks.set_format_version(TABLE_VERSION);
    blocks.set_checksum_type(ChecksumType::XXH3);
    blocks.set_index_type(BlockBasedIndexType::BinarySearch);
    blocks.set_index_block_restart_interval(INDEX_RESTART_INTERVAL);
    blocks.set_data_block_index_type(DataBlockIndexType::BinarySearch);

    // Evicts the index and filter of a table that a compaction has replaced. Every new table brings them into the
    // cache, which writes alone would otherwise fill with dead blocks. The Rust binding has no setter for this option.
    let mut options = Options::default()
        .get_options_from_string("uncache_aggressiveness=1")
        .expect("RocksDB has this option since 9.4");
    options.create_if_missing(true);
    options.set_block_based_table_factory(&blocks);
    options.set_compression_type(DBCompressionType::None);
    options.set_write_buffer_size(settings.memtable_bytes);
    options.set_write_buffer_manager(&shared_budget().memtables);
    options.set_max_write_buffer_number(settings.memtables_max);
    options.set_max_open_files(settings.open_files_max);
    if settings.table_bytes < TABLE_BYTES_MAX {
        options.set_target_file_size_base(settings.table_bytes);
        options.set_max_bytes_for_level_base(4 * settings.table_bytes);
        options.set_max_compaction_bytes(12 * settings.table_bytes);
        // By default, the manifest starts with 4 MiB and grows with every flush up to 1 GiB.
        options.set_manifest_preallocation_size(settings.table_bytes as usize / 16);
        options.set_max_manifest_file_size(settings.table_bytes as usize);
    }
    options.set_max_background_jobs(2);
    // Writes are never throttled, only stalled. A throttle would charge for each attempt that it rejects (`write_stall.rs`).
    options.set_level_zero_slowdown_writes_trigger(LEVEL0_TABLES_STOP);
    options.set_level_zero_stop_writes_trigger(LEVEL0_TABLES_STOP);
    options.set_soft_pending_compaction_bytes_limit(0);
    // Almost all writes come from apply, one at a time, so the cheaper memtable without concurrent inserts is enough.
    options.set_allow_concurrent_memtable_write(false);
    options.set_bytes_per_sync(1 << 20);
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(1 << 20);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_of_the_block_cache_holds_several_filters_of_the_largest_table() {
        // The records of the queue index are the smallest, with more than 24 bytes each.
        let filter_bytes = (TABLE_BYTES_MAX as f64 / 24.0 * BLOOM_BITS / 8.0) as usize;
        for mib in [16, 51, 102, 256, 1_024] {
            assert!((mib << 20) >> shard_bits(mib << 20) > 4 * filter_bytes, "{mib} MiB");
        }
        assert_eq!(shard_bits(1_024 << 20), 6);
    }

    #[test]
    fn each_compaction_thread_has_room_in_the_reserve() {
        let threads = |(threads, gib): (usize, u64)| compaction_threads(threads, gib << 30);
        assert_eq!([(0, 100), (8, 1), (8, 9), (8, 100)].map(threads), [1, 1, 2, 8]);
    }
}
