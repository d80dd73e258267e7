//! Irregular payloads. Earlier versions acknowledged some of them, so they must be readable.

use super::*;
use crate::compression::lz4::GAPS_MAX;

const FRAME_HEAD: &[u8] = &[0x04, 0x22, 0x4d, 0x18, 0x60, 0x40, 0x82];
const END_MARK: &[u8] = &[0; 4];
const EMPTY_STORED: &[u8] = &[0, 0, 0, 0x80];
const EMPTY_COMPRESSED: &[u8] = &[1, 0, 0, 0, 0];
const MALFORMED: BatchError = BatchError::Decompress { compression: Compression::Lz4 };

fn records() -> &'static [u8] {
    &PLAIN[HEADER_BYTES..]
}

fn stored(bytes: &[u8]) -> Vec<u8> {
    let head = u32::try_from(bytes.len()).unwrap() | 1 << 31;
    [&head.to_le_bytes(), bytes].concat()
}

fn lz4_batch(parts: &[&[u8]]) -> Vec<u8> {
    with_payload(Compression::Lz4, parts)
}

/// Returns `PLAIN` with another payload.
fn with_payload(compression: Compression, parts: &[&[u8]]) -> Vec<u8> {
    let mut batch = [&PLAIN[..HEADER_BYTES], &parts.concat()].concat();
    let length = i32::try_from(batch.len() - 12).unwrap();
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[22] |= compression.code();
    reseal(&mut batch);
    batch
}

fn read(batch: &[u8]) -> Result<Vec<u8>, BatchError> {
    BatchView::parse(batch)?.payload(LIMIT).map(Cow::into_owned)
}

#[track_caller]
fn assert_refused_but_readable(parts: &[&[u8]]) {
    let batch = lz4_batch(parts);
    assert!(produced(&BatchView::parse(&batch).unwrap()).is_err(), "{parts:?}");
    assert_eq!(read(&batch).as_deref(), Ok(records()), "{parts:?}");
}

#[test]
fn lz4_blocks_may_end_anywhere() {
    for place in 1..records().len() {
        let (first, second) = records().split_at(place);
        let batch = lz4_batch(&[FRAME_HEAD, &stored(first), &stored(second), END_MARK]);
        assert_eq!(produced(&BatchView::parse(&batch).unwrap()), Ok(records().len()));
        assert_eq!(read(&batch).as_deref(), Ok(records()));
    }
}

#[test]
fn lz4_empty_block_or_second_frame_is_refused_but_stays_readable() {
    let next_frame = [END_MARK, FRAME_HEAD].concat();
    for gap in [EMPTY_COMPRESSED, EMPTY_STORED, &next_frame] {
        for place in 1..records().len() {
            let (first, second) = records().split_at(place);
            let (first, second) = (stored(first), stored(second));
            assert_refused_but_readable(&[FRAME_HEAD, &first, gap, &second, END_MARK]);
        }
    }
}

#[test]
fn lz4_empty_block_in_place_of_the_end_mark_is_refused_but_stays_readable() {
    for end in [EMPTY_COMPRESSED, EMPTY_STORED] {
        assert_refused_but_readable(&[FRAME_HEAD, &stored(records()), end]);
    }
}

#[test]
fn lz4_empty_block_with_a_checksum_is_refused_but_stays_readable() {
    let info = FrameInfo::new().block_checksums(true);
    let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(records()).unwrap();
    let frame = encoder.finish().unwrap();
    let blocks = frame.strip_suffix(END_MARK).unwrap();
    assert_refused_but_readable(&[blocks, EMPTY_STORED, &0x02cc_5d05_u32.to_le_bytes()]);
}

#[test]
fn other_bytes_after_an_lz4_frame_are_malformed() {
    for extra in 1..12 {
        let batch = lz4_batch(&[FRAME_HEAD, &stored(records()), END_MARK, &vec![7; extra]]);
        assert_eq!((refusal(&batch), read(&batch)), (MALFORMED, Err(MALFORMED)), "{extra}");
    }
}

#[test]
fn number_of_lz4_frames_is_limited() {
    let with_empty_frames = |count| {
        let empty = [FRAME_HEAD, END_MARK].concat().repeat(count);
        read(&lz4_batch(&[&empty, FRAME_HEAD, &stored(records()), END_MARK]))
    };
    assert_eq!(with_empty_frames(GAPS_MAX).as_deref(), Ok(records()));
    assert_eq!(with_empty_frames(GAPS_MAX + 1), Err(MALFORMED));
}

#[test]
fn gzip_name_of_any_length_is_read() {
    let mut member = Vec::new();
    compression::compress(Compression::Gzip, records(), &mut member).unwrap();
    let (head, rest) = member.split_at_mut(10);
    head[3] |= 1 << 3;
    let batch = with_payload(Compression::Gzip, &[head, &vec![b'a'; 70_000], &[0], rest]);
    assert_eq!(produced(&BatchView::parse(&batch).unwrap()), Ok(records().len()));
    assert_eq!(read(&batch).as_deref(), Ok(records()));
}

/// Returns a frame with one uncompressed block.
fn zstd_frame(window_log: u8, content: &[u8]) -> Vec<u8> {
    let size = u32::try_from(content.len()).unwrap();
    let head = [0x28, 0xb5, 0x2f, 0xfd, 0x80, (window_log - 10) << 3];
    [&head[..], &size.to_le_bytes(), &(size << 3 | 1).to_le_bytes()[..3], content].concat()
}

#[test]
fn zstd_window_above_the_limit_is_refused_but_stays_readable() {
    let (first, second) = records().split_at(1);
    for (logs, is_accepted) in [([27, 27], true), ([28, 27], false), ([27, 31], false)] {
        let frames = [zstd_frame(logs[0], first), zstd_frame(logs[1], second)];
        let batch = with_payload(Compression::Zstd, &[&frames.concat()]);
        assert_eq!(read(&batch).as_deref(), Ok(records()), "{logs:?}");
        assert_eq!(produced(&BatchView::parse(&batch).unwrap()).is_ok(), is_accepted, "{logs:?}");
    }
}

#[test]
fn refused_payload_does_not_affect_the_next_one() {
    let mut decoders = Decoders::default();
    for codec in Compression::ALL {
        let mut payload = Vec::new();
        compression::compress(codec, records(), &mut payload).unwrap();
        for end in 0..payload.len() {
            for (payload, is_accepted) in [(&payload[..end], false), (&payload[..], true)] {
                let batch = with_payload(codec, &[payload]);
                let checked = BatchView::parse(&batch)
                    .and_then(|view| view.validate_produced(&mut decoders, LIMIT));
                assert_eq!(checked.is_ok(), is_accepted, "{codec}, {end}");
            }
        }
    }
}
