//! Tests of the tier's formats and list.

use bytes::Bytes;
use duramen_types::{LogIndex, Offset, Term, Timestamp};

use super::examples::{apply, list, object, upload};
use super::list::PAGE_ITEMS;
use super::{Change, Footer, Keep, List, Name, Versions, decode_page, encode_page};
use crate::{Expiry, Progress};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

#[test]
fn tier_formats_keep_their_bytes() {
    let (first, bytes) = object(&list(0));
    assert_eq!(
        hex(&bytes),
        [
            "0005020202030302ed908df4096162050a020202030302ed908df4096162",
            "0101000a0202020303001eb68ea6fc0900",
            "110000000b0a1fc444544952"
        ]
        .concat()
    );
    let item = "00".repeat(33) + "00000a07000a020202030300001e118b94fca00c00";
    assert_eq!(hex(&list(1).encode()), format!("01000a01{item}01{item}00"));
    assert_eq!(hex(&upload(&list(0)).encode()), format!("0100{item}00"));
    assert_eq!(hex(&encode_page(&[first], &first).unwrap().1), format!("0101{item}"));
    assert_eq!(hex(&Change::ExpireAll(4, Offset::new(5)).encode()), "01020405");
    assert_eq!(hex(&Change::Adopt(Box::default()).encode()), "01050000000000");
    assert_eq!(hex(&Change::Trim(4, LogIndex::new(3), Offset::new(5)).encode()), "0106040305");
    assert!(
        first.key().ends_with("/0/0-00000000000000000000-00000000000000000010-0000000000000007")
    );
    assert_eq!(Name::parse(&first.key()), Some(first.name));
}

#[test]
fn every_changed_byte_of_an_object_is_found() {
    let (item, bytes) = object(&list(0));
    let (middle, end) = (usize::try_from(item.bytes).unwrap(), bytes.len() - 12);
    let read = |bytes: Bytes| {
        Footer::decode(&item, &bytes[middle..end])?.blocks[0].decode(&item, &bytes.slice(..middle))
    };
    assert_eq!(read(bytes.clone()).unwrap().len(), 2);
    for at in 0..end {
        let mut changed = bytes.to_vec();
        changed[at] ^= 1;
        assert_eq!(read(changed.into()), None, "byte {at}");
    }
}

#[test]
fn list_stays_short_and_has_no_gaps_or_overlaps() {
    let long = list(3_000);
    assert!(long.items.len() < 3 * PAGE_ITEMS);
    assert_eq!(long.bytes(), long.items.iter().map(|it| it.bytes).sum::<u64>());
    assert_eq!(List::decode(&long.encode()), Some(long));
    assert_eq!(apply(&list(2), upload(&list(1))), None);
    assert_eq!(apply(&list(2), upload(&list(3))), None);
}

#[test]
fn only_dropped_objects_are_retired() {
    let full = list(3);
    let expired = apply(&full, Change::Expire(0, Box::new(full.items[1]))).unwrap();
    let retired = expired.retired.unwrap();
    assert!(retired.contains(&full.items[0].name) && !retired.contains(&full.items[1].name));
    assert!(!expired.decides(&full.items[0].name) && expired.decides(&full.items[2].name));
    assert!(!expired.decides(&object(&full).0.name), "it can still be committed");
    assert_eq!(apply(&expired, Change::Deleted(retired)).unwrap().retired, None);
    let cleared = apply(&expired, Change::Clear(0)).unwrap();
    assert_eq!(apply(&cleared, upload(&full)), None);
    let rest = apply(&cleared, Change::Deleted(retired)).unwrap().retired.unwrap();
    assert!(rest.contains(&full.items[2].name) && !rest.contains(&object(&cleared).0.name));
}

#[test]
fn trim_drops_the_objects_only_if_it_passes_them_all() {
    let full = list(3);
    let trim = |generation, start| {
        apply(&full, Change::Trim(generation, LogIndex::ZERO, Offset::new(start)))
    };
    assert_eq!([trim(0, 30), trim(1, 40)], [None, None]);
    let trimmed = trim(0, 40).unwrap();
    assert_eq!(trimmed.offsets(), Offset::new(40)..Offset::new(40));
    assert_eq!(apply(&trimmed, upload(&full)), None);
    assert!(!trimmed.has_passed(&full.items[0].name), "a catalog may still name it");
    let cleaned = apply(&trimmed, Change::Deleted(trimmed.retired.unwrap())).unwrap();
    assert!(cleaned.has_passed(&object(&full).0.name));
    assert!(!cleaned.has_passed(&object(&cleaned).0.name));
}

#[test]
fn retention_of_the_tier_keeps_needed_records() {
    let full = list(3);
    let kept = |keep: Keep| full.items.iter().filter(|it| full.keeps(it, &keep)).count();
    let all = Keep { needed: full.end, ..Keep::default() };
    assert_eq!(kept(all), 3);
    assert_eq!(kept(Keep { bytes: Some(full.items[2].bytes + 1), ..all }), 2);
    assert_eq!(kept(Keep { first_offset: Offset::new(19), ..all }), 2);
    let expiry = Some(expiry_before(2));
    assert_eq!(kept(Keep { expiry, ..all }), 0);
    assert_eq!(kept(Keep { expiry, needed: Offset::new(29), ..all }), 1);
}

fn expiry_before(millis: i64) -> Expiry {
    Expiry { now: Timestamp::from_millis(10), before: Timestamp::from_millis(millis) }
}

#[test]
fn object_from_the_future_expires_with_the_next_one() {
    let mut full = list(2);
    full.items[0].span.last_append = Timestamp::from_millis(1 << 50);
    let is_kept = |millis| {
        let keep =
            Keep { expiry: Some(expiry_before(millis)), needed: full.end, ..Keep::default() };
        full.keeps(&full.items[0], &keep)
    };
    assert!(is_kept(1) && !is_kept(2));
}

#[test]
fn adopted_pages_have_no_epochs() {
    let full = list(2);
    let (page, bytes) = encode_page(&full.items, &object(&full).0).unwrap();
    let items = decode_page(&page.adopted(), &bytes).unwrap();
    assert!(items.iter().all(|it| it.is_adopted && it.span.last_term == Term::ZERO));
}

#[test]
fn tier_counts_when_it_is_applied_and_reaches_the_log() {
    let mut versions = Versions::default();
    versions.appended(LogIndex::new(4), upload(&list(0)), Offset::new(10), Timestamp::EPOCH);
    let mut start = |applied_end, local_start| {
        let mut progress = Progress::default();
        progress.set_stored(Offset::new(local_start), versions.advance(LogIndex::new(applied_end)));
        progress.log_start_offset.get()
    };
    assert_eq!([start(4, 10), start(5, 10), start(5, 11)], [10, 0, 11]);
}
