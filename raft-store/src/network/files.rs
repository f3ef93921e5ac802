//! Transfers snapshot files: the sender offers a manifest, and the receiver pulls the files.
//!
//! ```text
//! offer:  16 | vote | manifest          sender -> receiver, once
//! pull:   17 | file number u32 | offset u64 | length u32        receiver -> sender
//! piece:  18 | crc32c u32 | bytes                               sender -> receiver
//! done:   19 | vote                     receiver -> sender: installed, or rejected because of a higher vote
//! ```
//!
//! `fetch.rs` decides what the receiver pulls.

use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use openraft::AsyncRuntime;

use crate::bytes_reader::{BytesReader, MalformedBytes};
use crate::commit_log::{CommitLog, FileScrub};
use crate::disk::{Disk, DiskFile};
use crate::network::codec;
use crate::network::version::{self, frame_error};
use crate::snapshot::{Manifest, SnapshotFiles};
use crate::transport::{FrameReceiver, FrameSender};
use crate::type_config::EngineVote;

/// Bytes pulled at once.
pub(super) const PIECE_BYTES: u32 = 1024 * 1024;
/// A snapshot pins files on the sender's disk. It is released once the receiver has pulled nothing for this long,
/// because it hangs or is installing.
const IDLE_MAX: Duration = Duration::from_secs(60);
const OFFER: u8 = 16;
const PULL: u8 = 17;
const PIECE: u8 = 18;
const DONE: u8 = 19;

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "peer closed the transfer")
}

/// Offers `snapshot`, which was built from `log`, and serves pulls until the receiver is done. Returns the receiver's vote.
/// Fails with `ConnectionRefused` if the receiver leaves without pulling anything.
///
/// Log files are scrubbed as they are sent. The receiver would find a corrupt record too, but only this replica can
/// repair it. The state was verified when the snapshot was built.
pub async fn send_snapshot<Rt: AsyncRuntime, D: Disk>(
    (disk, log): (&D, &CommitLog<D>),
    mut sender: impl FrameSender,
    mut receiver: impl FrameReceiver,
    vote: &EngineVote,
    snapshot: SnapshotFiles,
) -> io::Result<EngineVote> {
    let SnapshotFiles {
        directory, manifest, ..
    } = snapshot;
    let mut head = BytesMut::new();
    head.put_u8(OFFER);
    codec::put_vote(&mut head, vote);
    sender.send(&[head.freeze(), manifest.encode()]).await?;
    let files: Vec<_> = manifest.files().collect();
    let (mut directory, mut has_pulled) = (Some(directory), false);
    let mut open: Option<(usize, D::File, Option<FileScrub<D>>)> = None;
    loop {
        let mut receiving = pin!(receiver.receive());
        let frame = match Rt::timeout(IDLE_MAX, &mut receiving).await {
            Ok(frame) => frame,
            Err(_) => {
                (directory, open) = (None, None);
                receiving.await
            }
        };
        if !has_pulled && !matches!(frame, Ok(Some(_))) {
            return Err(io::Error::new(
                io::ErrorKind::ConnectionRefused,
                "peer refused the snapshot",
            ));
        }
        let mut frame = BytesReader::new(frame?.ok_or_else(closed)?);
        match version::kind(&mut frame).map_err(frame_error)? {
            PULL => {
                has_pulled = true;
                let number = frame.u32().map_err(frame_error)? as usize;
                let offset = frame.u64().map_err(frame_error)?;
                let length = frame.u32().map_err(frame_error)?.min(PIECE_BYTES) as usize;
                let (path, bytes) = files.get(number).ok_or_else(|| frame_error(MalformedBytes))?;
                if offset.saturating_add(length as u64) > *bytes {
                    return Err(frame_error(MalformedBytes));
                }
                if open.as_ref().is_none_or(|(held, ..)| *held != number) {
                    let released = || io::Error::new(io::ErrorKind::TimedOut, "the snapshot was idle and is removed");
                    let path = directory.as_ref().ok_or_else(released)?.join(path);
                    let scrub = match number.checked_sub(manifest.state.len()) {
                        Some(number) => log.scrub_file(&manifest.log[number].name).await?,
                        None => None,
                    };
                    open = Some((number, disk.open(&path).await?, scrub));
                }
                let Some((_, file, scrub)) = &mut open else {
                    return Err(frame_error(MalformedBytes));
                };
                if let Some(scrub) = scrub
                    && let Err(error) = scrub.verify(offset..offset + length as u64).await
                {
                    log.step_down_if_corrupt(&error).await;
                    return Err(error);
                }
                let piece = file.read_at(offset, length).await?;
                let mut head = BytesMut::with_capacity(5);
                head.put_u8(PIECE);
                head.put_u32(crc32c::crc32c(&piece));
                sender.send(&[head.freeze(), piece]).await?;
            }
            DONE => return codec::vote(&mut frame).map_err(frame_error),
            _ => return Err(frame_error(MalformedBytes)),
        }
    }
}

/// Reads the offer that opens a transfer.
pub fn read_offer(frame: Bytes) -> io::Result<(EngineVote, Manifest)> {
    let mut reader = BytesReader::new(frame);
    if version::kind(&mut reader).map_err(frame_error)? != OFFER {
        return Err(frame_error(MalformedBytes));
    }
    let vote = codec::vote(&mut reader).map_err(frame_error)?;
    let length = reader.remaining();
    let manifest = Manifest::decode(reader.bytes(length).map_err(frame_error)?);
    let manifest = manifest.map_err(|error| error.into_io("malformed snapshot frame"))?;
    Ok((vote, manifest))
}

/// Pulls `length` bytes, at most a piece, of the manifest's file `number`.
pub async fn pull(
    sender: &mut impl FrameSender,
    receiver: &mut impl FrameReceiver,
    number: usize,
    offset: u64,
    length: u64,
) -> io::Result<Bytes> {
    let mut pull = BytesMut::with_capacity(17);
    pull.put_u8(PULL);
    pull.put_u32(u32::try_from(number).expect("at most FILES_MAX"));
    pull.put_u64(offset);
    pull.put_u32(u32::try_from(length).expect("at most a piece"));
    sender.send(&[pull.freeze()]).await?;
    let mut frame = BytesReader::new(receiver.receive().await?.ok_or_else(closed)?);
    if version::kind(&mut frame).map_err(frame_error)? != PIECE {
        return Err(frame_error(MalformedBytes));
    }
    let crc = frame.u32().map_err(frame_error)?;
    let piece = frame.bytes(length as usize).map_err(frame_error)?;
    match crc32c::crc32c(&piece) == crc {
        true => Ok(piece),
        false => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "checksum mismatch in snapshot data",
        )),
    }
}

/// Ends a transfer with this replica's vote.
pub async fn finish(sender: &mut impl FrameSender, vote: &EngineVote) -> io::Result<()> {
    let mut frame = BytesMut::with_capacity(18);
    frame.put_u8(DONE);
    codec::put_vote(&mut frame, vote);
    sender.send(&[frame.freeze()]).await
}
