//! Expected bytes of our batches and of another implementation's, and property tests with damaged
//! bytes.

mod irregular;

use std::io::Write as _;

use duramen_types::{Offset, ProducerEpoch, ProducerId, Sequence, Term, Timestamp};
use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};
use proptest::prelude::*;

use super::*;
use crate::{
    BatchBuilder, BatchTime, BuildError, HeaderRef, ProducerStamp, RecordRef, record_bytes,
    restamp_producer, restamp_time, stamp,
};

/// Written by kafka-python 3.0.12: three records, producer 4242, epoch 3, sequence 17.
const PLAIN: &[u8] = include_bytes!("../../testdata/kafka-python-none.bin");

/// Written by kafka-python 3.0.12: forty records, in every codec.
const COMPRESSED: [(Compression, &[u8]); 4] = [
    (Compression::Gzip, include_bytes!("../../testdata/kafka-python-gzip.bin")),
    (Compression::Snappy, include_bytes!("../../testdata/kafka-python-snappy.bin")),
    (Compression::Lz4, include_bytes!("../../testdata/kafka-python-lz4.bin")),
    (Compression::Zstd, include_bytes!("../../testdata/kafka-python-zstd.bin")),
];

const LIMIT: usize = 1 << 20;
const FIRST: i64 = 1_700_000_000_000;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Owned {
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    timestamp: i64,
    headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

fn headers_of(record: &Owned) -> impl ExactSizeIterator<Item = HeaderRef<'_>> + Clone {
    record.headers.iter().map(|(key, value)| HeaderRef { key, value: value.as_deref() })
}

fn build(
    records: &[Owned],
    compression: Compression,
    producer: Option<ProducerStamp>,
) -> Result<Bytes, BuildError> {
    let mut builder = BatchBuilder::new(compression);
    for record in records {
        let before = builder.size_bytes();
        let plain = RecordRef {
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            timestamp: Timestamp::from_millis(record.timestamp),
        };
        builder.append(plain, headers_of(record))?;
        let bound = record_bytes(plain.key, plain.value, headers_of(record));
        assert!(builder.size_bytes() - before <= bound);
    }
    builder.finish(producer)
}

fn read(batch: &BatchView<'_>) -> Result<Vec<(Offset, Owned)>, BatchError> {
    let payload = batch.payload(LIMIT)?;
    let records = batch.records(&payload).map(|record| {
        let record = record?;
        let owned = Owned {
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            timestamp: record.timestamp.as_millis(),
            headers: record
                .headers
                .map(|header| (header.key.to_vec(), header.value.map(<[u8]>::to_vec)))
                .collect(),
        };
        Ok((record.offset, owned))
    });
    records.collect()
}

fn bytes(text: &str) -> Vec<u8> {
    text.as_bytes().to_vec()
}

fn plain_records() -> Vec<Owned> {
    vec![
        Owned {
            key: Some(bytes("k1")),
            value: Some(bytes("v1")),
            timestamp: FIRST,
            headers: vec![(bytes("h"), Some(bytes("x"))), (bytes("n"), None)],
        },
        Owned { key: None, value: Some(vec![]), timestamp: FIRST - 5, headers: vec![] },
        Owned {
            key: Some(vec![]),
            value: None,
            timestamp: FIRST + 7,
            headers: vec![(bytes("h"), Some(vec![]))],
        },
    ]
}

fn producer() -> ProducerStamp {
    ProducerStamp {
        id: ProducerId::new(4242),
        epoch: ProducerEpoch::new(3),
        base_sequence: Sequence::new(17),
    }
}

/// Corrects the checksum of a batch that a test has changed.
fn reseal(batch: &mut [u8]) {
    let crc = format::checksum(batch);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
}

/// Returns `PLAIN` with some bytes replaced and the checksum corrected.
fn changed(place: usize, with: &[u8]) -> Vec<u8> {
    let mut batch = PLAIN.to_vec();
    batch[place..place + with.len()].copy_from_slice(with);
    reseal(&mut batch);
    batch
}

/// Validates a batch like a node before it stores the batch.
fn produced(view: &BatchView<'_>) -> Result<usize, BatchError> {
    view.validate_produced(&mut Decoders::default(), LIMIT).map(|opened| opened.bytes)
}

fn refusal(batch: &[u8]) -> BatchError {
    BatchView::parse(batch).and_then(|view| produced(&view)).unwrap_err()
}

#[test]
fn bytes_are_equal_to_those_of_kafka_python() {
    let ours = build(&plain_records(), Compression::None, Some(producer())).unwrap();
    let mut theirs = PLAIN.to_vec();
    // kafka-python writes leader epoch 0, and Java clients write -1. The CRC does not cover this
    // field.
    theirs[12..16].copy_from_slice(&[0xff; 4]);
    assert_eq!(ours, theirs);
}

#[test]
fn every_header_field_is_read() {
    let view = BatchView::parse(PLAIN).unwrap();
    produced(&view).unwrap();
    let header = view.header();
    assert_eq!(header.base_offset, Offset::ZERO);
    assert_eq!(header.size_bytes, PLAIN.len());
    assert_eq!(header.leader_epoch, Some(Term::ZERO));
    assert_eq!(header.attributes.compression(), Ok(Compression::None));
    assert_eq!(header.last_offset_delta, 2);
    assert_eq!(header.base_timestamp, Timestamp::from_millis(FIRST));
    assert_eq!(header.max_timestamp, Timestamp::from_millis(FIRST + 7));
    assert_eq!(header.producer, Some(producer()));
    assert_eq!(header.record_count, 3);
    let records = read(&view).unwrap();
    assert_eq!(records.iter().map(|(offset, _)| offset.get()).collect::<Vec<_>>(), [0, 1, 2]);
    assert_eq!(records.into_iter().map(|(_, record)| record).collect::<Vec<_>>(), plain_records());
}

#[test]
fn batches_of_another_implementation_are_readable_for_every_codec() {
    for (codec, batch) in COMPRESSED {
        let view = BatchView::parse(batch).unwrap();
        produced(&view).unwrap();
        assert_eq!(view.header().attributes.compression(), Ok(codec));
        let records = read(&view).unwrap();
        assert_eq!(records.len(), 40, "{codec}");
        for (i, (offset, record)) in records.iter().enumerate() {
            assert_eq!(offset.get(), i as u64, "{codec}");
            assert_eq!(record.key, Some(format!("key-{}", i % 4).into_bytes()), "{codec}");
            assert_eq!(record.value, Some(bytes("the same value again and again")), "{codec}");
            assert_eq!(record.headers, [(bytes("trace"), Some(bytes("abcdef")))], "{codec}");
        }
        assert_eq!(
            view.payload(100),
            Err(BatchError::TooLargeDecompressed { limit: 100 }),
            "{codec}"
        );
    }
}

#[test]
fn stamp_changes_the_offsets_and_keeps_the_checksum_valid() {
    let mut batch = PLAIN.to_vec();
    stamp(&mut batch, Offset::new(1000), Term::new(7)).unwrap();
    let view = BatchView::parse(&batch).unwrap();
    produced(&view).unwrap();
    assert_eq!(view.header().leader_epoch, Some(Term::new(7)));
    assert_eq!(view.header().last_offset(), Offset::new(1002));
    assert_eq!(view.header().next_offset(), Offset::new(1003));
    assert_eq!(read(&view).unwrap()[2].0, Offset::new(1002));
    let before = batch.clone();
    assert!(stamp(&mut batch, Offset::new(1 << 63), Term::ZERO).is_err());
    assert!(stamp(&mut batch, Offset::ZERO, Term::new(1 << 31)).is_err());
    assert_eq!(batch, before);
    assert!(stamp(&mut batch[..60], Offset::ZERO, Term::ZERO).is_err());
}

#[test]
fn new_producer_stamp_updates_the_checksum() {
    let plain = build(&plain_records(), Compression::None, None).unwrap();
    let mut batch = plain.to_vec();
    restamp_producer(&mut batch, producer()).unwrap();
    let direct = build(&plain_records(), Compression::None, Some(producer())).unwrap();
    assert_eq!(batch, direct);
    let beyond = ProducerStamp { epoch: ProducerEpoch::new(u16::MAX), ..producer() };
    assert!(restamp_producer(&mut batch, beyond).is_err());
    assert_eq!(batch, direct);
}

#[test]
fn every_flipped_bit_after_the_crc_is_detected() {
    for place in 21..PLAIN.len() {
        let mut batch = PLAIN.to_vec();
        batch[place] ^= 1;
        let error = BatchView::parse(&batch).and_then(|view| view.validate()).unwrap_err();
        // Unparsable fields are rejected before the checksum is verified.
        let header = matches!(error, BatchError::BadField { .. });
        assert!(header || matches!(error, BatchError::BadChecksum { .. }), "{place}: {error}");
    }
}

#[test]
fn iteration_resumes_from_its_cursor() {
    let view = BatchView::parse(PLAIN).unwrap();
    let payload = view.payload(LIMIT).unwrap();
    let mut walk = view.records(&payload);
    let first = walk.next().unwrap().unwrap();
    let cursor = walk.cursor();
    assert_eq!(first.offset, Offset::ZERO);
    let rest: Vec<_> = view.records(&payload).resume(cursor).map(Result::unwrap).collect();
    assert_eq!(rest.iter().map(|record| record.offset.get()).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(view.records(&payload[30..]).resume(cursor).count(), 0);
}

#[test]
fn batch_cut_at_any_position_is_truncated() {
    for length in 0..PLAIN.len() {
        let error = BatchView::parse(&PLAIN[..length]).unwrap_err();
        assert!(matches!(error, BatchError::Truncated { .. }), "{length}: {error}");
    }
    let mut longer = PLAIN.to_vec();
    longer.push(0);
    assert_eq!(refusal(&longer), BatchError::TrailingBytes { trailing: 1 });
}

#[test]
fn invalid_produced_batches_cause_typed_errors() {
    let forbidden = |what| BatchError::Forbidden { what };
    let mut transactional = changed(22, &[0x10]);
    assert!(produced(&BatchView::parse(&transactional).unwrap()).is_ok());
    transactional[43..51].fill(0xff);
    reseal(&mut transactional);
    assert_eq!(refusal(&transactional), forbidden("transactional"));
    assert_eq!(refusal(&changed(22, &[0x30])), forbidden("control"));
    assert_eq!(refusal(&changed(22, &[0x08])), forbidden("log append time"));
    assert_eq!(refusal(&changed(22, &[0x40])), forbidden("delete horizon"));
    let codec = BatchError::UnsupportedCompression { codec: 5 };
    assert_eq!(refusal(&changed(22, &[0x05])), codec);
    let field = |field, value| BatchError::BadField { field, value };
    assert_eq!(refusal(&changed(22, &[0x80])), field("attributes", 0x80));
    assert_eq!(refusal(&changed(57, &[0, 0, 0, 0])), field("record count", 0));
    assert_eq!(refusal(&changed(23, &[0, 0, 0, 1])), field("last offset delta", 1));
    assert_eq!(refusal(&changed(23, &[0, 0, 0, 3])), field("last offset delta", 3));
    assert_eq!(refusal(&changed(23, &[0xff; 4])), field("last offset delta", -1));
    assert_eq!(refusal(&changed(51, &[0xff; 2])), field("producer epoch", -1));
    assert_eq!(refusal(&changed(16, &[1])), BatchError::UnsupportedMagic { magic: 1 });
    assert_eq!(refusal(&changed(8, &[0, 0, 0, 1])), BatchError::BadLength { length: 1 });
    let mut fewer = changed(57, &[0, 0, 0, 2]);
    fewer[23..27].copy_from_slice(&[0, 0, 0, 1]);
    reseal(&mut fewer);
    assert_eq!(refusal(&fewer), BatchError::RecordCount { expected: 2 });
}

#[test]
fn offset_deltas_out_of_order_are_rejected() {
    // The second record starts 18 bytes into the payload. Its fourth byte is the offset delta.
    let place = HEADER_BYTES + 18 + 3;
    assert_eq!(PLAIN[place], 0x02);
    let error = refusal(&changed(place, &[0x00]));
    assert_eq!(error, BatchError::BadRecord { index: 1, part: "offset delta" });
}

#[test]
fn only_stored_batches_may_have_gaps() {
    let batch = changed(23, &[0, 0, 0, 9]);
    let view = BatchView::parse(&batch).unwrap();
    view.validate().unwrap();
    assert_eq!(view.header().next_offset(), Offset::new(10));
    assert!(produced(&view).is_err());
}

#[test]
fn consecutive_batches_are_separated_without_copying() {
    let mut all = PLAIN.to_vec();
    all.extend_from_slice(COMPRESSED[2].1);
    all.extend_from_slice(PLAIN);
    let all = Bytes::from(all);
    let batches = split_batches(all.clone()).collect::<Result<Vec<_>, _>>().unwrap();
    assert_eq!(batches.iter().map(|b| b.header().record_count).collect::<Vec<_>>(), [3, 40, 3]);
    assert_eq!(batches[2].bytes().as_ptr(), all[all.len() - PLAIN.len()..].as_ptr());
    assert_eq!(batches[0].payload(LIMIT).unwrap().as_ptr(), all[HEADER_BYTES..].as_ptr());

    let cut = all.slice(..all.len() - 1);
    let items: Vec<_> = split_batches(cut).map(|item| item.is_ok()).collect();
    assert_eq!(items, [true, true, false]);
}

#[test]
fn empty_batch_and_too_distant_timestamp_are_rejected() {
    let empty = BatchBuilder::new(Compression::None);
    assert_eq!(empty.finish(None), Err(BuildError::Empty));
    let mut records = plain_records();
    records[0].timestamp = i64::MAX;
    records[1].timestamp = -2;
    let error = build(&records, Compression::None, None).unwrap_err();
    assert_eq!(error, BuildError::TimestampRange { timestamp: -2, base: i64::MAX });
}

#[test]
fn incompressible_payload_is_stored_uncompressed() {
    let batch = build(&plain_records()[1..2], Compression::Zstd, None).unwrap();
    let view = BatchView::parse(&batch).unwrap();
    assert_eq!(view.header().attributes.compression(), Ok(Compression::None));
    produced(&view).unwrap();
}

/// Builds a batch with equal records and a header that claims `count` records.
fn claiming(codec: Compression, records: usize, count: u32) -> Vec<u8> {
    let record = plain_records().remove(0);
    let mut batch = build(&vec![record; records], codec, None).unwrap().to_vec();
    assert_eq!(BatchView::parse(&batch).unwrap().header().attributes.compression(), Ok(codec));
    batch[23..27].copy_from_slice(&(count - 1).to_be_bytes());
    batch[57..61].copy_from_slice(&count.to_be_bytes());
    reseal(&mut batch);
    batch
}

#[test]
fn wrong_record_count_is_rejected_for_every_codec() {
    for codec in Compression::ALL {
        let view = |batch: &[u8]| BatchView::parse(batch).and_then(|view| produced(&view));
        view(&claiming(codec, 100, 100)).unwrap();
        for count in [1, 99, 101, i32::MAX.cast_unsigned()] {
            let error = view(&claiming(codec, 100, count)).unwrap_err();
            // For an uncompressed batch, the wrong offset delta is found first.
            let is_found = error == BatchError::RecordCount { expected: count }
                || matches!(error, BatchError::BadRecord { part: "offset delta", .. });
            assert!(is_found, "{codec}, {count} records: {error}");
        }
    }
}

#[test]
fn wrong_max_timestamp_can_be_corrected_for_every_codec() {
    for codec in Compression::ALL {
        let mut batch = claiming(codec, 100, 100);
        for claimed in [FIRST - 1, FIRST + 1, i64::MAX] {
            batch[35..43].copy_from_slice(&claimed.to_be_bytes());
            reseal(&mut batch);
            let view = BatchView::parse(&batch).unwrap();
            let opened = view.validate_produced(&mut Decoders::default(), LIMIT).unwrap();
            restamp_time(&mut batch, BatchTime::Created(opened.max_timestamp)).unwrap();
            assert_eq!(batch, claiming(codec, 100, 100), "{codec}");
        }
    }
}

#[test]
fn unreadable_compressed_payload_is_rejected() {
    for (codec, batch) in COMPRESSED {
        let mut cut = batch[..batch.len() - 8].to_vec();
        let length = i32::try_from(cut.len() - 12).unwrap();
        cut[8..12].copy_from_slice(&length.to_be_bytes());
        reseal(&mut cut);
        let error = refusal(&cut);
        assert!(
            matches!(
                error,
                BatchError::Decompress { .. }
                    | BatchError::BadRecord { .. }
                    | BatchError::RecordCount { .. }
            ),
            "{codec}: {error}"
        );
        let mut noise = batch.to_vec();
        noise[HEADER_BYTES..].fill(0xa5);
        reseal(&mut noise);
        assert_eq!(refusal(&noise), BatchError::Decompress { compression: codec });
    }
}

#[test]
fn compressed_batch_may_have_as_many_bytes_as_the_limit() {
    let mut decoders = Decoders::default();
    for (codec, batch) in COMPRESSED {
        let view = BatchView::parse(batch).unwrap();
        let bytes = view.payload(LIMIT).unwrap().len();
        // A rejected payload does not affect the next one.
        for _ in 0..2 {
            assert_eq!(
                view.validate_produced(&mut decoders, bytes).unwrap().bytes,
                bytes,
                "{codec}"
            );
            let refused = view.validate_produced(&mut decoders, bytes - 1);
            let limit = bytes - 1;
            assert_eq!(refused, Err(BatchError::TooLargeDecompressed { limit }), "{codec}");
        }
    }
}

/// Earlier versions acknowledged such a batch if its last record ended in four zeros.
#[test]
fn lz4_frame_without_its_end_mark_is_refused_but_stays_readable() {
    let mut builder = BatchBuilder::new(Compression::Lz4);
    let timestamp = Timestamp::from_millis(1);
    let value = [b"xyz".repeat(100), vec![0; 3]].concat();
    let record = RecordRef { timestamp, key: None, value: Some(&value) };
    builder.append(record, [].into_iter()).unwrap();
    let whole = builder.finish(None).unwrap();
    let payload = BatchView::parse(&whole).unwrap().payload(LIMIT).unwrap();
    let compression = Compression::Lz4;
    for missing in 1..=5 {
        let mut batch = whole[..whole.len() - missing].to_vec();
        let length = i32::try_from(batch.len() - 12).unwrap();
        batch[8..12].copy_from_slice(&length.to_be_bytes());
        reseal(&mut batch);
        let view = BatchView::parse(&batch).unwrap();
        assert_eq!(produced(&view), Err(BatchError::Decompress { compression }), "{missing}");
        if missing <= 4 {
            assert_eq!(view.payload(LIMIT), Ok(payload.clone()), "{missing}");
        } else {
            assert_eq!(view.payload(LIMIT), Err(BatchError::Decompress { compression }));
        }
    }
}

#[test]
fn lz4_frame_with_large_blocks_counts_as_a_whole_block() {
    let small = claiming(Compression::Lz4, 100, 100);
    let payload = BatchView::parse(&small).unwrap().payload(LIMIT).unwrap().into_owned();
    let info = FrameInfo::new().block_size(BlockSize::Max4MB);
    let mut encoder = FrameEncoder::with_frame_info(info, small[..HEADER_BYTES].to_vec());
    encoder.write_all(&payload).unwrap();
    let mut batch = encoder.finish().unwrap();
    let length = i32::try_from(batch.len() - 12).unwrap();
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    reseal(&mut batch);
    assert_eq!(produced(&BatchView::parse(&small).unwrap()), Ok(payload.len()));
    assert_eq!(produced(&BatchView::parse(&batch).unwrap()), Ok(4 << 20));
}

#[test]
fn exceeded_limit_is_reported_at_any_position_in_a_batch() {
    for codec in [Compression::Gzip, Compression::Zstd] {
        let batch = claiming(codec, 20, 20);
        let view = BatchView::parse(&batch).unwrap();
        let bytes = view.payload(LIMIT).unwrap().len();
        for limit in 0..bytes {
            let refused = view.validate_produced(&mut Decoders::default(), limit);
            assert_eq!(refused, Err(BatchError::TooLargeDecompressed { limit }), "{codec}");
        }
    }
}

#[test]
fn records_larger_than_a_piece_are_checked_completely() {
    let value = (0_u32..200_000).flat_map(|number| (number / 7).to_be_bytes()).collect();
    let large = Owned { value: Some(value), ..plain_records().remove(0) };
    let records = [large.clone(), plain_records().remove(1), large];
    for codec in Compression::ALL {
        let batch = build(&records, codec, None).unwrap();
        let view = BatchView::parse(&batch).unwrap();
        view.validate_produced(&mut Decoders::default(), 4 << 20).unwrap();
    }
}

fn any_record() -> impl Strategy<Value = Owned> {
    let field = || prop::option::of(prop::collection::vec(any::<u8>(), 0..200));
    let name = prop::collection::vec(any::<u8>(), 0..10);
    let headers = prop::collection::vec((name, field()), 0..4);
    (field(), field(), -1_i64 << 60..1 << 60, headers)
        .prop_map(|(key, value, timestamp, headers)| Owned { key, value, timestamp, headers })
}

fn any_codec() -> impl Strategy<Value = Compression> {
    prop::sample::select(Compression::ALL.to_vec())
}

/// Runs all decoders on these bytes. The test only fails if there is a panic.
fn decode_all(bytes: &[u8]) {
    for batch in split_batches(Bytes::copy_from_slice(bytes)).flatten() {
        let view = batch.view();
        drop(view.validate());
        if let Ok(payload) = batch.payload(LIMIT) {
            for record in batch.records(&payload).flatten() {
                assert!(record.headers.clone().count() <= record.headers.len());
            }
        }
    }
}

proptest! {
    #[test]
    fn records_are_unchanged_by_building_and_reading(
        records in prop::collection::vec(any_record(), 1..60),
        codec in any_codec(),
        stamped: bool,
    ) {
        let producer = stamped.then(producer);
        let batch = build(&records, codec, producer).unwrap();
        let view = BatchView::parse(&batch).unwrap();
        produced(&view).unwrap();
        prop_assert_eq!(view.header().producer, producer);
        let largest = records.iter().map(|record| record.timestamp).max().unwrap();
        prop_assert_eq!(view.header().max_timestamp.as_millis(), largest);
        let back: Vec<_> = read(&view).unwrap().into_iter().map(|(_, record)| record).collect();
        prop_assert_eq!(back, records);
    }

    #[test]
    fn decoders_never_panic_for_any_bytes(bytes: Vec<u8>) {
        decode_all(&bytes);
    }

    #[test]
    fn decoders_never_panic_for_damaged_batches(
        records in prop::collection::vec(any_record(), 1..10),
        codec in any_codec(),
        hits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
    ) {
        let mut batch = build(&records, codec, None).unwrap().to_vec();
        for (place, byte) in hits {
            let place = place.index(batch.len());
            batch[place] = byte;
        }
        decode_all(&batch);
        // With a correct checksum, the damaged data reaches the other decoders.
        reseal(&mut batch);
        decode_all(&batch);
    }
}
