//! The exact layouts on disk. Any change of them requires a new format version.

use bytes::Bytes;
use duramen_types::{LogIndex, NodeId, Offset, Term, Timestamp};
use proptest::prelude::{any, proptest};

use super::identity;
use crate::boundary::Boundary;
use crate::format::frame::{Envelope, chain_after, decode_canonical, decode_head, encode_head};
use crate::format::index::{IndexHead, decode_entry, encode_entries};
use crate::format::meta::MetaRecord;
use crate::format::segment::SegmentHead;
use crate::format::start::StartFile;
use crate::format::{index, journal, meta, segment, start};
use crate::segment_id::SegmentId;
use crate::sparse::SparseEntry;
use crate::{Frame, FrameFault, FrameHeader, FrameKind, JournalOwner, LogStart};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Compares in groups of eight bytes, so that a failure shows the position of the difference.
fn check(bytes: &[u8], expected: &[&str]) {
    let found: Vec<String> = bytes.chunks(8).map(hex).collect();
    assert_eq!(found, expected, "{found:#?}");
}

const ID: SegmentId = SegmentId([0xa5; 16]);

fn header() -> FrameHeader {
    let mut header = FrameHeader {
        kind: FrameKind::Data,
        term: Term::new(0x11),
        leader: NodeId::new(0x22),
        index: LogIndex::new(0x33),
        base_offset: Offset::new(0x44),
        records: 0x55,
        append_time: Timestamp::from_millis(0x66),
        max_timestamp: Timestamp::MIN,
        payload_len: 3,
        payload_crc: crc32fast::hash(b"abc"),
        chain: 0,
        compacted: None,
    };
    header.chain = chain_after(0x77, &header);
    header
}

fn boundary() -> Boundary {
    Boundary {
        index: LogIndex::new(1),
        offset: Offset::new(2),
        term: Some(Term::new(3)),
        chain: 4,
        append_time: Timestamp::from_millis(5),
    }
}

#[test]
fn frame_head_has_the_documented_layout() {
    let envelope = Envelope { segment: ID, generation: 6, durable_end: LogIndex::new(7) };
    let bytes = encode_head(&envelope, &header());
    check(
        &bytes,
        &[
            "4446524d01000000",
            "a5a5a5a5a5a5a5a5",
            "a5a5a5a5a5a5a5a5",
            "0600000000000000",
            "0700000000000000",
            "4199660100000000",
            "0100000055000000",
            "1100000000000000",
            "2200000000000000",
            "3300000000000000",
            "4400000000000000",
            "6600000000000000",
            "0000000000000080",
            "03000000c2412435",
            "d6f5bbb12111e706",
        ],
    );
    assert_eq!(decode_head(&bytes), Ok((envelope, header())));
    assert_eq!(FrameHeader::decode(&header().encode()), Ok(header()));
}

#[test]
fn compacted_frame_differs_only_in_its_envelope() {
    let envelope = Envelope { segment: ID, generation: 6, durable_end: LogIndex::new(7) };
    let compacted = Some(crate::PayloadSum { len: 1, crc: 0x0a0b_0c0d });
    let compacted = FrameHeader { compacted, ..header() };
    let bytes = encode_head(&envelope, &compacted);
    let id = "a5a5a5a5a5a5a5a5";
    check(&bytes[..40], &["4446524d02000000", id, id, "0600000001000000", "0700000000000000"]);
    // An earlier version computes the same checksum, and so reports a newer version and no damage.
    assert_eq!(
        bytes[40..44],
        crc32fast::hash(&[&bytes[..40], &bytes[44..]].concat()).to_le_bytes()
    );
    check(&bytes[44..48], &["0d0c0b0a"]);
    assert_eq!(bytes[48..], header().encode());
    assert_eq!(decode_head(&bytes), Ok((envelope, compacted)));
}

#[test]
fn segment_head_has_the_documented_layout() {
    let head = SegmentHead { id: ID, base: boundary(), compacted: false };
    let bytes = segment::encode(&head);
    check(
        &bytes,
        &[
            "4455525345474d54",
            "0100000001000000",
            "a5a5a5a5a5a5a5a5",
            "a5a5a5a5a5a5a5a5",
            "0100000000000000",
            "0200000000000000",
            "0300000000000000",
            "0400000000000000",
            "0500000000000000",
            "0000000000000000",
            "0000000000000000",
            "0000000000000000",
            "0000000000000000",
            "0000000000000000",
            "0000000000000000",
            "00000000667c2e71",
        ],
    );
    assert_eq!(segment::decode(&bytes), Ok(head));
}

#[test]
fn meta_slot_has_the_documented_layout() {
    let record = MetaRecord {
        identity: identity(1),
        sequence: 2,
        generation: 3,
        durable_end: LogIndex::new(4),
        committed_end: LogIndex::new(5),
        clean: true,
        cut_end: Some(LogIndex::new(6)),
    };
    let bytes = meta::encode(&record);
    check(
        &bytes[..88],
        &[
            "4455524c4d455441",
            "0100000003000000",
            "0909090909090909",
            "0909090909090909",
            "0100000000000000",
            "0200000000000000",
            "0300000000000000",
            "0400000000000000",
            "0500000000000000",
            "0600000000000000",
            "0000000000000000",
        ],
    );
    check(&bytes[4088..], &["00000000011781b6"]);
    assert!(bytes[88..4092].iter().all(|byte| *byte == 0));
    assert_eq!(meta::decode(&bytes), Ok(record));
}

#[test]
fn log_start_has_the_documented_layout() {
    let start = LogStart { state: Bytes::from_static(b"state"), ..LogStart::at(boundary()) };
    let file = StartFile { reset: true, ..StartFile::new(identity(1), start) };
    let bytes = start::encode(&file);
    check(
        &bytes,
        &[
            "4455525354415254",
            "0100000003000000",
            "0909090909090909",
            "0909090909090909",
            "0100000000000000",
            "0100000000000000",
            "0200000000000000",
            "0300000000000000",
            "0400000000000000",
            "0500000000000000",
            "050000003f5ab2a7",
            "7374617465",
        ],
    );
    assert_eq!(start::decode(&bytes), Ok(file));
}

#[test]
fn log_start_with_a_replay_start_has_the_documented_layout() {
    let replay = LogStart { state: Bytes::from_static(b"state"), ..LogStart::at(boundary()) };
    let plain = StartFile::new(identity(1), LogStart::origin());
    let file = StartFile { replay: Some(replay), import: true, ..plain };
    let bytes = start::encode(&file);
    check(&bytes[8..16], &["0200000004000000"]);
    check(&bytes[80..84], &["2d000000"]);
    check(
        &bytes[88..],
        &[
            "0100000000000000",
            "0200000000000000",
            "0300000000000000",
            "0400000000000000",
            "0500000000000000",
            "7374617465",
        ],
    );
    assert_eq!(start::decode(&bytes), Ok(file));
}

#[test]
fn gap_has_its_end_in_place_of_a_payload() {
    let kind = FrameKind::Gap { end: LogIndex::new(0x0102_0304_0506_0708) };
    let gap = FrameHeader { kind, ..header().to_gap().unwrap() };
    let (bytes, original) = (gap.encode(), header().encode());
    check(&bytes[..4], &["03000000"]);
    check(&bytes[48..64], &["0000000000000080", "0807060504030201"]);
    assert_eq!((&bytes[4..48], &bytes[64..]), (&original[4..48], &original[64..]));
    assert_eq!(FrameHeader::decode(&bytes), Ok(gap));
    let empty = FrameHeader { kind: FrameKind::Gap { end: gap.index }, ..gap };
    assert_eq!(FrameHeader::decode(&empty.encode()), Err(FrameFault::Gap));
}

#[test]
fn index_has_the_documented_layout() {
    let entry = SparseEntry {
        index: LogIndex::new(1),
        offset: Offset::new(2),
        position: 3,
        max_before: Timestamp::from_millis(4),
        term: Term::new(5),
        payload_len: 6,
        payload_crc: 7,
    };
    let entries = encode_entries(&[entry]);
    check(
        &entries,
        &[
            "0100000000000000",
            "0200000000000000",
            "0300000000000000",
            "0400000000000000",
            "0500000000000000",
            "0600000007000000",
        ],
    );
    assert_eq!(decode_entry(&entries, 0), Some(entry));
    let head = IndexHead {
        internal_bytes: 0,
        id: ID,
        generation: 8,
        bytes: 9,
        sealed: true,
        base: boundary(),
        end: Boundary::ORIGIN,
        first_append_time: Timestamp::from_millis(10),
        max_timestamp: Timestamp::from_millis(11),
        terms: vec![(Term::new(12), LogIndex::new(13))],
        entries: 1,
        entries_crc: crc32fast::hash(&entries),
    };
    let bytes = index::encode_head(&head);
    check(
        &bytes,
        &[
            "445552494e444558",
            "0100000003000000",
            "a5a5a5a5a5a5a5a5",
            "a5a5a5a5a5a5a5a5",
            "0800000000000000",
            "0900000000000000",
            "0100000000000000",
            "0200000000000000",
            "0300000000000000",
            "0400000000000000",
            "0500000000000000",
            "0000000000000000",
            "0000000000000000",
            "0000000000000000",
            "0000000000000000",
            "0000000000000080",
            "0a00000000000000",
            "0b00000000000000",
            "0100000001000000",
            "4e0739cb05dcf49c",
            "0c00000000000000",
            "0d00000000000000",
        ],
    );
    assert_eq!(index::head_bytes(&bytes), Some(bytes.len() as u64));
    assert_eq!(index::decode_head(&bytes), Some(head.clone()));

    let head = IndexHead { internal_bytes: 0x0102_0308, ..head };
    let counted = index::encode_head(&head);
    assert_eq!(counted[12..16], [bytes[12] | 8, 3, 2, 1]);
    assert_eq!(index::decode_head(&counted), Some(head));
}

#[test]
fn flipped_bits_in_a_frame_head_are_detected() {
    let envelope = Envelope { segment: ID, generation: 6, durable_end: LogIndex::new(7) };
    let sound = encode_head(&envelope, &header());
    for bit in 0..sound.len() * 8 {
        let mut bytes = sound;
        bytes[bit / 8] ^= 1 << (bit % 8);
        assert!(decode_head(&bytes).is_err(), "bit {bit}");
    }
}

#[test]
fn header_with_an_unknown_kind_is_rejected() {
    let mut bytes = header().encode();
    bytes[0] = 9;
    assert_eq!(decode_canonical(&bytes), Err(FrameFault::Kind(9)));
    assert_eq!(FrameHeader::decode(&bytes[1..]), Err(FrameFault::Short));
}

proptest! {
    #[test]
    fn decoders_accept_any_bytes(bytes: Vec<u8>, magic in 0..6usize) {
        let magics: [&[u8]; 6] =
            [b"", b"DFRM", b"DURSEGMT", b"DURLMETA", b"DURSTART", b"DURINDEX"];
        let bytes = [magics[magic], &bytes[..]].concat();
        let decoded = [
            decode_head(&bytes).is_ok(),
            segment::decode(&bytes).is_ok(),
            meta::decode(&bytes).is_ok(),
            start::decode(&bytes).is_ok(),
            index::decode_head(&bytes).is_some(),
        ];
        // All of them have a checksum.
        assert_eq!(decoded, [false; 5]);
        let _any = (index::head_bytes(&bytes), decode_entry(&bytes, 0));
    }

    #[test]
    fn header_is_unchanged_by_encoding_and_decoding(
        kind in any::<Option<u8>>(), term: u64, leader: u64, index: u64, base_offset: u64,
        times: (i64, i64), numbers: (u32, u32, u32, u64),
    ) {
        let header = FrameHeader {
            kind: kind.map_or(FrameKind::Data, FrameKind::Internal),
            term: Term::new(term),
            leader: NodeId::new(leader),
            index: LogIndex::new(index),
            base_offset: Offset::new(base_offset),
            records: numbers.0,
            append_time: Timestamp::from_millis(times.0),
            max_timestamp: Timestamp::from_millis(times.1),
            payload_len: numbers.1,
            payload_crc: numbers.2,
            chain: numbers.3,
            compacted: None,
        };
        assert_eq!(FrameHeader::decode(&header.encode()), Ok(header));
    }
}

/// Checks that a sector of the journal has these bytes, then zeros, and then their CRC.
fn check_sector(sector: &[u8; 512], expected: &str) {
    assert_eq!(hex(&sector[..508]), format!("{:0<1016}", expected.replace(' ', "")));
    assert_eq!(sector[508..], crc32fast::hash(&sector[..508]).to_le_bytes());
}

#[test]
fn journal_layout() {
    let owner = JournalOwner { cluster: identity(7).cluster, node: NodeId::new(3) };
    let ids = format!("01000000 {} 0300000000000000", "09".repeat(16));
    let head = journal::Head { owner, sectors: 0x20 };
    let sector = journal::encode_head(&head);
    check_sector(&sector, &format!("{} {ids} 20", hex(b"DURJHEAD")));
    assert_eq!((journal::decode_head(&sector), head.position(0x21)), (Ok(head), 4096 + 512));

    let hint = journal::Hint { owner, start: 0x10, end: 0x28 };
    let sector = journal::encode_hint(&hint);
    check_sector(&sector, &format!("{} {ids} 1000000000000000 28", hex(b"DURJHINT")));
    assert_eq!(journal::decode_hint(&sector), Some(hint));

    let batch = journal::BatchHead { start: 0x10, first: 0x28, sectors: 0x18, is_void: true };
    let mut sector = [0xff; 512];
    journal::put_sector(&mut sector, &batch, 2, [0xab].as_slice());
    check_sector(&sector, "2a00000000000000 1a000000 0200 1800 01 ab");
    let found = journal::Found::Valid { number: 0x2a, batch, body: &sector[17..508] };
    assert_eq!(journal::decode_sector(&sector), found);

    let payload = Bytes::from_static(b"abc");
    let header = FrameHeader { payload_len: 3, payload_crc: crc32fast::hash(b"abc"), ..header() };
    let (replica, synced_end) = (identity(7).replica, LogIndex::new(5));
    let record =
        journal::Record { replica, generation: 2, synced_end, frame: Frame { header, payload } };
    let mut bytes = Vec::new();
    journal::put_record(&mut bytes, &record);
    let segment = SegmentId([7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    let envelope = Envelope { segment, generation: 2, durable_end: synced_end };
    assert_eq!(bytes, [&encode_head(&envelope, &header)[..], b"abc"].concat());
    assert_eq!(journal::decode_records(&bytes), Ok(vec![record]));
}
