//! Encodes the persisted vote: the replica's current term and the candidate that it voted for.
//!
//! The vote is stored in a two-slot file next to the log, and is durable in both slots before any peer learns of it.
//! The log's writer orders it with appends and truncations, so it always reaches the disk before any entry of its term.
//! Only the `committed` mark may be written later, also in order. If both slots are unreadable, the replica must not
//! vote again, and opening fails.
//!
//! Value layout, big-endian: `present: 1 | term: 8 | voted for a node: 1 | node: 8 | committed: 1`. The first byte is 0
//! or 1 in the first version (see [`crate::format`]).

use bytes::{BufMut, BytesMut};

use crate::format::{Unreadable, VOTE};

/// A vote as stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoredVote {
    pub term: u64,
    /// The replica voted for in this term.
    pub node: Option<u64>,
    /// Whether a quorum granted the vote, which makes `node` the leader of the term.
    pub committed: bool,
}

const VALUE_BYTES: usize = 19;

/// Encodes the value of the vote file. `vote` is `None` before the first vote.
pub(crate) fn encode(vote: Option<StoredVote>) -> BytesMut {
    let mut out = BytesMut::with_capacity(VALUE_BYTES);
    let StoredVote { term, node, committed } = vote.unwrap_or(StoredVote {
        term: 0,
        node: None,
        committed: false,
    });
    out.put_u8(u8::from(vote.is_some()));
    out.put_u64(term);
    out.put_u8(u8::from(node.is_some()));
    out.put_u64(node.unwrap_or_default());
    out.put_u8(u8::from(committed));
    out
}

/// The inverse of [`encode`].
pub(crate) fn decode(value: &[u8]) -> Result<Option<StoredVote>, Unreadable> {
    VOTE.check_first_byte(*value.first().ok_or(Unreadable::Damaged)?)?;
    let value: &[u8; VALUE_BYTES] = value.try_into().map_err(|_| Unreadable::Damaged)?;
    if value[0] == 0 {
        return Ok(None);
    }
    let number = |at: usize| u64::from_be_bytes(value[at..at + 8].try_into().expect("eight bytes"));
    Ok(Some(StoredVote {
        term: number(1),
        node: (value[9] == 1).then(|| number(10)),
        committed: value[18] == 1,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vote_round_trips() {
        let votes = [
            None,
            Some(StoredVote {
                term: 0,
                node: None,
                committed: false,
            }),
            Some(StoredVote {
                term: u64::MAX,
                node: Some(3),
                committed: true,
            }),
        ];
        for vote in votes {
            assert_eq!(decode(&encode(vote)), Ok(vote));
        }
        assert_eq!(decode(b"\x01short"), Err(Unreadable::Damaged));
        assert_eq!(decode(b"\x82later"), Err(VOTE.newer(2).into()));
    }
}
