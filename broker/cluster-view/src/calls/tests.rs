use std::net::Ipv4Addr;

use super::*;
use crate::replies::tests::request;

fn forwarded(request: &RemotingCommand) -> ForwardedRequest<'_> {
    ForwardedRequest {
        group: 7,
        waits: true,
        mark: Some(ForwardMark {
            ingress: 5,
            sequence: 6,
            part: 0,
            repeated: true,
        }),
        client: SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 9), 40_000),
        store_host: SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 2), 10_911),
        ingress: "n2",
        request: Cow::Borrowed(request),
    }
}

/// Checks that a call begins with `head`, and is decoded only if it is complete. Returns its bytes.
#[track_caller]
fn check_encoding(call: PeerCall<'_>, head: &[u8]) -> Bytes {
    let bytes = call.encode();
    assert_eq!(&bytes[..head.len()], head, "as release 0.1.0 writes it");
    assert_eq!(PeerCall::decode(&bytes), Some(call));
    for end in 0..bytes.len() {
        assert_eq!(PeerCall::decode(&bytes.slice(..end)), None, "cut at {end}");
    }
    bytes
}

/// As release 0.1.0 writes and reads them.
#[test]
fn the_bytes_are_those_of_released_nodes() {
    let look = |client| {
        let action = ClientAction::Probe;
        PeerCall::ToClient(ClientRequest { client, action })
    };
    let calls: [(PeerCall<'_>, &[u8]); 15] = [
        (PeerCall::AliveMembers, b"\x02"),
        (PeerCall::Report { details: true }, b"\x30\x01"),
        (
            PeerCall::Announces {
                client_id: "c1",
                consumer_group: "G",
            },
            b"\x03\0\x02c1\0\x01G",
        ),
        (PeerCall::MembersChanged { consumer_group: "G" }, b"\x04G"),
        (PeerCall::HasEpoch(258), b"\x05\0\0\0\0\0\0\x01\x02"),
        (
            PeerCall::HasTopic {
                group: 3,
                version: 9,
                topic: "T",
            },
            b"\x06\0\x03\0\0\0\0\0\0\0\x09T",
        ),
        (PeerCall::Step { group: 3, step: b"xy" }, b"\x07\0\x03xy"),
        (PeerCall::RelayedStep { group: 3, step: b"xy" }, b"\x08\0\x03xy"),
        (PeerCall::Metadata { since: 258 }, b"\x09\0\0\0\0\0\0\x01\x02"),
        (look(ClientSelector::Producer("PG")), b"\x14\0\0\x02PG\0\0\0\0\0\0\0"),
        (look(ClientSelector::Client("c")), b"\x14\x01\0\0\0\x01c\0\0\0\0\0"),
        (
            look(ClientSelector::Member("CG", "c")),
            b"\x14\x02\0\x02CG\0\x01c\0\0\0\0\0",
        ),
        (PeerCall::Subscriptions { consumer_group: "G" }, b"\x15G"),
        (
            PeerCall::RedirectPulls {
                consumer_group: "G",
                topic: "T",
                offsets: b"xy",
            },
            b"\x31\0\x01G\0\x01Txy",
        ),
        (
            PeerCall::Pullers {
                consumer_group: "G",
                suspects: b"xy",
            },
            b"\x32\0\x01Gxy",
        ),
    ];
    for (call, bytes) in calls {
        assert_eq!(call.encode(), bytes, "{call:?}");
        assert_eq!(PeerCall::decode(&Bytes::from_static(bytes)), Some(call));
    }
}

#[test]
fn a_request_survives_its_hop() {
    let request = request();
    let head = b"\x01\0\x07\x01\x02\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x06\x0a\0\0\x09\x9c\x40\x0a\0\0\x02\x2a\x9f\x02n2";
    let mut unknown = check_encoding(PeerCall::Request(forwarded(&request)), head).to_vec();
    unknown[4] = 3;
    assert_eq!(PeerCall::decode(&unknown.into()), None, "a mark of a later release");
}

#[test]
fn requests_for_clients_and_of_parts_survive_their_way() {
    let request = request();
    let asked = || Cow::Borrowed(&request);
    for (action, head) in [
        (ClientAction::Push(asked()), b"\x14\x01\0\0\0\x01c\x01\0\0\0\0"),
        (
            ClientAction::Call(asked(), Duration::from_millis(1_500)),
            b"\x14\x01\0\0\0\x01c\x02\0\0\x05\xdc",
        ),
    ] {
        let client = ClientSelector::Client("c");
        check_encoding(PeerCall::ToClient(ClientRequest { client, action }), head);
    }
    let part = PeerCall::Part(Cow::Borrowed(&request));
    assert_eq!(PeerCall::decode(&part.encode()), Some(part));
}

#[test]
fn questions_about_history_survive_their_way() {
    for (about, bytes) in [
        (HistoryScope::Node, &b"\x17\0\0\0\0\0\0\x01\x02\0"[..]),
        (HistoryScope::Topic("T"), b"\x17\0\0\0\0\0\0\x01\x02\x01T"),
        (HistoryScope::ConsumerGroup("CG"), b"\x17\0\0\0\0\0\0\x01\x02\x02CG"),
    ] {
        let call = PeerCall::History { about, since_ms: 258 };
        assert_eq!(call.encode(), bytes, "{call:?}");
        assert_eq!(PeerCall::decode(&Bytes::from_static(bytes)), Some(call));
    }
}

#[test]
fn what_is_unknown_is_not_understood() {
    for bytes in [
        &b""[..],
        b"\0",
        b"\x0a",
        b"\x17\0\0\0\0\0\0\0\0\x03",
        b"\x18",
        b"\xff",
        b"\x05\0",
        b"\x04\xff",
        b"\x14\x03\0\0\0\0\0\0\0\0\0",
    ] {
        assert_eq!(PeerCall::decode(&Bytes::from_static(bytes)), None, "{bytes:?}");
    }
}
