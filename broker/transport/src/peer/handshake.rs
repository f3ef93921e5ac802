//! Implements the handshake that opens a connection between processes.
//!
//! ```text
//! dialler:  magic "FLTP" | form: u16 | purpose: u8 | group identity: 28 | replica: u64 | from: u8 length, bytes | to: u8 length, bytes
//! listener: status: u8, 0 is accepted | text: u8 length, bytes (the reason for a rejection)
//! in form 2 both append:  oldest: u32 | newest: u32 | version: u8 length, bytes | more: u16 length, bytes
//! the dialler's `more`:   nothing, or volume id: u8 length, bytes
//! ```
//!
//! The first release supports only form 1. In form 2 both sides send their version and the feature levels that they
//! support, so that they can use the highest common one; this release ignores whatever newer ones add to `more`. A
//! dialler uses form 2 once the cluster's feature level allows it, or after form 1 was rejected, since it may not know
//! yet that the level was raised.
//!
//! `replica` is the intended replica; any other replica at that address rejects the connection. Calls belong to no Raft
//! group, so their identity names only the cluster. A dialler that has not joined a cluster sends no cluster id. One
//! that knows an address but no name leaves `to` empty. Nodes accept that only from an empty controller, which does both.

use std::fmt;
use std::io;

use flotilla_controller::features::BinaryVersion;
use flotilla_raft_store::identity::GroupIdentity;
use flotilla_raft_store::transport::Purpose;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const MAGIC: [u8; 4] = *b"FLTP";
/// The handshake forms without and with version information.
pub const FORMS: [u16; 2] = [1, 2];
/// The purpose byte of calls; raft-store's purposes count from 0.
const CALLS: u8 = 16;

/// The purpose of a connection between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    /// A connection of a Raft group.
    Raft(Purpose),
    /// Requests from node to node.
    Calls,
}

impl Channel {
    fn to_byte(self) -> u8 {
        match self {
            Self::Raft(purpose) => purpose.to_byte(),
            Self::Calls => CALLS,
        }
    }

    fn from_byte(byte: u8) -> Option<Self> {
        if byte == CALLS {
            Some(Self::Calls)
        } else {
            Purpose::from_byte(byte).map(Self::Raft)
        }
    }

    /// Returns the name used in metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Raft(Purpose::Append) => "append",
            Self::Raft(Purpose::Control) => "control",
            Self::Raft(Purpose::Files) => "files",
            Self::Raft(Purpose::Records) => "records",
            Self::Calls => "calls",
        }
    }
}

/// Why a connection was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeRefusal {
    /// Not the peer protocol.
    Magic,
    /// An unsupported protocol version or purpose.
    Version,
    /// Another cluster.
    Cluster,
    /// Another Raft group, or another creation of it.
    Group,
    /// The dialler is not a member.
    Stranger,
    /// Meant for another node.
    Address,
    /// The intended replica of the Raft group no longer exists.
    Replica,
    /// This node is not ready yet; retry.
    NotReady,
    /// Too many connections.
    Limit,
    /// The dialler does not support the cluster's feature level, or did not send the levels that it supports.
    Level {
        /// The cluster's feature level.
        level: u32,
        /// The highest level that the dialler supports.
        newest: u32,
    },
    /// The dialler does not use TLS.
    Plain,
    /// The dialler's volume is banned.
    Banned,
}

impl HandshakeRefusal {
    const ALL: [Self; 12] = [
        Self::Magic,
        Self::Version,
        Self::Cluster,
        Self::Group,
        Self::Stranger,
        Self::Address,
        Self::Replica,
        Self::NotReady,
        Self::Limit,
        Self::Level { level: 0, newest: 0 },
        Self::Plain,
        Self::Banned,
    ];

    fn to_byte(self) -> u8 {
        let kind = std::mem::discriminant(&self);
        Self::ALL
            .iter()
            .position(|refusal| std::mem::discriminant(refusal) == kind)
            .map_or(u8::MAX, |index| index as u8 + 1)
    }

    fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.get(usize::from(byte).checked_sub(1)?).copied()
    }

    /// Returns the metric label value.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Magic => "magic",
            Self::Version => "version",
            Self::Cluster => "cluster",
            Self::Group => "group",
            Self::Stranger => "stranger",
            Self::Address => "address",
            Self::Replica => "replica",
            Self::NotReady => "not_ready",
            Self::Limit => "limit",
            Self::Level { .. } => "level",
            Self::Plain => "plain",
            Self::Banned => "banned",
        }
    }
}

impl fmt::Display for HandshakeRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Level { level, newest } => {
                let version = env!("CARGO_PKG_VERSION");
                return write!(
                    f,
                    "the cluster is at feature level {level}, but the connecting process supports levels up to {newest}; \
                     use version {version}"
                );
            }
            Self::Magic => "not a peer connection",
            Self::Version => "unsupported peer protocol version or connection purpose",
            Self::Cluster => "another cluster",
            Self::Group => "another Raft group",
            Self::Stranger => "not a member of this cluster",
            Self::Address => "this address belongs to another node",
            Self::Replica => "another replica of the Raft group",
            Self::NotReady => "not ready yet",
            Self::Limit => "too many connections",
            Self::Banned => "the volume of the connecting process is banned; start it with an empty data directory",
            Self::Plain => "peers must use TLS; set `tls.peers` and configure a certificate of this cluster",
        };
        f.write_str(text)
    }
}

/// The handshake request that the dialler sends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The purpose of the connection.
    pub channel: Channel,
    /// Which cluster and Raft group the dialler belongs to.
    pub identity: GroupIdentity,
    /// The Raft id of the intended replica; 0 for calls.
    pub replica: u64,
    /// The dialler's name.
    pub from: String,
    /// The name of the intended node.
    pub to: String,
    /// The dialler's version. `None` from the first release, and from a process that is still at that feature level.
    pub program: Option<BinaryVersion>,
    /// The id of the dialler's volume, or empty. It is sent only with `program`.
    pub volume: String,
}

/// The error that a rejected dialler gets.
#[derive(Debug, thiserror::Error)]
#[error("refused by {by}: {text}")]
struct RefusedError {
    refusal: Option<HandshakeRefusal>,
    by: String,
    text: String,
}

/// Returns true if the dialler was rejected because of its version, or for not sending it.
pub(super) fn is_refused_for_level(error: &io::Error) -> bool {
    matches!(refusal_of(error), Some(HandshakeRefusal::Level { .. }))
}

/// Returns the reason if the error is a rejected handshake.
pub(super) fn refusal_of(error: &io::Error) -> Option<HandshakeRefusal> {
    error.get_ref()?.downcast_ref::<RefusedError>()?.refusal
}

impl Hello {
    /// Rejects a dialler that does not support the cluster's feature level. Level 0 means that there is none yet.
    pub fn check_level(&self, level: u32) -> Result<(), HandshakeRefusal> {
        let program = self.program.clone().unwrap_or_default();
        if level == 0 || program.works_with(level) {
            return Ok(());
        }
        let newest = program.newest;
        Err(HandshakeRefusal::Level { level, newest })
    }

    /// Sends the handshake and waits for the response. Returns the peer's version if versions were exchanged.
    pub async fn send<S: AsyncRead + AsyncWrite + Unpin>(&self, stream: &mut S) -> io::Result<Option<BinaryVersion>> {
        let mut bytes = Vec::with_capacity(96);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&FORMS[usize::from(self.program.is_some())].to_be_bytes());
        bytes.push(self.channel.to_byte());
        bytes.extend_from_slice(&self.identity.to_bytes());
        bytes.extend_from_slice(&self.replica.to_be_bytes());
        put_text(&mut bytes, &self.from);
        put_text(&mut bytes, &self.to);
        if let Some(program) = &self.program {
            put_program(&mut bytes, program, &self.volume);
        }
        stream.write_all(&bytes).await?;
        let status = stream.read_u8().await?;
        let text = read_text(stream).await?;
        match (status, HandshakeRefusal::from_byte(status)) {
            (0, _) if self.program.is_some() => read_program(stream).await.map(|(program, _)| Some(program)),
            (0, _) => Ok(None),
            (_, Some(HandshakeRefusal::NotReady)) => Err(io::Error::new(
                io::ErrorKind::ConnectionRefused,
                "peer is not ready yet",
            )),
            (_, refusal) => {
                let by = self.to.clone();
                Err(io::Error::new(
                    io::ErrorKind::PermissionDenied,
                    RefusedError { refusal, by, text },
                ))
            }
        }
    }

    /// Reads a handshake request. An invalid one yields the inner `Err`.
    pub async fn receive<S: AsyncRead + Unpin>(stream: &mut S) -> io::Result<Result<Self, HandshakeRefusal>> {
        let mut head = [0; 7 + GroupIdentity::BYTES + 8];
        stream.read_exact(&mut head[..4]).await?;
        if head[..4] != MAGIC {
            return Ok(Err(HandshakeRefusal::Magic));
        }
        stream.read_exact(&mut head[4..]).await?;
        let from = read_text(stream).await?;
        let to = read_text(stream).await?;
        let (program, volume) = match u16::from_be_bytes([head[4], head[5]]) {
            form if form == FORMS[0] => (None, String::new()),
            form if form == FORMS[1] => {
                let (program, more) = read_program(stream).await?;
                (Some(program), read_text(&mut more.as_slice()).await.unwrap_or_default())
            }
            _ => return Ok(Err(HandshakeRefusal::Version)),
        };
        let Some(channel) = Channel::from_byte(head[6]) else {
            return Ok(Err(HandshakeRefusal::Version));
        };
        let mut identity = [0; GroupIdentity::BYTES];
        identity.copy_from_slice(&head[7..7 + GroupIdentity::BYTES]);
        let mut replica = [0; 8];
        replica.copy_from_slice(&head[7 + GroupIdentity::BYTES..]);
        Ok(Ok(Self {
            channel,
            identity: GroupIdentity::from_bytes(identity),
            replica: u64::from_be_bytes(replica),
            from,
            to,
            program,
            volume,
        }))
    }
}

/// Sends the handshake response: accepts the dialler of the given hello, or rejects it.
pub async fn respond<S: AsyncWrite + Unpin>(
    stream: &mut S,
    verdict: Result<&Hello, HandshakeRefusal>,
) -> io::Result<()> {
    let mut bytes = Vec::with_capacity(48);
    match verdict {
        Ok(hello) => {
            bytes.push(0);
            put_text(&mut bytes, "");
            if hello.program.is_some() {
                put_program(&mut bytes, &BinaryVersion::own(), "");
            }
        }
        Err(refusal) => {
            bytes.push(refusal.to_byte());
            put_text(&mut bytes, &refusal.to_string());
        }
    }
    stream.write_all(&bytes).await
}

fn put_text(bytes: &mut Vec<u8>, text: &str) {
    let length = text.len().min(usize::from(u8::MAX));
    bytes.push(length as u8);
    bytes.extend_from_slice(&text.as_bytes()[..length]);
}

fn put_program(bytes: &mut Vec<u8>, program: &BinaryVersion, volume: &str) {
    bytes.extend_from_slice(&program.oldest.to_be_bytes());
    bytes.extend_from_slice(&program.newest.to_be_bytes());
    put_text(bytes, &program.version);
    let mut more = Vec::new();
    if !volume.is_empty() {
        put_text(&mut more, volume);
    }
    bytes.extend_from_slice(&(more.len() as u16).to_be_bytes());
    bytes.extend_from_slice(&more);
}

/// Returns the version and the `more` field.
async fn read_program<S: AsyncRead + Unpin>(stream: &mut S) -> io::Result<(BinaryVersion, Vec<u8>)> {
    let (oldest, newest) = (stream.read_u32().await?, stream.read_u32().await?);
    let version = read_text(stream).await?;
    let mut more = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut more).await?;
    let program = BinaryVersion {
        version,
        oldest,
        newest,
    };
    Ok((program, more))
}

async fn read_text<S: AsyncRead + Unpin>(stream: &mut S) -> io::Result<String> {
    let length = stream.read_u8().await?;
    let mut bytes = vec![0; usize::from(length)];
    stream.read_exact(&mut bytes).await?;
    String::from_utf8(bytes).map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "name is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use proptest::prelude::*;

    use super::*;

    fn hello(channel: Channel) -> Hello {
        let identity = GroupIdentity {
            cluster: [3; 16],
            group: 1,
            creation: 1,
        };
        Hello {
            channel,
            identity,
            replica: 7,
            from: "n1".into(),
            to: "n2".into(),
            program: None,
            volume: String::new(),
        }
    }

    fn introduced(channel: Channel) -> Hello {
        Hello {
            program: Some(BinaryVersion::own()),
            ..hello(channel)
        }
    }

    #[tokio::test]
    async fn hello_round_trips() {
        for sent in [
            hello(Channel::Calls),
            hello(Channel::Raft(Purpose::Append)),
            introduced(Channel::Raft(Purpose::Files)),
            Hello {
                volume: "v1".to_owned(),
                ..introduced(Channel::Calls)
            },
        ] {
            let (mut dialler, mut listener) = tokio::io::duplex(256);
            let expected = sent.clone();
            let dialled = tokio::spawn(async move { sent.send(&mut dialler).await });
            assert_eq!(Hello::receive(&mut listener).await.unwrap(), Ok(expected.clone()));
            respond(&mut listener, Ok(&expected)).await.unwrap();
            assert_eq!(dialled.await.unwrap().unwrap(), expected.program);
        }
    }

    /// What the first release writes and reads.
    #[test]
    fn hello_without_binary_version_matches_first_release_encoding() {
        let mut expected = b"FLTP\0\x01\x10".to_vec();
        expected.extend_from_slice(&hello(Channel::Calls).identity.to_bytes());
        expected.extend_from_slice(b"\0\0\0\0\0\0\0\x07\x02n1\x02n2");
        assert_eq!(written(&hello(Channel::Calls)), expected);
        let mut answered = Vec::new();
        let welcome = hello(Channel::Calls);
        respond(&mut answered, Ok(&welcome)).now_or_never().unwrap().unwrap();
        assert_eq!(answered, [0, 0]);
    }

    #[test]
    fn hello_extension_from_newer_release_is_ignored() {
        let mut bytes = written(&introduced(Channel::Calls));
        bytes.truncate(bytes.len() - 2);
        bytes.extend_from_slice(b"\0\x03new");
        assert_eq!(received(&bytes), Some(Ok(introduced(Channel::Calls))));
    }

    #[test]
    fn peer_without_support_for_feature_level_is_rejected() {
        let (silent, introduced) = (hello(Channel::Calls), introduced(Channel::Calls));
        let own = BinaryVersion::own();
        assert_eq!(silent.check_level(0), Ok(()));
        assert_eq!(silent.check_level(1), Ok(()));
        assert_eq!(
            silent.check_level(2),
            Err(HandshakeRefusal::Level { level: 2, newest: 1 })
        );
        assert_eq!(introduced.check_level(own.newest), Ok(()));
        let (level, newest) = (own.newest + 1, own.newest);
        let refusal = introduced.check_level(level).unwrap_err();
        assert_eq!(refusal, HandshakeRefusal::Level { level, newest });
        assert!(refusal.to_string().len() < usize::from(u8::MAX), "{refusal}");
    }

    #[tokio::test]
    async fn handshake_refusal_reports_reason() {
        let (mut dialler, mut listener) = tokio::io::duplex(256);
        let dialled = tokio::spawn(async move { hello(Channel::Calls).send(&mut dialler).await });
        Hello::receive(&mut listener).await.unwrap().unwrap();
        respond(&mut listener, Err(HandshakeRefusal::Cluster)).await.unwrap();
        let error = dialled.await.unwrap().unwrap_err();
        assert!(error.to_string().contains("another cluster"), "{error}");
    }

    #[tokio::test]
    async fn non_peer_protocol_is_rejected_as_bad_magic() {
        let (mut dialler, mut listener) = tokio::io::duplex(256);
        dialler.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
        assert_eq!(
            Hello::receive(&mut listener).await.unwrap(),
            Err(HandshakeRefusal::Magic)
        );
    }

    /// What `bytes` say, where nothing more will come.
    fn received(mut bytes: &[u8]) -> Option<Result<Hello, HandshakeRefusal>> {
        Hello::receive(&mut bytes).now_or_never().expect("all is there").ok()
    }

    /// What a dialler writes.
    fn written(hello: &Hello) -> Vec<u8> {
        let (mut bytes, mut welcome) = (Vec::new(), Vec::new());
        respond(&mut welcome, Ok(hello)).now_or_never().unwrap().unwrap();
        let mut stream = tokio::io::join(&welcome[..], &mut bytes);
        hello.send(&mut stream).now_or_never().expect("all is there").unwrap();
        bytes
    }

    /// The same without what later releases may add.
    fn known(hello: &Hello) -> Vec<u8> {
        let mut bytes = written(&Hello {
            volume: String::new(),
            ..hello.clone()
        });
        if hello.program.is_some() {
            bytes.truncate(bytes.len() - 2);
        }
        bytes
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_parse_as_hello_or_are_rejected(
            start in prop::sample::select(vec![&b""[..], b"FLTP", b"FLTP\0\x01", b"FLTP\0\x01\x10", b"FLTP\0\x02\x10"]),
            rest in prop::collection::vec(any::<u8>(), 0..600),
        ) {
            let bytes = [start, &rest].concat();
            let magic = bytes.starts_with(b"FLTP");
            match received(&bytes) {
                Some(Ok(hello)) => prop_assert!(bytes.starts_with(&known(&hello))),
                Some(Err(refusal)) => {
                    prop_assert_eq!(refusal, if magic { HandshakeRefusal::Version } else { HandshakeRefusal::Magic });
                }
                None => prop_assert!(magic || bytes.len() < 4),
            }
        }

        #[test]
        fn corrupted_hello_is_rejected_or_reencodes_to_same_bytes(
            damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        ) {
            let mut bytes = written(&hello(Channel::Calls));
            for (place, byte) in damage {
                let place = place.index(bytes.len());
                bytes[place] = byte;
            }
            if let Some(Ok(hello)) = received(&bytes) {
                prop_assert!(bytes.starts_with(&known(&hello)));
            }
        }
    }

    #[test]
    fn truncated_hello_is_not_parsed() {
        for sent in [hello(Channel::Calls), introduced(Channel::Calls)] {
            let bytes = written(&sent);
            for end in 0..bytes.len() {
                assert_eq!(received(&bytes[..end]), None, "cut at {end}");
            }
            assert_eq!(received(&bytes), Some(Ok(sent)));
        }
    }

    #[test]
    fn refusal_codes_round_trip() {
        for refusal in HandshakeRefusal::ALL {
            assert_eq!(HandshakeRefusal::from_byte(refusal.to_byte()), Some(refusal));
        }
        assert_eq!(HandshakeRefusal::from_byte(0), None);
    }
}
