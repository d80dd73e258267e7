//! Removes records from a stored batch, for compaction.
//!
//! The result keeps the header: offsets, timestamps, flags and the producer's sequence numbers. The
//! remaining records keep their bytes and their codec. So the result depends only on which records
//! remain, and not on the steps in which the others were removed.

use bytes::Bytes;
use duramen_types::Term;
use thiserror::Error;

use crate::limits::HEADER_BYTES;
use crate::{Batch, BatchError, BatchHeader, BuildError, RecordView, compression, stamp};

/// Why records could not be removed from a batch.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RetainError {
    /// The batch is invalid.
    #[error("could not read the batch")]
    Read(#[from] BatchError),
    /// The remaining records could not be encoded.
    #[error("could not write the batch")]
    Write(#[from] BuildError),
}

/// Returns a batch with only the records for which `keep` returns `true`, or `None` if these are
/// all of them. `payload` is the result of [`Batch::payload`].
///
/// # Errors
/// [`RetainError`].
pub fn retain_records(
    batch: &Batch,
    payload: &[u8],
    mut keep: impl FnMut(&RecordView<'_>) -> bool,
) -> Result<Option<Bytes>, RetainError> {
    let header = batch.header();
    let (mut kept, mut record_count, mut start) = (Vec::new(), 0, 0);
    let mut records = batch.records(payload);
    while let Some(record) = records.next() {
        let end = payload.len() - records.bytes_left();
        if keep(&record?) {
            kept.extend_from_slice(&payload[start..end]);
            record_count += 1;
        }
        start = end;
    }
    if record_count == header.record_count {
        return Ok(None);
    }
    if record_count == 0 {
        return remove_records(header).map(Some);
    }
    let compression = header.attributes.compression()?;
    let mut bytes = vec![0; HEADER_BYTES];
    compression::compress(compression, &kept, &mut bytes)
        .map_err(|_| BuildError::Compress { compression })?;
    finish(&BatchHeader { record_count, ..header.clone() }, bytes).map(Some)
}

/// Returns a batch with this header and without records. Readers use it to advance their position,
/// and replicas to restore the state of its producer.
///
/// # Errors
/// [`RetainError`] if a field of the header exceeds its range.
pub fn remove_records(header: &BatchHeader) -> Result<Bytes, RetainError> {
    let attributes = header.attributes.uncompressed();
    finish(&BatchHeader { attributes, record_count: 0, ..header.clone() }, vec![0; HEADER_BYTES])
}

/// Returns a batch of another cluster without its producer and its transaction, and with an exact
/// max timestamp. `payload` is the result of [`Batch::payload`].
///
/// # Errors
/// [`RetainError`].
pub fn detach(batch: &Batch, payload: &[u8]) -> Result<Batch, RetainError> {
    let mut latest = None;
    for record in batch.records(payload) {
        latest = latest.max(Some(record?.timestamp));
    }
    let header = batch.header().clone();
    let (attributes, max_timestamp) =
        (header.attributes.detached(), latest.unwrap_or(header.max_timestamp));
    let header = BatchHeader { attributes, max_timestamp, producer: None, ..header };
    Ok(Batch::parse(finish(&header, batch.bytes().to_vec())?)?)
}

fn finish(header: &BatchHeader, mut bytes: Vec<u8>) -> Result<Bytes, RetainError> {
    header.write(&mut bytes)?;
    stamp(&mut bytes, header.base_offset, header.leader_epoch.unwrap_or(Term::ZERO))?;
    Ok(bytes.into())
}

#[cfg(test)]
mod tests {
    use duramen_types::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

    use super::*;
    use crate::{BatchBuilder, Compression, HeaderRef, PlainRecord, ProducerStamp, RecordRef};

    /// A batch of eight records from offset 100 on.
    fn stored(compression: Compression) -> Batch {
        let mut builder = BatchBuilder::new(compression);
        for number in 0..8 {
            let (key, value) = ([number], [number; 200]);
            let timestamp = Timestamp::from_millis(1_000 - i64::from(number));
            let record = RecordRef { key: Some(&key), value: Some(&value), timestamp };
            builder.append(record, [HeaderRef { key: b"h", value: None }].into_iter()).unwrap();
        }
        let (id, epoch) = (ProducerId::new(5), ProducerEpoch::new(2));
        let producer = ProducerStamp { id, epoch, base_sequence: Sequence::new(40) };
        let mut bytes = builder.finish(Some(producer)).unwrap().to_vec();
        stamp(&mut bytes, Offset::new(100), Term::new(3)).unwrap();
        Batch::parse(bytes.into()).unwrap()
    }

    /// Keeps the records whose bits are set in `mask`.
    fn retain(batch: &Batch, mask: u8) -> Batch {
        let payload = batch.payload(usize::MAX).unwrap();
        let keep = |record: &RecordView<'_>| (mask >> (record.offset.get() - 100)) & 1 == 1;
        let bytes = retain_records(batch, &payload, keep).unwrap();
        bytes.map_or_else(|| batch.clone(), |bytes| Batch::parse(bytes).unwrap())
    }

    fn records(batch: &Batch) -> Vec<PlainRecord> {
        let payload = batch.payload(usize::MAX).unwrap();
        batch.records(&payload).map(|it| PlainRecord::from_view(it.unwrap(), &payload)).collect()
    }

    #[test]
    fn remaining_records_and_the_header_are_unchanged() {
        for compression in Compression::ALL {
            let batch = stored(compression);
            for (mask, numbers) in [(0, &[][..]), (0b0010_0110, &[1, 2, 5]), (0x80, &[7])] {
                let kept = retain(&batch, mask);
                kept.view().validate().unwrap();
                let all = records(&batch);
                let expected: Vec<_> = numbers.iter().map(|at: &usize| all[*at].clone()).collect();
                assert_eq!(records(&kept), expected);
                let fields = |it: &BatchHeader| {
                    (it.base_offset, it.next_offset(), it.producer, it.leader_epoch)
                };
                assert_eq!(fields(kept.header()), fields(batch.header()));
            }
            assert_eq!(retain(&batch, 0).bytes().len(), HEADER_BYTES);
        }
    }

    #[test]
    fn bytes_do_not_depend_on_the_steps() {
        for compression in Compression::ALL {
            let batch = stored(compression);
            assert_eq!(retain(&batch, 0xff).bytes(), batch.bytes());
            for (first, second) in [(0xf7, 0x3c), (0x03, 0x01), (0x01, 0), (0x55, 0xff)] {
                let at_once = retain(&batch, first & second);
                assert_eq!(retain(&retain(&batch, first), second).bytes(), at_once.bytes());
            }
        }
    }
}
