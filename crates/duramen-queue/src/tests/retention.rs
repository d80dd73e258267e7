//! Trims of the log, and the cache of records.

use std::sync::atomic::Ordering;

use duramen_record::Compression;

use super::*;

#[test]
fn open_messages_and_their_errors_survive_repeated_trims() {
    let records = ["done", "dead", "retrying", "delay=500", "leased", "ttl=400", "not examined"];
    let mut queue = Harness::new("", &records);
    for outcome in [Outcome::DONE, reject("bad"), retry("busy")] {
        queue.work(1, outcome);
    }
    queue.take_with(request("", 2, 0));
    queue.settle(&[5], Outcome::Release);
    let before = queue.page(None, 0, 5).messages;
    assert_eq!((before[0].error.as_str(), before[1].error.as_str()), ("bad", "busy"));
    assert_eq!(queue.follower.needed(at(0)).record, Some(at(1)));
    for _ in 0..3 {
        let start = queue.log.end().start_entry;
        queue.trim_and_change_leader();
        assert_eq!(queue.page(None, 0, 9).messages, before);
        let needed = queue.follower.needed(at(7));
        assert_eq!((needed.record, needed.attachment), (Some(at(7)), Some(start)));
    }
    queue.start(job(1, JobAction::Redrive));
    queue.advance(60_000);
    assert_eq!(queue.work(9, Outcome::DONE), [1, 2, 3, 4]);
    assert_eq!((queue.ended(End::Trimmed), queue.ended(End::Expired)), (1, 1));
    assert_eq!(
        queue.follower.needed(at(7)),
        Needed { record: Some(at(7)), backlog: Some(at(7)), ..Needed::default() }
    );
}

#[test]
fn carry_keeps_a_newer_error_of_the_same_round() {
    let mut queue = Harness::new("retry=none", &["a"]);
    queue.work(1, retry("old"));
    queue.take(1);
    queue.submit(queue.settlements(&[0], &retry("new")));
    queue.trim_and_change_leader();
    assert_eq!(queue.peek(0).error, "new");
}

#[test]
fn interrupted_carry_copies_each_message_once() {
    let mut queue = Harness::new("", &[]);
    queue.append(&vec![sized(100_000); 30]);
    queue.work(30, Outcome::Release);
    let carry = queue.log.end();
    assert!(reply!(Carried, queue.call(Call::Carry(carry))).is_some());
    queue.change_leader();
    queue.trim_to(carry);
    assert!(queue.log.entries.values().map(|(entry, _)| entry.len()).sum::<usize>() < 3_000_000);
    queue.change_leader();
    assert_eq!(queue.take(30).len(), 30);
}

#[test]
fn announced_log_start_holds_until_it_is_withdrawn() {
    for (start, delivered) in [(1, vec![1]), (0, vec![0, 1])] {
        let mut queue = Harness::new("", &["a"]);
        queue.log.offsets.start = at(1);
        queue.call(Call::Carry(queue.log.end())).unwrap();
        queue.log.offsets.start = at(start);
        queue.produce(&["b"]);
        queue.call(Call::Reset { to: Start::Earliest, request: Some(1) }).unwrap();
        queue.define(SECOND, "start=earliest");
        for ledger in [FIRST, SECOND] {
            queue.ledger = ledger;
            assert_eq!(queue.take(9), delivered);
        }
    }
}

#[test]
fn deleted_records_end_their_messages() {
    let mut queue = Harness::new("", &["a"; 4]);
    queue.work(1, reject(""));
    queue.take(1);
    queue.definitions.first_offset = at(3);
    queue.redefine();
    assert_eq!((queue.ended(End::Trimmed), queue.take(9)), (3, vec![3]));
}

#[test]
fn records_of_a_batch_are_read_in_any_order() {
    let records: Vec<_> = (0..100).map(|number| record(&format!("{number:0100}"))).collect();
    for compression in [Compression::None, Compression::Lz4, Compression::Zstd] {
        let mut queue = Harness::new("", &[]);
        queue.log.append(&batch(&records, compression), START);
        for offset in (0..100).map(|step| step * 37 % 100) {
            assert_eq!(value(&queue.peek(offset).record).parse(), Ok(offset));
        }
        assert!(queue.cache.used.load(Ordering::Relaxed) > 10_000);
        queue.advance(2_000);
        assert_eq!(queue.cache.used.load(Ordering::Relaxed), 0);
    }
}

#[test]
fn partition_delivers_with_little_memory_while_the_cache_is_full() {
    let (mut queue, full) = (Harness::new("", &[]), 128 << 20);
    queue.cache.used.store(full, Ordering::Relaxed);
    for (offset, compression) in (0..).zip([Compression::None, Compression::Zstd].repeat(4)) {
        queue.log.append(&batch(&[sized(1 << 20)], compression), START);
        assert_eq!(queue.take(1), [offset]);
        assert!(queue.cache.used.load(Ordering::Relaxed) < full + (3 << 20));
    }
    queue.change_leader();
    assert_eq!(queue.cache.used.load(Ordering::Relaxed), full);
}

#[test]
fn later_leaders_learn_which_metadata_changed_the_policy() {
    let mut queue = Harness::new("", &[]);
    queue.definitions.index = duramen_types::MetadataIndex::new(90);
    queue.define(queue.ledger, "lease=5s");
    queue.run();
    let restored = Ledgers::decode(&queue.follower.encode()).unwrap();
    assert_eq!(restored.metadata_index(), queue.definitions.index);
}
