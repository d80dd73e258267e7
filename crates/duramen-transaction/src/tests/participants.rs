//! Steps, batches and markers in partitions, and staged offsets in shards.

use super::*;

const fn at(offset: u64) -> Offset {
    Offset::new(offset)
}

/// Begins a transaction and appends a batch.
fn write(log: &mut PartitionTransactions, producer: u64, number: u64, offset: u64) {
    log.apply(&Step::Begin(transaction(producer, number)));
    log.add_batch(ProducerId::new(producer), at(offset));
}

#[test]
fn last_stable_offset_waits_for_the_committed_marker_of_the_oldest_transaction() {
    let mut log = PartitionTransactions::default();
    write(&mut log, 1, 1, 3);
    write(&mut log, 2, 2, 5);
    write(&mut log, 1, 1, 6);
    assert_eq!([2, 7].map(|end| log.advance(at(end))), [at(2), at(3)]);
    log.add_marker(ProducerId::new(1), Abort, at(7));
    assert_eq!([7, 8].map(|end| log.advance(at(end))), [at(3), at(5)]);
    let mut log: PartitionTransactions = format::decode(&format::encode(&log)).unwrap();
    assert_eq!(log.advance(at(8)), at(5));
    log.add_marker(ProducerId::new(2), Commit, at(8));
    assert_eq!(log.advance(at(9)), at(9));

    let aborted = log.aborted(&(at(6)..at(9)));
    let is_aborted = |(producer, offset)| aborted.contains(ProducerId::new(producer), at(offset));
    assert_eq!(
        [(1, 2), (1, 3), (1, 6), (1, 8), (2, 5)].map(is_aborted),
        [false, true, true, false, false]
    );
    assert_eq!(log.aborted(&(at(0)..at(3))), AbortedRanges::default());
    assert_eq!(log.aborted(&(at(8)..at(9))), AbortedRanges::default());
}

#[test]
fn late_steps_neither_open_an_ended_transaction_nor_end_the_next_one() {
    let (mut log, first, next) =
        (PartitionTransactions::default(), transaction(1, 1), transaction(1, 2));
    log.apply(&Step::End(first.clone(), Abort));
    log.apply(&Step::Begin(first.clone()));
    assert_eq!(log.admit(&first), Err(NotOpen));
    write(&mut log, 1, 2, 0);
    let late = Step::End(first, Commit);
    assert!(!log.needs_marker(&late) && log.needs_marker(&Step::End(next.clone(), Commit)));
    log.apply(&late);
    assert_eq!((log.admit(&next), log.advance(at(1))), (Ok(()), at(0)));
    log.apply(&Step::Begin(transaction(1, 3)));
    assert_eq!(log.admit(&transaction(1, 3)), Err(Busy));
}

#[test]
fn tables_of_a_partition_are_limited() {
    let (mut log, most) = (PartitionTransactions::default(), limits::OPEN_MAX as u64);
    (0..=most).for_each(|number| write(&mut log, number, number, number + 5));
    assert_eq!(log.admit(&transaction(most - 1, most - 1)), Ok(()));
    assert_eq!(log.admit(&transaction(most, most)), Err(Full));

    assert_eq!((limits::ABORTED_MAX, limits::ENDED_MAX), (limits::OPEN_MAX, limits::OPEN_MAX));
    (0..most)
        .for_each(|number| log.add_marker(ProducerId::new(number), Abort, at(2 * most + number)));
    assert!(log.unindexed().is_empty());
    assert_eq!(log.admit(&transaction(0, 0)), Err(NotOpen));
    write(&mut log, most, most, 3 * most);
    log.add_marker(ProducerId::new(most), Abort, at(3 * most + 1));
    assert_eq!(log.unindexed(), at(5)..at(2 * most + 1));
    assert_eq!(log.aborted(&(at(0)..at(4 * most))).iter().count(), limits::ABORTED_MAX);
    assert_eq!(log.admit(&transaction(0, 0)), Ok(()), "the oldest producer is forgotten");
}

#[test]
fn staged_offsets_are_limited_and_end_with_their_transaction() {
    let (mut staged, first) = (StagedOffsets::default(), transaction(1, 1));
    let offsets = |number, bytes| {
        let metadata = "x".repeat(bytes).into();
        [(
            partition(number),
            StagedOffset { offset: at(9), leader_epoch: None, metadata, order: 0 },
        )]
        .into()
    };
    let largest = limits::STAGED_BYTES_MAX - 129;
    assert_eq!(staged.stage(&first, "g", offsets(0, largest + 1)), Err(Full));
    assert_eq!(staged.clone().stage(&first, "g", offsets(0, largest)), Ok(()));
    for number in [0, 1, 0] {
        staged.stage(&first, "g", offsets(number, 3)).unwrap();
    }
    assert_eq!(format::decode(&format::encode(&staged)).as_ref(), Some(&staged));
    assert_eq!((staged.pending("g").count(), staged.pending("other").count()), (2, 0));
    assert!(staged.end(&transaction(1, 0)).is_empty());
    assert_eq!(staged.end(&first)["g"].len(), 2);
    assert_eq!(staged.stage(&first, "g", offsets(0, 0)), Err(NotOpen));
    assert_eq!((staged.pending("g").count(), staged.bytes()), (0, 0));
}

#[test]
fn aborted_transactions_before_an_offset_are_forgotten() {
    let mut log = PartitionTransactions::default();
    for number in 0..limits::ABORTED_MAX as u64 + 2 {
        write(&mut log, 1, number + 1, 2 * number);
        log.add_marker(ProducerId::new(1), Abort, at(2 * number + 1));
    }
    let markers = |log: &PartitionTransactions| -> Vec<_> {
        log.aborted(&(at(0)..at(10))).iter().map(|it| it.marker_offset.get()).collect()
    };
    log.forget_aborted(at(2));
    assert_eq!((log.unindexed(), markers(&log)), (at(2)..at(4), vec![5, 7, 9]));
    log.forget_aborted(at(7));
    assert_eq!((log.unindexed(), markers(&log)), (at(0)..at(0), vec![7, 9]));
}
