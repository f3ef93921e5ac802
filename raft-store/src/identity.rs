//! Identifies the Raft group that a file, a record or a connection belongs to.

use std::fmt;

/// The identity of a Raft group. It is stored in every log file header, seeds every record checksum and is exchanged in
/// every handshake, so that foreign volumes, foreign peers and files of an older incarnation are always detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct GroupIdentity {
    /// The cluster id, generated at bootstrap.
    pub cluster: [u8; 16],
    /// The Raft group's number within the cluster; never reused.
    pub group: u32,
    /// The incarnation, which distinguishes a re-created group from an earlier one with the same number.
    pub creation: u64,
}

impl GroupIdentity {
    /// Length of [`GroupIdentity::to_bytes`].
    pub const BYTES: usize = 28;

    /// cluster: 16 | group: 4 | creation: 8, big-endian.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..16].copy_from_slice(&self.cluster);
        bytes[16..20].copy_from_slice(&self.group.to_be_bytes());
        bytes[20..].copy_from_slice(&self.creation.to_be_bytes());
        bytes
    }

    /// The inverse of [`GroupIdentity::to_bytes`].
    pub fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        let mut cluster = [0; 16];
        cluster.copy_from_slice(&bytes[..16]);
        Self {
            cluster,
            group: u32::from_be_bytes([bytes[16], bytes[17], bytes[18], bytes[19]]),
            creation: u64::from_be_bytes([
                bytes[20], bytes[21], bytes[22], bytes[23], bytes[24], bytes[25], bytes[26], bytes[27],
            ]),
        }
    }
}

impl fmt::Display for GroupIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for byte in &self.cluster[..4] {
            write!(f, "{byte:02x}")?;
        }
        write!(f, "/{}@{}", self.group, self.creation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_round_trips() {
        let identity = GroupIdentity {
            cluster: [7; 16],
            group: 3,
            creation: u64::MAX - 1,
        };
        assert_eq!(GroupIdentity::from_bytes(identity.to_bytes()), identity);
    }
}
