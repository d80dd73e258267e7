//! Leaves batches without records out of a fetch.
//!
//! Compaction and restores leave such batches. Several Kafka clients crash, stall or go back to the
//! start if a response has a run of them, or nothing else. All of them cope with missing offsets.

use bytes::Bytes;
use duramen_log::FRAME_OVERHEAD_BYTES;
use duramen_net::Account;
use duramen_record::{BatchView, Marker, stamp};
use duramen_types::{Offset, ProducerEpoch, ProducerId};

use crate::error::BrokerError;
use crate::forward::values::Fetched;
use crate::limits;
use crate::log::fetch::Reader;

impl Reader {
    /// Like [`Self::read_part`], but continues to the next batch with records. `skip_bytes` is what
    /// the fetch may still read for that.
    pub(super) async fn read_records(
        &self,
        offset: Offset,
        bytes_max: u64,
        account: &Account,
        may_wait: bool,
        skip_bytes: &mut u64,
    ) -> Result<Fetched, BrokerError> {
        let (mut from, may_skip) = (offset, *skip_bytes > 0);
        loop {
            let part = self.read_part(from, bytes_max, account, may_wait).await?;
            if !part.batches.is_empty() || part.next_offset <= from || !may_skip {
                return Ok(Fetched { start_offset: offset, ..part });
            }
            from = part.next_offset;
            drop(part);
            if !self.skip_empty(&mut from, skip_bytes).await? {
                return self.marker_before(offset, from).await;
            }
        }
    }

    /// Advances an offset over empty batches. Returns whether it has reached a batch with records.
    async fn skip_empty(&self, from: &mut Offset, bytes: &mut u64) -> Result<bool, BrokerError> {
        while *bytes > 0 && !self.is_loading(*from) {
            let read = self.read_visible(*from, limits::FETCH_SKIP_STEP_BYTES).await?;
            let payloads: usize = read.batches.iter().map(Bytes::len).sum();
            *bytes = bytes.saturating_sub((payloads + read.entries * FRAME_OVERHEAD_BYTES) as u64);
            if let Some(first) = with_records(&read.batches, *from).first() {
                *from = BatchView::parse_front(first)?.0.header().base_offset.max(*from);
                return Ok(true);
            }
            if read.next_offset <= *from {
                break;
            }
            *from = read.next_offset;
        }
        Ok(false)
    }

    /// Returns a commit marker at the offset before `end`, which moves the client to `end`. Without
    /// it, a consumer would never reach the end of a partition whose last marker was removed.
    async fn marker_before(&self, offset: Offset, end: Offset) -> Result<Fetched, BrokerError> {
        let (last, mut part) = (end.saturating_sub(1), self.fetched(offset, self.progress(), None));
        let local = self.group().appended_at(last).await;
        let appended = match local.map_err(|error| self.storage(&error))? {
            None => self.term_at(last).await?.map(|term| (term, self.group().time().now())),
            local => local,
        };
        if let Some((term, time)) = appended {
            let (producer, epoch) = (ProducerId::new(0), ProducerEpoch::ZERO);
            let marker = Marker { producer, epoch, is_commit: true }.build(time);
            let mut marker = marker.expect("the producer fits into a header").to_vec();
            stamp(&mut marker, last, term)?;
            (part.batches, part.next_offset) = (vec![marker.into()], end);
        }
        Ok(part)
    }
}

/// Whether the first batch has records at or after an offset.
pub(super) fn starts_at(batches: &[u8], from: Offset) -> bool {
    BatchView::parse_front(batches).is_ok_and(|(first, _)| first.header().next_offset() > from)
}

/// Returns the slices of entries that hold batches with records at or after an offset. Copies nothing.
pub(super) fn with_records(entries: &[Bytes], from: Offset) -> Vec<Bytes> {
    let mut parts = Vec::with_capacity(entries.len());
    for entry in entries {
        let (mut begin, mut rest) = (0, &entry[..]);
        while let Ok((batch, after)) = BatchView::parse_front(rest) {
            let (at, header) = (entry.len() - rest.len(), batch.header());
            if header.record_count == 0 || header.next_offset() <= from {
                parts.extend((begin < at).then(|| entry.slice(begin..at)));
                begin = entry.len() - after.len();
            }
            rest = after;
        }
        parts.extend((begin < entry.len()).then(|| entry.slice(begin..)));
    }
    parts
}

#[cfg(test)]
mod tests {
    use duramen_record::{empty_batch, split_batches};
    use duramen_types::{Term, Timestamp};

    use super::*;
    use crate::PlainRecord;
    use crate::log::produce::build;

    /// Builds an entry for each word, with a batch of one offset for each letter: `r` has a record.
    fn entries(script: &str) -> Vec<Bytes> {
        let mut offsets = (0..).map(Offset::new);
        let mut batch = |letter| {
            let offset = offsets.next().unwrap();
            let mut batch = match letter {
                'r' => build(&[PlainRecord::default()], None, Timestamp::EPOCH).unwrap().to_vec(),
                _ => empty_batch(offset, 1, Term::ZERO).unwrap().to_vec(),
            };
            stamp(&mut batch, offset, Term::ZERO).unwrap();
            batch
        };
        script.split(' ').map(|word| word.chars().flat_map(&mut batch).collect()).collect()
    }

    fn kept(script: &str, from: u64) -> Vec<Vec<u64>> {
        let offsets = |part| split_batches(part).map(|it| it.unwrap().header().base_offset.get());
        let parts = with_records(&entries(script), Offset::new(from));
        parts.into_iter().map(|part| offsets(part).collect()).collect()
    }

    #[test]
    fn empty_and_earlier_batches_are_left_out() {
        assert_eq!(kept("rr r", 0), [vec![0, 1], vec![2]]);
        assert_eq!(kept("--r-rr- - r", 0), [vec![2], vec![4, 5], vec![8]]);
        assert_eq!(kept("rrr", 2), [vec![2]]);
        assert!(kept("r-- -", 1).is_empty());
    }
}
