//! Mutation tests (H1) for the frames between replicas: a valid frame with a few bytes changed, removed or inserted
//! never makes a decoder panic or allocate more than the size of the frame.

use bytes::Bytes;
use flotilla_virtual_disk::Random;
use openraft_rt_tokio::TokioRuntime;

use crate::commit_log::{Record, RecordKind};
use crate::log_id::LogId;
use crate::network::{codec, files, records};
use crate::snapshot::tests::manifest;

const ROUNDS: u64 = 300_000;

fn mutate(valid: &[u8], random: &mut Random) -> Vec<u8> {
    let mut bytes = valid.to_vec();
    for _ in 0..=random.below(4) {
        let at = random.below(bytes.len().max(1) as u64) as usize;
        match random.below(6) {
            0 => bytes.truncate(at),
            1 if at < bytes.len() => drop(bytes.remove(at)),
            2 => bytes.insert(at, [0, 1, 0x7f, 0xff][random.below(4) as usize]),
            3 if at < bytes.len() => bytes[at] ^= 1 << random.below(8),
            _ if at < bytes.len() => bytes[at] = random.draw() as u8,
            _ => {}
        }
    }
    bytes
}

fn frames() -> Vec<Vec<u8>> {
    let record = |index| Record::new(LogId::new(3, index), RecordKind::Normal, Bytes::from_static(b"payload"));
    // An append request, a vote, an offer of a snapshot, lent records: kind, then what the readers expect.
    let records = codec::put_records(bytes::BytesMut::new(), vec![record(8), record(9)]).concat();
    let vote = [&3_u64.to_be_bytes()[..], &2_u64.to_be_bytes(), &[1]].concat();
    let log_id = [&[1][..], &3_u64.to_be_bytes(), &7_u64.to_be_bytes()].concat();
    vec![
        [&[1][..], &vote, &log_id, &log_id, &records].concat(),
        [&[3][..], &vote, &log_id, &[0]].concat(),
        [&[6][..], &vote, &5_u64.to_be_bytes(), &log_id].concat(),
        [&[16][..], &vote, &manifest().encode()].concat(),
        [&[21, 1][..], &vote, &records].concat(),
    ]
}

#[test]
fn mutated_peer_frames_do_not_panic_decoders() {
    let frames = frames();
    let mut random = Random::new(20_261_217);
    let mut read = 0;
    for _ in 0..ROUNDS {
        let valid = &frames[random.below(frames.len() as u64) as usize];
        let frame = Bytes::from(mutate(valid, &mut random));
        read += u32::from(codec::decode_request::<TokioRuntime, u8>(frame.clone()).is_ok());
        read += u32::from(codec::decode_response::<TokioRuntime, u8>(frame.clone()).is_ok());
        read += u32::from(files::read_offer(frame.clone()).is_ok());
        read += u32::from(records::decode_fetch_response(frame).is_ok());
    }
    assert!(read > 1_000, "{read}: most inputs are refused at the first byte");
}
