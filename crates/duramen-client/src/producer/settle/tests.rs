//! Tests each rule with batches of ten records at the sequence numbers 0, 10, 20 …

use duramen_proto::v1;
use duramen_record::{Batch, BatchBuilder, Compression, ProducerStamp, RecordRef};
use duramen_types::{ProducerEpoch, ProducerId, Timestamp, TopicId};
use futures::FutureExt;
use tokio::time::Instant;

use super::*;
use crate::ErrorKind;
use crate::producer::accumulator::Open;
use crate::producer::delivery::{Completer, Delivery};
use crate::producer::sealed::Permits;

const RECORDS: u32 = 10;

/// Creates a batch at the given position, and the delivery of its first record.
fn batch(place: u32, maybe_stored: bool) -> (Sealed, Delivery) {
    let mut builder = BatchBuilder::new(Compression::None);
    for _ in 0..RECORDS {
        builder.append(RecordRef::default(), [].into_iter()).unwrap();
    }
    let open = Open {
        builder,
        completer: Completer::default(),
        permits: Permits::default(),
        since: Instant::now(),
        linger: None,
    };
    let delivery = Delivery {
        outcome: Arc::clone(open.completer.outcome()),
        partition: PartitionId::ZERO,
        index: 0,
        timestamp: Timestamp::EPOCH,
        waker: None,
    };
    let stamp = ProducerStamp {
        id: ProducerId::new(1),
        epoch: ProducerEpoch::ZERO,
        base_sequence: Sequence::new(place * RECORDS),
    };
    let mut sealed = Sealed::seal(open, Some(stamp), Instant::now()).unwrap();
    sealed.maybe_stored = maybe_stored;
    sealed.alone = true;
    (sealed, delivery)
}

fn refused(code: ErrorCode) -> Failure {
    Failure::Refused(Box::new(v1::Error { code: code.into(), ..v1::Error::default() }))
}

fn lost() -> Failure {
    Failure::Lost(ClientError::Closed { what: "stream" })
}

/// The outcome for a batch: the kind of its error, or its new sequence number.
#[derive(Debug, PartialEq, Eq)]
enum Fate {
    Failed(ErrorKind),
    At(u32),
}

use Fate::{At, Failed as Gone};

fn fates(failures: Vec<(bool, Failure)>) -> (Vec<Fate>, Settled) {
    fates_of(failures, false)
}

fn fates_of(failures: Vec<(bool, Failure)>, ends_at_failure: bool) -> (Vec<Fate>, Settled) {
    let topic = PinnedTopic { name: "t".into(), id: TopicId::NIL, partitions: 1 };
    let terms = Terms {
        topic: &topic,
        partition: PartitionId::ZERO,
        delivery_timeout: Duration::from_secs(1),
        last: None,
        ends_at_failure,
    };
    let mut deliveries = Vec::new();
    let mut failed = Vec::new();
    for (place, (maybe_stored, failure)) in failures.into_iter().enumerate() {
        let (batch, delivery) = batch(u32::try_from(place).unwrap(), maybe_stored);
        deliveries.push(delivery);
        failed.push(Failed { batch, failure });
    }
    let settled = settle(failed, &terms);
    let mut kept = settled.retry.iter();
    let fates = deliveries.into_iter().map(|delivery| match delivery.now_or_never() {
        Some(result) => Gone(result.unwrap_err().kind()),
        None => {
            let batch = kept.next().unwrap();
            let header = Batch::parse(batch.bytes.clone()).unwrap().header().clone();
            assert_eq!(header.producer, batch.stamp, "the encoded header matches the stamp");
            At(batch.stamp.unwrap().base_sequence.get())
        }
    });
    let fates = fates.collect();
    assert!(kept.next().is_none());
    (fates, settled)
}

#[test]
fn retryable_batches_are_sent_again_unchanged() {
    let (fates, settled) = fates(vec![
        (false, lost()),
        (true, refused(ErrorCode::NotLeader)),
        (false, refused(ErrorCode::OutOfOrderSequence)),
        (false, refused(ErrorCode::UnknownProducer)),
    ]);
    assert_eq!(fates, [At(0), At(10), At(20), At(30)]);
    assert!(!settled.renew && settled.next_sequence.is_none() && settled.dead.is_none());
    let flags: Vec<bool> = settled.retry.iter().map(|batch| batch.maybe_stored).collect();
    assert_eq!(flags, [true, true, false, false]);
}

#[test]
fn later_batches_are_renumbered_after_a_permanent_failure() {
    let (fates, settled) = fates(vec![
        (false, refused(ErrorCode::Overloaded)),
        (false, refused(ErrorCode::RecordTooLarge)),
        (true, refused(ErrorCode::OutOfOrderSequence)),
        (false, Failure::Expired),
        (false, refused(ErrorCode::OutOfOrderSequence)),
    ]);
    let expected = [At(0), Gone(ErrorKind::Invalid), At(10), Gone(ErrorKind::Retry), At(20)];
    assert_eq!(fates, expected);
    assert_eq!(settled.next_sequence, Some(Sequence::new(30)));
    assert!(!settled.renew);
}

#[test]
fn expired_batch_with_unknown_outcome_requires_a_new_producer_id() {
    let (fates, settled) = fates(vec![
        (true, Failure::Expired),
        (false, lost()),
        (false, refused(ErrorCode::OutOfOrderSequence)),
    ]);
    // The second batch may be stored with the old id, so it must not be sent with a new one.
    let unknown = || Gone(ErrorKind::UnknownOutcome);
    assert_eq!(fates, [unknown(), unknown(), At(20)]);
    assert!(settled.renew);
}

#[test]
fn forgotten_producer_gets_a_new_id_unless_a_batch_may_be_stored() {
    let (first, settled) = fates(vec![
        (false, refused(ErrorCode::UnknownProducer)),
        (false, refused(ErrorCode::UnknownProducer)),
    ]);
    assert_eq!(first, [At(0), At(10)]);
    assert!(settled.renew);
    let (second, settled) = fates(vec![
        (true, refused(ErrorCode::UnknownProducer)),
        (false, refused(ErrorCode::UnknownProducer)),
    ]);
    assert_eq!(second, [Gone(ErrorKind::UnknownOutcome), At(10)]);
    assert!(settled.renew);
}

#[test]
fn rejected_first_sequence_is_an_error_and_requires_a_new_producer_id() {
    let (fates, settled) = fates(vec![
        (false, refused(ErrorCode::OutOfOrderSequence)),
        (false, refused(ErrorCode::OutOfOrderSequence)),
    ]);
    assert_eq!(fates, [Gone(ErrorKind::Invalid), At(10)]);
    assert!(settled.renew);
}

#[test]
fn continued_producer_stops_at_the_first_record_that_fails() {
    for failure in [
        refused(ErrorCode::RecordTooLarge),
        refused(ErrorCode::OutOfOrderSequence),
        refused(ErrorCode::UnknownProducer),
        Failure::Expired,
    ] {
        let behind = || (false, refused(ErrorCode::OutOfOrderSequence));
        let (fates, settled) = fates_of(vec![(false, failure), behind(), behind()], true);
        assert!(fates.iter().all(|fate| matches!(fate, Gone(_))), "{fates:?}");
        assert!(settled.dead.is_some() && settled.retry.is_empty() && !settled.renew);
    }
    let (kept, settled) = fates_of(vec![(true, lost()), (false, lost())], true);
    assert_eq!(kept, [At(0), At(10)], "a transient failure does not stop the producer");
    assert!(settled.dead.is_none());
}

#[test]
fn fenced_producer_fails_all_batches_and_reports_which_may_be_stored() {
    let (fates, settled) = fates(vec![
        (false, refused(ErrorCode::Unavailable)),
        (false, refused(ErrorCode::ProducerFenced)),
        (true, refused(ErrorCode::ProducerFenced)),
        (false, lost()),
    ]);
    let fenced = || Gone(ErrorKind::Fenced);
    let unknown = || Gone(ErrorKind::UnknownOutcome);
    assert_eq!(fates, [fenced(), fenced(), unknown(), unknown()]);
    assert!(settled.dead.is_some());
}
