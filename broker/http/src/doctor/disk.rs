//! Measures the disk of a data directory: its file system, its free space and the time of an fsync.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use flotilla_api::http::DiskReport;
use flotilla_raft_store::blocking;
use flotilla_tasks::disk_usage::DiskUsage;
use tokio::sync::Semaphore;
use tokio::time::timeout;

const MEASURE_TIMEOUT: Duration = Duration::from_secs(4);
/// The shortest of these writes counts, because others may wait behind the writes of the log.
const PROBES: usize = 5;
const PROBE_FILE: &str = "fsync-probe";
/// The magic numbers of `statfs`. ext2 and ext3 share that of ext4.
const FILE_SYSTEMS: [(u32, &str); 11] = [
    (0xef53, "ext4"),
    (0x5846_5342, "xfs"),
    (0x9123_683e, "btrfs"),
    (0x2fc1_2fc1, "zfs"),
    (0x0102_1994, "tmpfs"),
    (0x8584_58f6, "ramfs"),
    (0x794c_7630, "overlay"),
    (0x6969, "nfs"),
    (0xfe53_4d42, "smb"),
    (0x00c3_6400, "ceph"),
    (0x6573_5546, "fuse"),
];

/// Lets one measurement run at a time, so that a disk that hangs blocks only one thread.
static MEASURING: Semaphore = Semaphore::const_new(1);

pub(super) async fn measure(directory: PathBuf, used_percent_max: u64) -> DiskReport {
    let measured = timeout(MEASURE_TIMEOUT, async {
        let permit = MEASURING.acquire().await.map_err(io::Error::other)?;
        let measured = blocking::spawn(move || {
            let _permit = permit;
            measure_now(&directory, used_percent_max)
        });
        measured.await.map_err(io::Error::other)?
    });
    let error = match measured.await {
        Ok(Ok(report)) => return report,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("the disk did not respond within {MEASURE_TIMEOUT:?}"),
    };
    DiskReport {
        error: Some(error),
        ..DiskReport::default()
    }
}

fn measure_now(directory: &Path, used_percent_max: u64) -> io::Result<DiskReport> {
    let magic = rustix::fs::statfs(directory)?.f_type as u32;
    let known = FILE_SYSTEMS.iter().find(|(number, _)| *number == magic);
    let usage = DiskUsage::of(directory).ok_or_else(|| io::Error::other("the file system reports no size"))?;
    if usage.lacks_inodes {
        return Err(io::Error::other("the file system is out of inodes"));
    }
    Ok(DiskReport {
        file_system: known.map_or_else(|| format!("{magic:#x}"), |(_, name)| (*name).to_owned()),
        fsync_us: shortest_fsync(&directory.join(PROBE_FILE))?.as_micros() as u64,
        usable_bytes: usage.free_bytes.saturating_sub(usage.reserve_bytes(used_percent_max)),
        ..DiskReport::default()
    })
}

fn shortest_fsync(path: &Path) -> io::Result<Duration> {
    let file = File::create(path)?;
    fs::remove_file(path)?;
    let mut shortest = Duration::MAX;
    for _ in 0..PROBES {
        let started = Instant::now();
        file.write_all_at(&[1; 4_096], 0)?;
        file.sync_data()?;
        shortest = shortest.min(started.elapsed());
    }
    Ok(shortest)
}
