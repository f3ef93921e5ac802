//! Simulates the replicas of one Raft group as processes that are started, killed and restarted from their disks.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_raft_store::disk::{Disk as _, DiskFile as _};
use flotilla_raft_store::group::{Group, GroupConfig, Timing};
use flotilla_raft_store::identity::GroupIdentity;
use flotilla_raft_store::runtime::AsyncRuntime;
use flotilla_virtual_disk::{Call, Damage, Fault, SimulatedDisk};
use parking_lot::Mutex;

use super::machine::{Image, Machine, Store};
use super::network::{Network, SimTransport};
use super::random::Random;
use super::runtime::SimRuntime;

/// The real replica on a simulated runtime, disk and transport.
pub type SimGroup = Group<SimRuntime, SimulatedDisk, SimTransport, Machine>;

/// Small files, so that every trial rolls some.
const LOG_FILE_BYTES: u64 = 16 * 1024;
const LOG_TAIL_BYTES: usize = 64 << 20;
/// An entry of a trial has less.
const ENTRY_BYTES_MAX: usize = 5 * 1024;

/// A simulated node. Its disk outlives its process.
pub struct Node {
    /// Stable name.
    pub name: String,
    /// Raft id.
    pub replica: u64,
    /// Whether it allows its leader to make it a trailing follower, from its next start on.
    pub may_trail: bool,
    /// Whether it fsyncs before it acknowledges, from its next start on.
    pub flush_sync: bool,
    /// Whether it proposes entries as compressed blocks, from its next start on.
    pub packs_blocks: bool,
    /// How much of its log it keeps in memory, from its next start on.
    pub log_tail_bytes: usize,
    disk: SimulatedDisk,
    store: Store,
    shown: Store,
    process: Option<Process>,
    /// What is wrong on the disk.
    damage: Option<Damage>,
    /// Microseconds occasionally added to an fsync. The trial changes this value.
    pub sync_delay: Arc<Mutex<u64>>,
    random: Random,
}

struct Process {
    group: SimGroup,
    transport: SimTransport,
}

impl Node {
    /// Creates a node with an empty disk.
    pub fn new(replica: u64, random: Random) -> Self {
        let sync_delay = Arc::new(Mutex::new(0));
        let disk = disk(&sync_delay, &random);
        Self {
            name: format!("n{replica}"),
            replica,
            may_trail: true,
            flush_sync: true,
            packs_blocks: false,
            log_tail_bytes: LOG_TAIL_BYTES,
            disk,
            store: Store::default(),
            shown: Store::default(),
            process: None,
            damage: None,
            sync_delay,
            random,
        }
    }

    /// Returns the running replica.
    pub fn group(&self) -> Option<&SimGroup> {
        self.process.as_ref().map(|process| &process.group)
    }

    /// Returns a copy of the live state, for checks.
    pub fn image(&self) -> Image {
        self.shown.lock().clone()
    }

    /// Returns a handle to the live state.
    pub fn shown(&self) -> Store {
        self.shown.clone()
    }

    /// Returns the number of file fsyncs on its disk.
    pub fn syncs(&self) -> u64 {
        self.disk.calls(Call::Sync)
    }

    /// Makes the n-th fsync from now fail, once.
    pub fn fail_a_sync(&self, n: u64) {
        self.disk
            .fail_call(Call::Sync, n, Fault::Error(std::io::ErrorKind::Other));
    }

    /// Cancels all planned disk failures.
    pub fn heal_disk(&self) {
        self.disk.heal();
    }

    /// Returns true until the corruption is repaired.
    pub fn is_damaged(&self) -> bool {
        self.damage.is_some()
    }

    /// Corrupts durable data other than the last entry. Returns false if nothing was corrupted. The process must be
    /// stopped.
    ///
    /// A log with a corrupt last entry looks like a torn write, so the replica could not know that the entry was
    /// acknowledged.
    pub fn damage(&mut self) -> bool {
        let end = self.log_end();
        self.damage = self.disk.damage(self.random.next());
        let of_last_entry =
            |damage: &Damage| end.is_some_and(|(log, end)| damage.path == log && damage.start + ENTRY_BYTES_MAX > end);
        if self.damage.as_ref().is_some_and(of_last_entry) {
            self.repair();
        }
        self.damage.is_some()
    }

    /// Flips a bit in the log record that contains `text`. The process may be running.
    pub async fn corrupt_record(&self, text: &[u8]) {
        let logs = self.disk.files().into_iter();
        let mut logs = logs.filter(|path| path.extension().is_some_and(|kind| kind == "log"));
        let found = logs.find_map(|log| {
            let bytes = self.disk.content(&log)?;
            let at = bytes.windows(text.len()).position(|window| window == text)?;
            Some((log, at as u64))
        });
        let (log, at) = found.expect("a log file has the text");
        let file = self.disk.open(&log).await.expect("the file exists");
        let flipped = Bytes::from(vec![text[0] ^ 1]);
        file.write_at(at, &[flipped]).await.expect("the disk works");
    }

    /// Drops the last entry from the disk although it was fsynced. The process must be stopped.
    pub fn lose_last_entry(&self) {
        let (log, end) = self.log_end().expect("a log");
        let mut bytes = self.disk.content(&log).expect("the log is there");
        bytes[end - 1] = 0;
        self.disk.put(&log, bytes);
    }

    /// The newest log file, and where its last entry ends.
    fn log_end(&self) -> Option<(PathBuf, usize)> {
        let logs = self.disk.files().into_iter();
        let newest = logs
            .filter(|path| path.extension().is_some_and(|kind| kind == "log"))
            .max()?;
        let last = self.disk.content(&newest)?.iter().rposition(|byte| *byte != 0)?;
        Some((newest, last + 1))
    }

    /// Restores the corrupted bytes that still exist. Returns false if nothing was corrupted. The process must be
    /// stopped.
    pub fn repair(&mut self) -> bool {
        self.damage.take().is_some_and(|damage| self.disk.repair(&damage))
    }

    /// Starts the process from the contents of its disk.
    pub async fn start(&mut self, network: &Network) -> std::io::Result<()> {
        let (transport, mut incoming) = network.start(&self.name);
        self.shown = Store::default();
        let machine = Machine::open(
            self.store.clone(),
            self.shown.clone(),
            self.disk.clone(),
            self.random.fork(),
        );
        let config = GroupConfig {
            identity: GroupIdentity {
                cluster: [9; 16],
                group: 1,
                creation: 1,
            },
            replica: self.replica,
            node: self.name.clone(),
            folder: PathBuf::from("/group"),
            timing: Timing::default(),
            log_file_bytes: LOG_FILE_BYTES,
            log_tail_bytes: self.log_tail_bytes,
            flush_sync: self.flush_sync,
        };
        let (disk, replica_transport) = (self.disk.clone(), transport.clone());
        let group = SimGroup::open(config, disk, replica_transport, machine).await?;
        group.enable_gathering();
        if self.packs_blocks {
            group.enable_blocks();
        }
        let (serving, may_trail) = (group.clone(), self.may_trail);
        drop(SimRuntime::spawn(async move {
            while let Some(connection) = incoming.recv().await {
                let group = serving.clone();
                drop(SimRuntime::spawn(async move {
                    // A connection ends in an error when it is cut; the other side connects again.
                    let _ = group
                        .serve(connection.purpose, connection.sender, connection.receiver, || may_trail)
                        .await;
                }));
            }
        }));
        self.process = Some(Process { group, transport });
        Ok(())
    }

    /// Cuts the power. Unsynced data is kept or lost at random.
    pub fn kill(&mut self, network: &Network) {
        self.end(network, true);
    }

    /// Cuts the power and loses all unsynced data.
    pub fn lose_unsynced(&mut self, network: &Network) {
        self.end_process(network);
        self.disk = self.disk.crash_losing_all();
    }

    /// The store flushes on its own, as RocksDB does, without an fsync of the log.
    pub fn persist_state(&self) {
        *self.store.lock() = self.image();
    }

    /// Ends the process without a power loss.
    pub fn end_process(&mut self, network: &Network) {
        self.end(network, false);
    }

    fn end(&mut self, network: &Network, power_loss: bool) {
        let Some(Process { group, transport }) = self.process.take() else {
            return;
        };
        network.kill(&transport);
        self.disk = match power_loss {
            true => self.disk.crash(self.random.next()),
            false => self.disk.kill(),
        };
        // What is left of the old process keeps the old store: nothing it does reaches the new one.
        let kept = self.store.lock().clone();
        self.store = Arc::new(Mutex::new(kept));
        // Its tasks can reach neither disk nor network; they end here, so that they cost no time.
        drop(SimRuntime::spawn(async move { group.stop_engine().await }));
    }
}

fn disk(sync_delay: &Arc<Mutex<u64>>, random: &Random) -> SimulatedDisk {
    let (sync_delay, random) = (sync_delay.clone(), random.fork());
    SimulatedDisk::with_hooks(
        Arc::new(|task| drop(SimRuntime::spawn(task))),
        Arc::new(|duration| Box::pin(SimRuntime::sleep(duration))),
        Arc::new(move |call, _| match call {
            Call::Sync | Call::SyncFolder => {
                Duration::from_micros(100 + random.below(900) + random.below((*sync_delay.lock()).max(1)))
            }
            // Through the page cache.
            _ => Duration::ZERO,
        }),
    )
}
