//! Joins consecutive batches, and merges those without records. So the size of a backup and of a
//! restored partition does not depend on how many batches compaction or transactions have emptied.

use bytes::Bytes;
use duramen_broker::limits::BATCH_RECORDS_MAX;
use duramen_record::{Batch, empty_batch};
use duramen_types::{Offset, Term};

/// The batches of the offsets `start..end`.
///
/// `start ≤ written ≤ end`; the offsets from `written` have no records.
pub(crate) struct Packer {
    bytes: Vec<u8>,
    start: u64,
    written: u64,
    end: u64,
}

impl Packer {
    pub(crate) const fn new(start: u64) -> Self {
        Self { bytes: Vec::new(), start, written: start, end: start }
    }

    /// The first offset. It moves back if the first batch has records and begins earlier.
    pub(crate) const fn start(&self) -> u64 {
        self.start
    }

    pub(crate) const fn end(&self) -> u64 {
        self.end
    }

    /// The bytes so far, without the last run of offsets without records.
    pub(crate) const fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Adds a batch, unless it ends before the next offset. A batch without records may overlap
    /// earlier ones, because compaction merges such batches.
    pub(crate) fn push(&mut self, batch: &Batch) -> Result<(), String> {
        let header = batch.header();
        let (base, next) = (header.base_offset.get(), header.next_offset().get());
        if next <= self.end {
            return Ok(());
        }
        let may_overlap = header.record_count == 0 || self.start == self.end;
        if base > self.end || (base < self.end && !may_overlap) {
            return Err(format!("a batch begins at offset {base} instead of {}", self.end));
        }
        if i64::try_from(next).is_err() {
            return Err(format!("no batch can end at offset {next}"));
        }
        if header.record_count == 0 {
            // A damaged count must not hide records.
            batch.view().verify_checksum().map_err(|error| error.to_string())?;
            self.skip_to(next);
        } else {
            self.write_empty();
            self.bytes.extend_from_slice(batch.bytes());
            (self.start, self.written, self.end) = (self.start.min(base), next, next);
        }
        Ok(())
    }

    /// Adds the offsets before `next` without records. It must fit a signed number.
    pub(crate) fn skip_to(&mut self, next: u64) {
        self.end = self.end.max(next);
        while self.end - self.written > u64::from(BATCH_RECORDS_MAX) {
            self.write_empty();
        }
    }

    pub(crate) fn finish(mut self) -> Bytes {
        self.write_empty();
        self.bytes.into()
    }

    /// Writes one batch for the pending offsets, with at most as many as every node restores. Its
    /// bytes depend only on its offsets, so an unchanged chunk is recognized.
    fn write_empty(&mut self) {
        let pending = u32::try_from(self.end - self.written).unwrap_or(u32::MAX);
        let count = pending.min(BATCH_RECORDS_MAX);
        if count > 0 {
            let batch = empty_batch(Offset::new(self.written), count, Term::ZERO);
            self.bytes.extend_from_slice(&batch.expect("the offsets were checked"));
            self.written += u64::from(count);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use duramen_record::{BatchBuilder, Compression, PlainRecord, split_batches, stamp};

    use super::*;

    /// Builds a batch with a record at each offset.
    pub(crate) fn full(offsets: std::ops::Range<u64>) -> Batch {
        let mut builder = BatchBuilder::new(Compression::None);
        for _ in offsets.clone() {
            PlainRecord::default().append_to(&mut builder).unwrap();
        }
        let mut bytes = builder.finish(None).unwrap().to_vec();
        stamp(&mut bytes, Offset::new(offsets.start), Term::new(2)).unwrap();
        Batch::parse(bytes.into()).unwrap()
    }

    pub(crate) fn empty(offsets: std::ops::Range<u64>) -> Batch {
        let count = u32::try_from(offsets.end - offsets.start).unwrap();
        Batch::parse(empty_batch(Offset::new(offsets.start), count, Term::new(2)).unwrap()).unwrap()
    }

    fn pack(start: u64, batches: impl IntoIterator<Item = Batch>) -> Result<Bytes, String> {
        let mut packer = Packer::new(start);
        batches.into_iter().try_for_each(|batch| packer.push(&batch))?;
        Ok(packer.finish())
    }

    /// Returns the offsets and the number of records of each batch.
    fn layout(bytes: Bytes) -> Vec<(u64, u64, u32)> {
        let batches = split_batches(bytes).map(Result::unwrap);
        let describe = |batch: Batch| {
            batch.view().validate().unwrap();
            let header = batch.header();
            (header.base_offset.get(), header.next_offset().get(), header.record_count)
        };
        batches.map(describe).collect()
    }

    #[test]
    fn runs_without_records_become_one_batch_wherever_their_boundaries_were() {
        let singles = (5..1_000).map(|offset| empty(offset..offset + 1));
        let before = pack(5, singles.chain([full(1_000..1_002), empty(1_002..1_009)])).unwrap();
        let merged = [empty(0..700), full(3..4), empty(600..1_000), full(1_000..1_002)];
        let tail = [empty(1_002..1_004), empty(1_002..1_009)];
        assert_eq!(pack(5, merged.into_iter().chain(tail)).unwrap(), before);
        assert_eq!(layout(before), [(5, 1_000, 0), (1_000, 1_002, 2), (1_002, 1_009, 0)]);
    }

    #[test]
    fn longest_runs_are_split_into_batches_that_nodes_accept() {
        let most = u64::from(i32::MAX.cast_unsigned());
        let batches = [empty(0..most), empty(most..2 * most), full(2 * most..2 * most + 1)];
        let found = layout(pack(0, batches).unwrap());
        assert_eq!((found.len(), found.last()), (1_025, Some(&(2 * most, 2 * most + 1, 1))));
        assert!(found.windows(2).all(|pair| pair[0].1 == pair[1].0));
        assert!(found.iter().all(|(base, next, _)| next - base <= u64::from(BATCH_RECORDS_MAX)));
    }

    #[test]
    fn only_the_first_records_may_begin_earlier_and_no_offset_may_be_missing() {
        assert_eq!(layout(pack(5, [full(4..7)]).unwrap()), [(4, 7, 3)]);
        assert!(pack(0, [empty(0..5), full(4..7)]).is_err());
        assert!(pack(0, [empty(0..5), empty(6..7)]).is_err());
    }
}
