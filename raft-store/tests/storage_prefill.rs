//! Tests prefilling while appends change between small and large, on a disk where its steps overlap the appends.

mod storage_support;

use std::io;
use std::time::Duration;

use bytes::Bytes;
use flotilla_raft_store::commit_log::{CommitLog, OpenError, Record, RecordKind};
use flotilla_raft_store::log_id::LogId;
use flotilla_virtual_disk::{Call, Fault, SimulatedDisk};
use storage_support::*;

const FILE_BYTES: u64 = 768 << 10;
const WINDOW_BYTES: u64 = 256 << 10;
/// Payload sizes.
const SMALL: usize = 300;
const LARGE: usize = 70_000;

fn slow_disk(driver: &Driver) -> SimulatedDisk {
    let disk = driver.disk_with_latency(Duration::from_millis(1));
    disk.with_zero_ahead(WINDOW_BYTES)
}

/// The records that a log may hold, from index 1.
#[derive(Default)]
struct Model {
    records: Vec<Record>,
    /// The number of records that it must hold.
    durable: usize,
}

impl Model {
    /// Appends `count` records, one at a time. Payloads have no zero byte, so misplaced zeros always corrupt them.
    async fn append(&mut self, log: &CommitLog<SimulatedDisk>, term: u64, count: u64, length: usize) -> io::Result<()> {
        for _ in 0..count {
            let index = self.records.len() as u64 + 1;
            let payload = Bytes::from(vec![(index % 255) as u8 + 1; length]);
            let record = Record::new(LogId::new(term, index), RecordKind::Normal, payload);
            self.records.push(record.clone());
            append(log, vec![record]).await?;
            self.durable = self.records.len();
        }
        Ok(())
    }

    /// Opens the log, checks its records, and forgets those that did not survive.
    async fn recover(&mut self, disk: &SimulatedDisk, what: &str) -> CommitLog<SimulatedDisk> {
        let log = open(disk, FILE_BYTES, None).await;
        let log = log.unwrap_or_else(|error| panic!("{what}: does not open: {error}"));
        let found: Vec<Record> = read_all(&log).await.unwrap().into_values().collect();
        assert!(found.len() >= self.durable, "{what}: only {} records", found.len());
        assert!(self.records.starts_with(&found), "{what}: found {found:?}");
        self.durable = found.len();
        self.records = found;
        log
    }
}

/// Appends grow large, roll the file, are truncated, and become small again.
async fn story(disk: &SimulatedDisk, model: &mut Model) -> io::Result<()> {
    let log = open(disk, FILE_BYTES, None).await.map_err(OpenError::into_io)?;
    model.append(&log, 1, 3, SMALL).await?;
    model.append(&log, 1, 15, LARGE).await?;
    assert_eq!(log.files().len(), 2);
    model.durable = 16;
    log.truncate_after(Some(LogId::new(1, 16))).await?;
    model.records.truncate(16);
    model.append(&log, 2, 2, LARGE).await?;
    model.append(&log, 2, 24, SMALL).await?;
    model.append(&log, 2, 3, LARGE).await?;
    log.close().await;
    Ok(())
}

#[test]
fn a_crash_at_every_call_loses_nothing_while_appends_change_in_size() {
    let mut driver = Driver::new();
    let disk = slow_disk(&driver);
    driver.run(story(&disk, &mut Model::default())).unwrap();
    driver.settle();
    let (calls, seeds) = (disk.mutations(), sized(2, 30));
    for call in 1..=calls {
        for seed in 0..seeds {
            let what = seeded(&format!("crash at call {call}"), seed);
            let (mut driver, mut model) = (Driver::new(), Model::default());
            let disk = slow_disk(&driver);
            disk.crash_at_call(call);
            let outcome = driver.run(story(&disk, &mut model));
            driver.settle();
            assert!(disk.is_dead(), "{what}: {outcome:?}");
            let disk = disk.crash(seed * 1000 + call);
            driver.run(async {
                let log = model.recover(&disk, &what).await;
                model.append(&log, 3, 2, SMALL).await.unwrap();
                model.append(&log, 3, 1, LARGE).await.unwrap();
                model.recover(&disk.crash(seed), &what).await;
            });
        }
    }
    figure("D4", "crashes while appends change in size", calls * seeds);
}

#[test]
fn closing_a_failed_log_waits_for_in_flight_prefill() {
    let mut closes_that_waited = 0;
    for appends in 1..=16 {
        let (mut driver, mut model) = (Driver::new(), Model::default());
        let disk = driver.disk_with_bandwidth().with_zero_ahead(WINDOW_BYTES);
        driver.run(async {
            let log = open(&disk, FILE_BYTES, None).await.unwrap();
            model.append(&log, 1, appends, 9_000).await.unwrap();
            disk.fail_call(Call::Write, 1, Fault::Error(io::ErrorKind::Other));
            model.append(&log, 1, 200, SMALL).await.unwrap_err();
            let before = disk.mutations();
            log.close().await;
            closes_that_waited += u32::from(disk.mutations() > before);
        });
        let closed = disk.mutations();
        driver.settle();
        assert_eq!(disk.mutations(), closed, "wrote after closing, with {appends} appends");
    }
    assert!(closes_that_waited > 0, "no failure overlapped a step of zeros");
}

#[test]
fn only_small_appends_trigger_prefill_even_in_the_first_file() {
    let (mut driver, mut model) = (Driver::new(), Model::default());
    let disk = slow_disk(&driver);
    let log = driver.run(open(&disk, 64 << 20, None)).unwrap();
    let mut zeros_for = |count: u64, length: usize| {
        let before = log.zeroed_bytes();
        driver.run(model.append(&log, 1, count, length)).unwrap();
        driver.settle();
        log.zeroed_bytes() - before
    };
    // An entry of about 60 short messages.
    let loaded = 24_000;
    assert!(zeros_for(1, SMALL) > 0);
    zeros_for(64, loaded);
    assert_eq!(zeros_for(64, loaded), 0);
    assert_eq!(zeros_for(4, SMALL), 0, "a short lull");
    assert!(zeros_for(64, SMALL) > 0);
}

#[test]
fn new_log_starts_with_a_small_prefill() {
    let mut driver = Driver::new();
    let disk = driver.disk().with_zero_ahead(16 << 20);
    let log = driver.run(open(&disk, 64 << 20, None)).unwrap();
    driver.run(Model::default().append(&log, 1, 1, SMALL)).unwrap();
    driver.settle();
    let zeroed = log.zeroed_bytes();
    assert!((512 << 10..=1 << 20).contains(&zeroed), "{zeroed}");
}

#[test]
fn async_flush_disables_prefill() {
    let mut driver = Driver::new();
    let disk = slow_disk(&driver);
    driver.run(async {
        let log = open_unsynced(&disk, FILE_BYTES).await;
        Model::default().append(&log, 1, 20, SMALL).await.unwrap();
        log.close().await;
        assert_eq!(log.zeroed_bytes(), 0);
    });
}
