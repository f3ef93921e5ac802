//! The contents of one simulated file: the written bytes, the durable bytes, and the sectors that differ.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::random::Random;

/// What the medium writes whole or not at all.
pub(super) const SECTOR_BYTES: usize = 512;

#[derive(Clone, Default)]
pub(super) struct Content {
    /// What readers see.
    written: Arc<Vec<u8>>,
    /// What a power loss leaves for sure.
    synced: Arc<Vec<u8>>,
    /// Sectors written since they were last synced.
    dirty: BTreeSet<usize>,
    /// The shortest length set since the last sync, if the file was cut.
    cut_to: Option<usize>,
    /// The number of fsyncs that have started, and the number of the latest one that has completed.
    syncs_started: u64,
    sync_completed: u64,
}

/// What a sync that was started will put on stable storage.
pub(super) struct SyncStarted {
    number: u64,
    length: usize,
    sectors: Vec<(usize, Vec<u8>)>,
    cut_to: Option<usize>,
}

impl Content {
    /// Creates a file whose contents are durable.
    pub fn of(bytes: Vec<u8>) -> Self {
        let bytes = Arc::new(bytes);
        Self {
            written: bytes.clone(),
            synced: bytes,
            dirty: BTreeSet::new(),
            cut_to: None,
            syncs_started: 0,
            sync_completed: 0,
        }
    }

    pub fn written(&self) -> &[u8] {
        &self.written
    }

    pub fn len(&self) -> usize {
        self.written.len()
    }

    pub fn write(&mut self, offset: usize, buffers: &[Bytes]) {
        let mut at = offset;
        let length: usize = buffers.iter().map(Bytes::len).sum();
        if length == 0 {
            return;
        }
        let written = Arc::make_mut(&mut self.written);
        if written.len() < at + length {
            written.resize(at + length, 0);
        }
        for buffer in buffers {
            written[at..at + buffer.len()].copy_from_slice(buffer);
            at += buffer.len();
        }
        self.dirty.extend(offset / SECTOR_BYTES..=(at - 1) / SECTOR_BYTES);
    }

    pub fn read(&self, offset: usize, length: usize) -> Option<Bytes> {
        self.written
            .get(offset..offset.checked_add(length)?)
            .map(Bytes::copy_from_slice)
    }

    pub fn set_len(&mut self, length: usize) {
        if length < self.written.len() {
            self.cut_to = Some(self.cut_to.map_or(length, |cut| cut.min(length)));
            self.dirty.retain(|sector| sector * SECTOR_BYTES < length);
        }
        Arc::make_mut(&mut self.written).resize(length, 0);
    }

    fn sector(&self, sector: usize) -> &[u8] {
        let start = sector * SECTOR_BYTES;
        let end = (start + SECTOR_BYTES).min(self.written.len());
        self.written.get(start..end).unwrap_or_default()
    }

    pub fn start_sync(&mut self) -> SyncStarted {
        self.syncs_started += 1;
        let sectors = self
            .dirty
            .iter()
            .map(|sector| (*sector, self.sector(*sector).to_vec()))
            .collect();
        SyncStarted {
            number: self.syncs_started,
            length: self.written.len(),
            sectors,
            cut_to: self.cut_to,
        }
    }

    /// Completes an fsync: bytes written before it started are durable; later writes are not.
    pub fn end_sync(&mut self, started: SyncStarted) {
        // An fsync that was overtaken must not restore older contents.
        if started.number < self.sync_completed {
            return;
        }
        self.sync_completed = started.number;
        let synced = Arc::make_mut(&mut self.synced);
        if let Some(cut) = started.cut_to {
            synced.truncate(cut);
        }
        synced.resize(started.length, 0);
        for (sector, bytes) in started.sectors {
            let start = sector * SECTOR_BYTES;
            synced[start..start + bytes.len()].copy_from_slice(&bytes);
            let end = (start + SECTOR_BYTES).min(self.written.len());
            if self.written.get(start..end) == Some(&bytes) {
                self.dirty.remove(&sector);
            }
        }
        if self.cut_to == started.cut_to {
            self.cut_to = None;
        }
    }

    /// Fails an fsync as Linux does: the dirty data stays readable, but no later fsync makes it durable.
    pub fn fail_sync(&mut self) {
        self.dirty.clear();
        self.cut_to = None;
    }

    /// Flips a bit, zeroes a sector, or overwrites it with another sector. Only non-zero regions are chosen, since
    /// zeros carry no data.
    pub fn damage(&mut self, random: &mut Random) -> (usize, Vec<u8>, Vec<u8>) {
        let mut bytes = self.written.to_vec();
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(1, |last| last + 1);
        let place = random.below(used as u64) as usize;
        let start = place / SECTOR_BYTES * SECTOR_BYTES;
        let end = (start + SECTOR_BYTES).min(bytes.len());
        match random.below(4) {
            0 => bytes[start..end].fill(0),
            1 => {
                let sectors = (bytes.len() / SECTOR_BYTES) as u64;
                let other = random.below(sectors.max(1)) as usize * SECTOR_BYTES;
                let length = (end - start).min(bytes.len() - other);
                bytes.copy_within(other..other + length, start);
            }
            _ => bytes[place] ^= 1 << random.below(8),
        }
        let (before, after) = (self.written[start..end].to_vec(), bytes[start..end].to_vec());
        *self = Self::of(bytes);
        (start, before, after)
    }

    /// Replaces `from` with `to` at `start`, if `from` is still there.
    pub fn exchange(&mut self, start: usize, from: &[u8], to: &[u8]) -> bool {
        if self.written.get(start..start + from.len()) != Some(from) {
            return false;
        }
        let mut bytes = self.written.to_vec();
        bytes[start..start + to.len()].copy_from_slice(to);
        *self = Self::of(bytes);
        true
    }

    /// Returns the contents after a power loss: a random subset of the unsynced writes survives, or none if `random` is
    /// `None`.
    pub fn after_power_loss(&self, random: Option<&mut Random>) -> Self {
        let mut left = self.synced.as_ref().clone();
        let Some(random) = random else { return Self::of(left) };
        if let Some(cut) = self.cut_to
            && random.below(2) == 0
        {
            left.truncate(cut);
        }
        // All, none, a part from the front, or each by itself.
        let mode = random.below(4);
        let reach = random.below(self.dirty.len() as u64 + 1) as usize;
        for (number, sector) in self.dirty.iter().enumerate() {
            let kept = match mode {
                0 => true,
                1 => false,
                2 => number < reach,
                _ => random.below(2) == 0,
            };
            if kept {
                let bytes = self.sector(*sector);
                let start = sector * SECTOR_BYTES;
                if left.len() < start + bytes.len() {
                    left.resize(start + bytes.len(), 0);
                }
                left[start..start + bytes.len()].copy_from_slice(bytes);
            }
        }
        if left.len() < self.written.len() && random.below(2) == 0 {
            left.resize(self.written.len(), 0);
        }
        Self::of(left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_order_fsync_completion_loses_no_data() {
        let mut content = Content::of(Vec::new());
        content.write(0, &[Bytes::from_static(b"old")]);
        let first = content.start_sync();
        content.write(0, &[Bytes::from_static(b"newer")]);
        let second = content.start_sync();
        content.end_sync(second);
        content.end_sync(first);
        assert_eq!(content.after_power_loss(None).written(), b"newer");
    }
}
