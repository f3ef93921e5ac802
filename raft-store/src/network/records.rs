//! Fetches records from peers to replace locally corrupt ones, and serves such requests.
//!
//! ```text
//! fetch:    20 | from u64 | to u64
//! fetched:  21 | vote: present u8, term u64, node u64, committed u8 | records as in an append request
//! none:     22 | committed: present u8, index u64
//! ```
//! A replica serves only records that are committed, on its disk and intact.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft::AsyncRuntime;

use crate::bytes_reader::{BytesReader, MalformedBytes};
use crate::commit_log::{CommitLog, FetchedRecords, Record, RecordSource};
use crate::disk::Disk;
use crate::error::or_text;
use crate::format::Unreadable;
use crate::network::codec;
use crate::network::version;
use crate::transport::{FrameReceiver, FrameSender, Purpose, Transport};
use crate::vote::StoredVote;

/// The maximum size of the records in one response. A single record may be larger.
const FETCH_BYTES_MAX: usize = 4 << 20;
/// The timeout of a fetch from one replica.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

const FETCH: u8 = 20;
const FETCHED: u8 = 21;
const NONE: u8 = 22;

/// Serves fetch requests until the connection closes. `committed` returns the last index committed and applied locally.
pub async fn serve<D: Disk>(
    log: &CommitLog<D>,
    committed: impl Fn() -> Option<u64> + Send,
    mut sender: impl FrameSender,
    mut receiver: impl FrameReceiver,
) -> io::Result<()> {
    while let Some(frame) = receiver.receive().await? {
        let (from, to) = decode_fetch(frame).map_err(version::frame_error)?;
        let committed = committed();
        let end = committed.map_or(0, |index| index + 1);
        let to = to.min(end).min(from.saturating_add(u64::from(codec::RECORDS_MAX)));
        let records = match from < to {
            true => log.lend(from, to, FETCH_BYTES_MAX).await,
            false => Ok(Vec::new()),
        };
        match records {
            Ok(records) if records.first().is_some_and(|record| record.log_id.index == from) => {
                sender.send(&encode_fetched(log.vote(), records)).await?;
            }
            other => {
                if let Err(error) = other {
                    tracing::warn!(from, %error, "failed to read records requested by another replica");
                }
                let mut frame = BytesMut::with_capacity(10);
                frame.put_u8(NONE);
                frame.put_u8(u8::from(committed.is_some()));
                frame.put_u64(committed.unwrap_or_default());
                sender.send(&[frame.freeze()]).await?;
            }
        }
    }
    Ok(())
}

fn encode_fetch(from: u64, to: u64) -> Bytes {
    let mut frame = BytesMut::with_capacity(17);
    frame.put_u8(FETCH);
    frame.put_u64(from);
    frame.put_u64(to);
    frame.freeze()
}

fn decode_fetch(frame: Bytes) -> Result<(u64, u64), Unreadable> {
    let mut reader = BytesReader::new(frame);
    if version::kind(&mut reader)? != FETCH {
        return Err(MalformedBytes.into());
    }
    Ok((reader.u64()?, reader.u64()?))
}

fn encode_fetched(vote: Option<StoredVote>, records: Vec<Record>) -> Vec<Bytes> {
    let mut head = BytesMut::with_capacity(32 + 25 * records.len());
    head.put_u8(FETCHED);
    let vote = vote.and_then(|vote| Some((vote, vote.node?)));
    head.put_u8(u8::from(vote.is_some()));
    head.put_u64(vote.map_or(0, |(vote, _)| vote.term));
    head.put_u64(vote.map_or(0, |(_, node)| node));
    head.put_u8(u8::from(vote.is_some_and(|(vote, _)| vote.committed)));
    codec::put_records(head, records)
}

/// Decodes a response: the records, with verified checksums, or the peer's commit index if it has none to offer.
pub(super) fn decode_fetch_response(frame: Bytes) -> Result<Result<FetchedRecords, Option<u64>>, Unreadable> {
    let mut reader = BytesReader::new(frame);
    match version::kind(&mut reader)? {
        NONE => {
            let (present, index) = (reader.u8()? == 1, reader.u64()?);
            return Ok(Err(present.then_some(index)));
        }
        FETCHED => {}
        _ => return Err(MalformedBytes.into()),
    }
    let present = reader.u8()? == 1;
    let vote = StoredVote {
        term: reader.u64()?,
        node: Some(reader.u64()?),
        committed: reader.u8()? == 1,
    };
    Ok(Ok(FetchedRecords {
        vote: present.then_some(vote),
        records: codec::records(&mut reader)?,
    }))
}

/// The other replicas of a Raft group, as a source of records.
pub struct PeerRecordSource<Rt, T> {
    transport: T,
    /// Returns the ids and nodes of the replicas to query.
    others: Arc<dyn Fn() -> Vec<(u64, String)> + Send + Sync>,
    runtime: std::marker::PhantomData<fn() -> Rt>,
}

impl<Rt, T> PeerRecordSource<Rt, T> {
    /// Creates a source that queries the replicas returned by `others`, in order.
    pub fn new(transport: T, others: impl Fn() -> Vec<(u64, String)> + Send + Sync + 'static) -> Self {
        Self {
            transport,
            others: Arc::new(others),
            runtime: std::marker::PhantomData,
        }
    }
}

impl<Rt: AsyncRuntime, T: Transport> RecordSource for PeerRecordSource<Rt, T> {
    fn borrow(&self, from: u64, to: u64) -> BoxFuture<'_, io::Result<FetchedRecords>> {
        async move {
            let mut committed = None;
            let mut last = io::Error::new(io::ErrorKind::WouldBlock, "no other replica is known");
            for (replica, node) in (self.others)() {
                let result = Rt::timeout(FETCH_TIMEOUT, fetch_from(&self.transport, replica, &node, from, to)).await;
                let timed_out = |_| {
                    io::Error::new(
                        io::ErrorKind::WouldBlock,
                        format!("timed out fetching records from {node}"),
                    )
                };
                match result.map_err(timed_out).and_then(|response| response) {
                    Ok(Ok(fetched)) => return Ok(fetched),
                    Ok(Err(theirs)) => {
                        committed = committed.max(theirs);
                        let highest = or_text(committed, "none");
                        let text = format!("{node} cannot provide entry {from} (highest committed index: {highest})");
                        last = io::Error::new(io::ErrorKind::WouldBlock, text);
                    }
                    Err(error) => {
                        last = io::Error::new(
                            io::ErrorKind::WouldBlock,
                            format!("failed to fetch records from {node}: {error}"),
                        )
                    }
                }
            }
            Err(last)
        }
        .boxed()
    }
}

async fn fetch_from<T: Transport>(
    transport: &T,
    replica: u64,
    node: &str,
    from: u64,
    to: u64,
) -> io::Result<Result<FetchedRecords, Option<u64>>> {
    let (mut sender, mut receiver) = transport.connect(replica, node, Purpose::Records).await?;
    sender.send(&[encode_fetch(from, to)]).await?;
    let frame = receiver.receive().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
    let response = decode_fetch_response(frame).map_err(version::frame_error)?;
    match &response {
        Ok(fetched) if fetched.records.first().is_none_or(|record| record.log_id.index != from) => {
            Err(version::frame_error(MalformedBytes))
        }
        _ => Ok(response),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commit_log::RecordKind;
    use crate::log_id::LogId;

    fn lent() -> Vec<u8> {
        let record = |index, text: &'static str| {
            Record::new(
                LogId::new(3, index),
                RecordKind::Normal,
                Bytes::from_static(text.as_bytes()),
            )
        };
        let vote = StoredVote {
            term: 4,
            node: Some(2),
            committed: true,
        };
        encode_fetched(Some(vote), vec![record(7, "seven"), record(8, ""), record(9, "nine")]).concat()
    }

    #[test]
    fn fetch_request_and_response_round_trip() {
        let Ok(Ok(read)) = decode_fetch_response(lent().into()) else {
            panic!("records")
        };
        assert_eq!(read.vote.map(|vote| vote.term), Some(4));
        assert_eq!(
            read.records
                .iter()
                .map(|record| record.log_id.index)
                .collect::<Vec<_>>(),
            [7, 8, 9]
        );
        assert_eq!(&read.records[2].payload[..], b"nine");
        assert_eq!(decode_fetch(encode_fetch(5, 9)), Ok((5, 9)));
    }

    #[test]
    fn truncated_frames_are_rejected_and_corrupt_frames_do_not_panic() {
        let frame = lent();
        for end in 0..frame.len() {
            assert!(
                decode_fetch_response(frame[..end].to_vec().into()).is_err(),
                "cut at {end}"
            );
        }
        for place in 0..frame.len() {
            for byte in 0..=u8::MAX {
                let mut damaged = frame.clone();
                damaged[place] = byte;
                // No byte in any place makes the reader panic.
                let _ = decode_fetch_response(damaged.into());
            }
        }
    }
}
