//! Converts deliveries, which are ordered by offset, to record batches and ranges of offsets.

use bytes::Bytes;
use duramen_queue::Delivery;
use duramen_record::{BatchBuilder, Compression, stamp};
use duramen_types::Term;

use crate::format::signed;
use crate::messages::AcquiredRecords;

fn are_consecutive(one: &Delivery, next: &Delivery) -> bool {
    one.id.offset.get().checked_add(1) == Some(next.id.offset.get())
}

/// Builds a batch for each run of consecutive offsets. Returns `None` if a record fits no batch.
pub(crate) fn build_batches(deliveries: &[Delivery]) -> Option<Bytes> {
    let mut bytes = Vec::new();
    for mut run in deliveries.chunk_by(are_consecutive) {
        // A run needs several batches if its timestamps are too far apart.
        while let Some(first) = run.first() {
            let mut builder = BatchBuilder::new(Compression::None);
            let count = run.iter().map_while(|it| it.record.append_to(&mut builder).ok()).count();
            let position = bytes.len();
            bytes.extend_from_slice(&builder.finish(None).ok()?);
            stamp(&mut bytes[position..], first.id.offset, Term::ZERO).ok()?;
            run = &run[count..];
        }
    }
    Some(bytes.into_boxed_slice().into())
}

/// Returns the runs of consecutive offsets that have the same delivery count.
pub(crate) fn acquired_ranges(deliveries: &[Delivery]) -> Vec<AcquiredRecords> {
    let runs =
        deliveries.chunk_by(|one, next| are_consecutive(one, next) && one.attempt == next.attempt);
    let range = |run: &[Delivery]| AcquiredRecords {
        first_offset: signed(run[0].id.offset.get()),
        last_offset: signed(run[run.len() - 1].id.offset.get()),
        delivery_count: i16::try_from(run[0].attempt).unwrap_or(i16::MAX),
    };
    runs.map(range).collect()
}

#[cfg(test)]
mod tests {
    use duramen_queue::DeliveryId;
    use duramen_record::{PlainRecord, split_batches};
    use duramen_types::{Offset, Timestamp};

    use super::*;

    #[test]
    fn gaps_and_distant_timestamps_start_a_new_batch() {
        let deliveries = [(3, 7), (4, 7), (6, -1), (7, i64::MAX)].map(|(offset, time)| Delivery {
            id: DeliveryId { resets: 0, offset: Offset::new(offset), number: 1 },
            attempt: 1,
            record: PlainRecord { timestamp: Timestamp::from_millis(time), ..Default::default() },
        });
        let batches = split_batches(build_batches(&deliveries).unwrap());
        let last: Vec<_> = batches.map(|it| it.unwrap().header().last_offset().get()).collect();
        assert_eq!(last, [4, 6, 7]);
    }
}
