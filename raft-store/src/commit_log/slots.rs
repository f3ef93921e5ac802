//! Stores a small value, the vote or the marker, so that updates are atomic and survive one corrupt sector.
//!
//! The file has two slots of 512 bytes, 4 KiB apart. Layout, big-endian: `magic: 4 | crc of all after: 4 | identity: 28
//! | sequence: 8 | length: 4 | value | zeros`.
//!
//! A write goes to the first slot and is fsynced, then to the second and is fsynced. An acknowledged value is therefore
//! in both: a crash tears at most one slot, and a slot that is corrupted later has a copy. If both are bad, the value
//! is lost and must not be guessed.

use std::io;
use std::path::Path;

use bytes::{BufMut, Bytes, BytesMut};

use super::OpenError;
use super::record::{u32_at, u64_at};
use crate::disk::{Disk, DiskFile};
use crate::identity::GroupIdentity;

const MAGIC: [u8; 4] = *b"FLs1";
const SLOT_BYTES: usize = 512;
const SLOT_OFFSETS: [u64; 2] = [0, 4096];
const VALUE_AT: usize = 4 + 4 + GroupIdentity::BYTES + 8 + 4;

/// The maximum length of a value.
pub const VALUE_BYTES_MAX: usize = SLOT_BYTES - VALUE_AT;

/// An open two-slot file and the sequence number of its last write.
pub struct Slots<F> {
    file: F,
    identity: GroupIdentity,
    sequence: u64,
    /// The value read on open, until it is rewritten.
    read: Option<Bytes>,
}

impl<F: DiskFile> Slots<F> {
    /// Creates the file with an initial value under a temporary name, fsyncs it and renames it. The caller must fsync
    /// the directory.
    pub async fn create<D: Disk<File = F>>(
        disk: &D,
        path: &Path,
        identity: GroupIdentity,
        value: &[u8],
    ) -> io::Result<Self> {
        let temporary = path.with_extension("tmp");
        disk.unlink_if_there(&temporary).await?;
        let mut slots = Self {
            file: disk.create(&temporary).await?,
            identity,
            sequence: 0,
            read: None,
        };
        slots.write(value).await?;
        disk.rename(&temporary, path).await?;
        Ok(slots)
    }

    /// Opens an existing file and returns its value. Call [`Slots::write_again`] before relying on the value.
    pub async fn open<D: Disk<File = F>>(
        disk: &D,
        path: &Path,
        identity: GroupIdentity,
    ) -> Result<(Self, Bytes), OpenError> {
        let name = path
            .file_name()
            .map(|name| name.to_string_lossy().into_owned())
            .unwrap_or_default();
        let file = disk.open(path).await?;
        let length = file.len().await?;
        let mut found: [Option<(u64, Bytes)>; 2] = [None, None];
        for (slot, offset) in SLOT_OFFSETS.into_iter().enumerate() {
            if offset + SLOT_BYTES as u64 > length {
                continue;
            }
            let bytes = file.read_at(offset, SLOT_BYTES).await?;
            if let Some((owner, sequence, value)) = decode(&bytes) {
                if owner != identity {
                    return Err(OpenError::Foreign {
                        file: name,
                        found: owner,
                    });
                }
                found[slot] = Some((sequence, value));
            }
        }
        let Some((sequence, value)) = found.into_iter().flatten().max_by_key(|(sequence, _)| *sequence) else {
            return Err(OpenError::Damaged {
                file: name,
                log_offset: None,
                log_index: None,
                reason: "both slots are unreadable",
            });
        };
        let slots = Self {
            file,
            identity,
            sequence,
            read: Some(value.clone()),
        };
        Ok((slots, value))
    }

    /// Rewrites the value read on open to both slots, even if both are intact: it may exist only in the page cache,
    /// where a failed fsync would have left it marked clean.
    pub async fn write_again(&mut self) -> io::Result<()> {
        match self.read.take() {
            Some(value) => self.write(&value).await,
            None => Ok(()),
        }
    }

    /// Replaces the value durably in both slots.
    pub async fn write(&mut self, value: &[u8]) -> io::Result<()> {
        self.sequence += 1;
        self.read = None;
        let bytes = encode(self.identity, self.sequence, value);
        for offset in SLOT_OFFSETS {
            self.file.write_at(offset, std::slice::from_ref(&bytes)).await?;
            self.file.sync().await?;
        }
        Ok(())
    }
}

fn encode(identity: GroupIdentity, sequence: u64, value: &[u8]) -> Bytes {
    assert!(
        value.len() <= VALUE_BYTES_MAX,
        "a slot holds at most {VALUE_BYTES_MAX} bytes"
    );
    let mut out = BytesMut::with_capacity(SLOT_BYTES);
    out.put_slice(&MAGIC);
    out.put_u32(0);
    out.put_slice(&identity.to_bytes());
    out.put_u64(sequence);
    out.put_u32(u32::try_from(value.len()).expect("at most VALUE_BYTES_MAX"));
    out.put_slice(value);
    out.resize(SLOT_BYTES, 0);
    let crc = crc32c::crc32c(&out[8..]);
    out[4..8].copy_from_slice(&crc.to_be_bytes());
    out.freeze()
}

fn decode(bytes: &Bytes) -> Option<(GroupIdentity, u64, Bytes)> {
    if bytes[..4] != MAGIC || u32_at(bytes, 4) != crc32c::crc32c(&bytes[8..]) {
        return None;
    }
    let identity = GroupIdentity::from_bytes(bytes[8..8 + GroupIdentity::BYTES].try_into().expect("28 bytes"));
    let sequence = u64_at(bytes, 36);
    let length = u32_at(bytes, 44) as usize;
    (length <= VALUE_BYTES_MAX).then(|| (identity, sequence, bytes.slice(VALUE_AT..VALUE_AT + length)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDENTITY: GroupIdentity = GroupIdentity {
        cluster: [1; 16],
        group: 2,
        creation: 3,
    };

    #[test]
    fn slot_round_trips_and_detects_bit_flips() {
        let bytes = encode(IDENTITY, 77, b"value");
        assert_eq!(decode(&bytes), Some((IDENTITY, 77, Bytes::from_static(b"value"))));
        for bit in 0..8 * SLOT_BYTES {
            let mut flipped = bytes.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&Bytes::from(flipped)), None, "bit {bit}");
        }
    }
}
