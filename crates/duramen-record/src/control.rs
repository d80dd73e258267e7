//! Batches without a client's records: the markers that end transactions, and empty batches.
//!
//! A marker is a control batch of one record (KIP-98). All numbers are big-endian.
//!
//! ```text
//! key    version i16 = 0 · type i16: 0 abort, 1 commit
//! value  version i16 = 0 · coordinator epoch i32 = 0
//! ```

use bytes::Bytes;
use duramen_types::{Offset, ProducerEpoch, ProducerId, Sequence, Term, Timestamp};

use crate::limits::HEADER_BYTES;
use crate::{
    Attributes, BatchBuilder, BatchError, BatchHeader, BatchView, BuildError, Compression,
    ProducerStamp, RecordRef, stamp,
};

/// The end of a transaction in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// The producer of the transaction.
    pub producer: ProducerId,
    /// The producer's epoch.
    pub epoch: ProducerEpoch,
    /// Whether the transaction is committed. Otherwise it is aborted.
    pub is_commit: bool,
}

impl Marker {
    /// Builds the control batch.
    ///
    /// # Errors
    /// [`BuildError::ProducerRange`] if the producer's numbers exceed the signed header fields.
    pub fn build(self, timestamp: Timestamp) -> Result<Bytes, BuildError> {
        let key = [0, 0, 0, u8::from(self.is_commit)];
        let mut builder = BatchBuilder::new(Compression::None);
        let record = RecordRef { key: Some(&key), value: Some(&[0; 6]), timestamp };
        builder.append(record, [].into_iter())?;
        let Self { producer: id, epoch, .. } = self;
        let producer = ProducerStamp { id, epoch, base_sequence: Sequence::ZERO };
        builder.finish_as(Some(producer), Attributes::control)
    }

    /// Reads the first batch in `bytes`. Returns `None` if it is not a marker.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let (batch, _) = BatchView::parse_front(bytes).ok()?;
        let stamp = batch.header().producer.filter(|_| batch.header().attributes.is_control())?;
        let payload = batch.bytes().get(HEADER_BYTES..)?;
        let is_commit = match batch.records(payload).next()?.ok()?.key? {
            [0, 0, 0, 0] => false,
            [0, 0, 0, 1] => true,
            _ => return None,
        };
        Some(Self { producer: stamp.id, epoch: stamp.epoch, is_commit })
    }
}

impl BatchHeader {
    /// Builds a batch that has the offsets of this one, but no records and no producer. Readers skip
    /// these offsets.
    #[must_use]
    pub fn empty_batch(&self) -> [u8; HEADER_BYTES] {
        let none = Timestamp::from_millis(-1);
        let header = Self {
            attributes: Attributes::default(),
            base_timestamp: none,
            max_timestamp: none,
            producer: None,
            record_count: 0,
            ..self.clone()
        };
        let mut batch = [0; HEADER_BYTES];
        header.write(&mut batch).expect("a header without a producer fits into its own size");
        if let Some(epoch) = self.leader_epoch {
            stamp(&mut batch, self.base_offset, epoch).expect("both were read from their fields");
        }
        batch
    }
}

/// Replaces some of the batches with [empty ones](BatchHeader::empty_batch). Copies nothing unless one
/// is hidden.
pub fn hide_batches(batches: Bytes, is_hidden: impl Fn(&BatchHeader) -> bool) -> Bytes {
    let mut visible = Vec::new();
    let mut copied = 0;
    let mut start = 0;
    while let Ok((batch, rest)) = BatchView::parse_front(&batches[start..]) {
        let end = batches.len() - rest.len();
        if is_hidden(batch.header()) {
            visible.extend_from_slice(&batches[copied..start]);
            visible.extend_from_slice(&batch.header().empty_batch());
            copied = end;
        }
        start = end;
    }
    if copied == 0 {
        return batches;
    }
    visible.extend_from_slice(&batches[copied..]);
    visible.into()
}

/// Builds a batch without records and without a producer for `count` offsets, at least one.
///
/// # Errors
/// [`BatchError::BadField`] if a number exceeds its field.
pub fn empty_batch(base_offset: Offset, count: u32, epoch: Term) -> Result<Bytes, BatchError> {
    let last_offset_delta = count.checked_sub(1).filter(|delta| i32::try_from(*delta).is_ok());
    let bad = BatchError::BadField { field: "last offset delta", value: i64::from(count) - 1 };
    let header = BatchHeader {
        base_offset: Offset::ZERO,
        size_bytes: HEADER_BYTES,
        leader_epoch: None,
        crc: 0,
        attributes: Attributes::default(),
        last_offset_delta: last_offset_delta.ok_or(bad)?,
        base_timestamp: Timestamp::MIN,
        max_timestamp: Timestamp::MIN,
        producer: None,
        record_count: 0,
    };
    let mut batch = header.empty_batch();
    stamp(&mut batch, base_offset, epoch)?;
    Ok(Bytes::copy_from_slice(&batch))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARKER: Marker =
        Marker { producer: ProducerId::new(9), epoch: ProducerEpoch::new(2), is_commit: true };

    #[test]
    fn marker_has_the_bytes_of_kafka() {
        let mut bytes = MARKER.build(Timestamp::from_millis(5)).unwrap().to_vec();
        assert_eq!(bytes[21..23], [0, 0x30]);
        assert_eq!(bytes[HEADER_BYTES..], [32, 0, 0, 0, 8, 0, 0, 0, 1, 12, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(Marker::read(&bytes), Some(MARKER));
        bytes[53..57].fill(0xff);
        assert_eq!(Marker::read(&bytes), Some(MARKER), "Kafka's sequence number is -1");
        bytes[22] = 0x10;
        assert_eq!(Marker::read(&bytes), None);
    }

    #[test]
    fn only_hidden_batches_are_replaced() {
        let build = |is_private: bool| {
            let mut builder = BatchBuilder::new(Compression::None);
            let record = RecordRef { key: None, value: Some(b"v"), timestamp: Timestamp::EPOCH };
            builder.append(record, [].into_iter()).unwrap();
            let Marker { producer: id, epoch, .. } = MARKER;
            let stamp = ProducerStamp { id, epoch, base_sequence: Sequence::ZERO };
            if is_private { builder.finish_private(stamp) } else { builder.finish(Some(stamp)) }
        };
        let public = build(false).unwrap();
        let private = build(true).unwrap();
        let empty = BatchHeader::parse(&private).unwrap().empty_batch();
        let hide = |batches| hide_batches(batches, |it| it.attributes.is_private());
        let all = [&public[..], &private, &private, &public].concat();
        assert_eq!(hide(all.into()), [&public[..], &empty, &empty, &public].concat());
        assert_eq!(hide(public.clone()).as_ptr(), public.as_ptr());
    }

    #[test]
    fn empty_batch_covers_up_to_two_billion_offsets() {
        let build = |count| empty_batch(Offset::new(7), count, Term::new(3));
        for count in [1, 1 << 31] {
            let bytes = build(count).unwrap();
            let batch = BatchView::parse(&bytes).unwrap();
            batch.validate().unwrap();
            let BatchHeader { record_count, leader_epoch, .. } = *batch.header();
            assert_eq!(batch.header().next_offset(), Offset::new(7 + u64::from(count)));
            assert_eq!((record_count, leader_epoch), (0, Some(Term::new(3))));
        }
        assert!(build(0).is_err() && build((1 << 31) + 1).is_err());
    }

    #[test]
    fn empty_batch_keeps_offsets_and_leader_epoch() {
        let header = BatchHeader::parse(&MARKER.build(Timestamp::EPOCH).unwrap()).unwrap();
        let (base_offset, leader_epoch) = (Offset::new(7), Some(Term::new(3)));
        let empty =
            BatchHeader { base_offset, leader_epoch, last_offset_delta: 4, ..header }.empty_batch();
        let batch = BatchView::parse(&empty).unwrap();
        batch.validate().unwrap();
        let header = batch.header();
        assert_eq!((header.base_offset, header.next_offset()), (base_offset, Offset::new(12)));
        assert_eq!(
            (header.leader_epoch, header.producer, header.record_count),
            (leader_epoch, None, 0)
        );
    }
}
