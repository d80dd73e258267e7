//! Irregular LZ4 payloads. Earlier versions acknowledged some of them, so they must be readable.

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

/// Returns `PLAIN` with another payload.
fn batch_with(parts: &[&[u8]]) -> Vec<u8> {
    let mut batch = [&PLAIN[..HEADER_BYTES], &parts.concat()].concat();
    let length = i32::try_from(batch.len() - 12).unwrap();
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[22] |= Compression::Lz4.code();
    reseal(&mut batch);
    batch
}

fn read(batch: &[u8]) -> Result<Vec<u8>, BatchError> {
    BatchView::parse(batch)?.payload(LIMIT).map(Cow::into_owned)
}

#[track_caller]
fn assert_refused_but_readable(parts: &[&[u8]]) {
    let batch = batch_with(parts);
    assert!(produced(&BatchView::parse(&batch).unwrap()).is_err(), "{parts:?}");
    assert_eq!(read(&batch).as_deref(), Ok(records()), "{parts:?}");
}

#[test]
fn blocks_may_end_anywhere() {
    for place in 1..records().len() {
        let (first, second) = records().split_at(place);
        let batch = batch_with(&[FRAME_HEAD, &stored(first), &stored(second), END_MARK]);
        assert_eq!(produced(&BatchView::parse(&batch).unwrap()), Ok(records().len()));
        assert_eq!(read(&batch).as_deref(), Ok(records()));
    }
}

#[test]
fn empty_block_or_second_frame_is_refused_but_stays_readable() {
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
fn empty_block_in_place_of_the_end_mark_is_refused_but_stays_readable() {
    for end in [EMPTY_COMPRESSED, EMPTY_STORED] {
        assert_refused_but_readable(&[FRAME_HEAD, &stored(records()), end]);
    }
}

#[test]
fn empty_block_with_a_checksum_is_refused_but_stays_readable() {
    let info = FrameInfo::new().block_checksums(true);
    let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(records()).unwrap();
    let frame = encoder.finish().unwrap();
    let blocks = frame.strip_suffix(END_MARK).unwrap();
    assert_refused_but_readable(&[blocks, EMPTY_STORED, &0x02cc_5d05_u32.to_le_bytes()]);
}

#[test]
fn other_bytes_after_the_frame_are_malformed() {
    for extra in 1..12 {
        let batch = batch_with(&[FRAME_HEAD, &stored(records()), END_MARK, &vec![7; extra]]);
        assert_eq!((refusal(&batch), read(&batch)), (MALFORMED, Err(MALFORMED)), "{extra}");
    }
}

#[test]
fn number_of_frames_is_limited() {
    let with_empty_frames = |count| {
        let empty = [FRAME_HEAD, END_MARK].concat().repeat(count);
        read(&batch_with(&[&empty, FRAME_HEAD, &stored(records()), END_MARK]))
    };
    assert_eq!(with_empty_frames(GAPS_MAX).as_deref(), Ok(records()));
    assert_eq!(with_empty_frames(GAPS_MAX + 1), Err(MALFORMED));
}
