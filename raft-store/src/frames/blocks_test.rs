use flotilla_virtual_disk::Random;

use super::*;

fn noise(random: &mut Random, bytes: usize) -> Bytes {
    (0..bytes).map(|_| random.draw() as u8).collect()
}

/// A frame of which about a third is incompressible.
fn text(random: &mut Random, bytes: usize) -> Bytes {
    let repeated = b"topic=orders;".iter().cycle().take(bytes - bytes / 3);
    repeated.copied().chain(noise(random, bytes / 3)).collect()
}

fn packed(frames: &[Bytes]) -> Bytes {
    BlockPacker::default().pack(frames.iter(), BytesMut::with_capacity)
}

/// A payload of the given blocks: their end slot, first slot, plain length and data. Its checksums are valid.
fn assembled(blocks: &[(u16, u16, usize, &[u8])]) -> Bytes {
    let (mut payload, mut stored) = (vec![MARK], Vec::new());
    payload.put_u16(blocks.len() as u16);
    for (end_slot, first_slot, plain_bytes, data) in blocks {
        let start = stored.len();
        stored.put_u16(*first_slot);
        stored.put_u32(*plain_bytes as u32);
        stored.put_slice(data);
        payload.put_u16(*end_slot);
        payload.put_u32(stored.len() as u32);
        payload.put_u32(crc32c::crc32c(&stored[start..]));
    }
    payload.put_u32(crc32c::crc32c(&payload));
    [payload, stored].concat().into()
}

#[test]
fn every_frame_is_readable_from_full_payload_and_from_its_block() {
    let (mut random, mut packer) = (Random::new(1), BlockPacker::default());
    for case in 0..300 {
        let frames: Vec<Bytes> = (0..random.below(60))
            .map(|_| {
                let bytes = [0, 40, 400, 6_000][random.below(4) as usize];
                let bytes = random.below(bytes + 1) as usize;
                [noise, text][random.below(1 + case % 2) as usize](&mut random, bytes)
            })
            .collect();
        let payload = packer.pack(frames.iter(), BytesMut::with_capacity);
        let parsed = Frames::parse(payload.clone()).unwrap();
        assert_eq!(parsed.iter().collect::<Vec<_>>(), frames);
        assert_eq!(parsed.slices().collect::<Vec<_>>(), frames);
        assert_eq!(parsed.block_of(frames.len()), None);
        for (slot, frame) in frames.iter().enumerate() {
            if let Some(block) = parsed.block_of(slot) {
                let block = BlockRef::from_bytes(&block.to_bytes());
                let decoded = block.decode(&payload.slice(block.range())).unwrap();
                assert_eq!(decoded.get(slot).as_ref(), Some(frame));
            }
        }
    }
}

#[test]
fn payload_layout_matches_documented_format() {
    let mut expected = b"\x82\0\x02".to_vec();
    expected.extend(b"\0\x01\0\0\0\x0c");
    expected.put_u32(crc32c::crc32c(b"\0\0\0\0\0\x06\0\0\0\x02ab"));
    expected.extend(b"\0\x02\0\0\0\x21");
    // An LZ4 block: five literals, a match of fifteen bytes at distance one, and six literals.
    let second = b"\0\x01\0\0\0\x1a\x5b\0\0\0\x16c\x01\0\x60cccccc";
    expected.put_u32(crc32c::crc32c(second));
    expected.put_u32(crc32c::crc32c(&expected));
    expected.extend(b"\0\0\0\0\0\x06\0\0\0\x02ab".iter().chain(second));
    let frames = Frames::parse(expected.into()).unwrap();
    assert_eq!(frames.slices().collect::<Vec<_>>(), [b"ab".as_slice(), &[b'c'; 22]]);
}

#[test]
fn blocks_have_about_the_same_stored_size_however_well_they_compress() {
    let mut random = Random::new(2);
    for make in [noise, text] {
        let frames: Vec<Bytes> = (0..500).map(|_| make(&mut random, 300)).collect();
        let payload = packed(&frames);
        let table = BlockTable::parse(&payload, payload.len()).unwrap();
        for number in 2..table.blocks() - 1 {
            let bytes = table.block(number).range().len();
            assert!((BLOCK_BYTES * 3 / 4..BLOCK_BYTES * 5 / 4).contains(&bytes), "{bytes}");
        }
    }
    let payload = packed(&vec![Bytes::from(vec![0; 300]); 500]);
    let block = Frames::parse(payload.clone()).unwrap().block_of(400).unwrap();
    assert!(block.decode(&payload.slice(block.range())).unwrap().bytes_len() <= SHARED_PLAIN_BYTES_MAX);
}

#[test]
fn incompressible_frames_are_stored_uncompressed_and_read_zero_copy() {
    let mut random = Random::new(3);
    let frames: Vec<Bytes> = (0..20).map(|_| noise(&mut random, 1_024)).collect();
    let payload = packed(&frames);
    assert!(payload.len() < 20 * 1_040, "{}", payload.len());
    let frame = Frames::parse(payload.clone()).unwrap().get(19).unwrap();
    assert!(payload.as_ptr_range().contains(&frame.as_ptr()));
    assert_eq!(packed(&frames[..1]), crate::frames::pack(&frames[..1]));
}

#[test]
fn maximum_size_entry_of_zeros_round_trips() {
    let frames = [Bytes::from(vec![0; FRAMES_BYTES_MAX])];
    let parsed = Frames::parse(packed(&frames)).unwrap();
    assert!(parsed.get(0).as_ref() == Some(&frames[0]));
}

#[test]
fn truncated_payload_is_rejected_and_bit_flips_do_not_panic() {
    let mut random = Random::new(4);
    let frames: Vec<Bytes> = (0..20).map(|_| text(&mut random, 400)).collect();
    let payload = packed(&frames);
    for at in 0..payload.len() {
        assert!(Frames::parse(payload.slice(..at)).is_err(), "cut at {at}");
        let mut changed = payload.to_vec();
        changed[at] ^= 1 << (at % 8);
        let parsed = Frames::parse(changed.into());
        assert!(parsed.is_err() || parsed.is_ok_and(|parsed| parsed.iter().count() == frames.len()));
    }
}

#[test]
fn invalid_sizes_and_inconsistent_slots_are_rejected() {
    let one = b"\0\0\0\x01a".as_slice();
    assert!(Frames::parse(assembled(&[(1, 0, 5, one), (2, 1, 5, one)])).is_ok());
    let half = [&(9_u32 << 20).to_be_bytes()[..], &vec![0; 9 << 20]].concat();
    let compressed = lz4_flex::block::compress(&half);
    assert!(Frames::parse(assembled(&[(1, 0, half.len(), &compressed)])).is_ok());
    let empty_frames = vec![0; LENGTH_BYTES * (FRAMES_MAX + 1)];
    for blocks in [
        &[(1, 0, half.len(), &compressed[..]), (2, 1, half.len(), &compressed)][..],
        &[(1, 0, half.len() - 1, &compressed)],
        &[(1, 0, half.len() + 1, &compressed)],
        &[(1, 0, u32::MAX as usize, one)],
        &[(1, 0, empty_frames.len(), &empty_frames)],
        &[(2, 0, 5, one), (3, 1, 5, one)],
        &[(1, 0, 5, one), (2, 2, 5, one)],
        &[(1, 0, 5, one), (3, 1, 5, one)],
        &[(1, 0, 4, &one[..4])],
    ] {
        assert!(Frames::parse(assembled(blocks)).is_err());
    }
}
