//! The requests that are waiting for the next entry of a partition.

use bytes::{Bytes, BytesMut};
use duramen_raft::BatchSummary;
use duramen_types::Offset;

use super::ProduceItem;
use crate::limits;

/// Requests gathered into the next entry, in order.
#[derive(Default)]
pub(super) struct Gathering {
    items: Vec<ProduceItem>,
    bytes: usize,
    records: u32,
    /// A request that did not fit into this entry. It starts the next one.
    carried: Option<ProduceItem>,
}

impl Gathering {
    pub(super) const fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Whether the entry gains by waiting for more requests.
    pub(super) const fn is_small(&self) -> bool {
        self.has_room() && self.bytes < limits::SMALL_ENTRY_BYTES
    }

    /// Whether the entry should be proposed while its partition has this many in flight.
    pub(super) const fn is_due(&self, in_flight: usize, is_node_busy: bool) -> bool {
        let most = if self.is_small() && is_node_busy { 1 } else { limits::ENTRIES_IN_FLIGHT };
        !self.is_empty() && in_flight < most
    }

    /// Whether another request may be added.
    pub(super) const fn has_room(&self) -> bool {
        self.carried.is_none() && self.bytes < limits::ENTRY_BYTES
    }

    /// Adds a request. There must be room for it.
    pub(super) fn add(&mut self, item: ProduceItem) {
        debug_assert!(self.has_room(), "a request was added to a full entry");
        let bytes = self.bytes.saturating_add(item.bytes);
        let fits = self
            .items
            .first()
            .is_none_or(|first| bytes <= limits::ENTRY_BYTES && may_share(first, &item));
        match self.records.checked_add(item.records) {
            Some(records) if fits => {
                (self.bytes, self.records) = (bytes, records);
                self.items.push(item);
            }
            _ => self.carried = Some(item),
        }
    }

    /// Takes the requests of one entry, and the number of their records. A request that did not fit
    /// starts the next entry.
    pub(super) fn take(&mut self) -> (Vec<ProduceItem>, u32) {
        let taken = std::mem::take(self);
        if let Some(item) = taken.carried {
            self.add(item);
        }
        (taken.items, taken.records)
    }

    /// Removes all requests.
    pub(super) fn clear(&mut self) -> impl Iterator<Item = ProduceItem> + use<> {
        let taken = std::mem::take(self);
        taken.items.into_iter().chain(taken.carried)
    }
}

/// Whether two requests may be in one entry. A condition or the end of a transaction can make the
/// log reject an entry. Producers without sequence numbers must not be affected, because their
/// retries would be stored out of order.
fn may_share(first: &ProduceItem, next: &ProduceItem) -> bool {
    first.expected.is_none() && next.expected.is_none() && kind(first) == kind(next)
}

/// Returns the condition of an entry. A request with a condition is the only one of its entry.
pub(super) fn expected_offset(items: &[ProduceItem]) -> Option<Offset> {
    items.first()?.expected
}

/// What all batches of an entry must agree on. Those of a request always do.
fn kind(item: &ProduceItem) -> (bool, bool) {
    let first = item.summaries.first();
    (
        first.is_some_and(BatchSummary::is_transactional),
        first.is_some_and(BatchSummary::gets_append_time),
    )
}

/// Takes the batches of an entry as one buffer. A single large request is not copied: usually
/// nothing else uses its buffer, so that offsets can be stamped in place, and the batches are most
/// of it.
pub(super) fn payload(items: &mut [ProduceItem]) -> Bytes {
    match items {
        [one] if one.bytes >= limits::KEPT_IN_PLACE_MIN => std::mem::take(&mut one.batches),
        items => {
            let bytes = items.iter().map(|item| item.bytes).sum();
            let mut payload = BytesMut::with_capacity(bytes);
            for item in items {
                payload.extend_from_slice(&std::mem::take(&mut item.batches));
            }
            payload.freeze()
        }
    }
}

#[cfg(test)]
mod tests {
    use duramen_record::{BatchView, Marker};
    use duramen_types::{ProducerEpoch, ProducerId, Timestamp};
    use tokio::sync::oneshot;

    use super::*;

    fn item(number: u32, bytes: usize) -> ProduceItem {
        let (reply, _) = oneshot::channel();
        let batches = Bytes::from(vec![0; bytes]);
        ProduceItem {
            batches,
            summaries: Vec::new(),
            bytes,
            records: number,
            max_timestamp: Timestamp::MIN,
            producer: None,
            begins: None,
            expected: None,
            reply,
        }
    }

    /// The sizes of the entries for requests of these sizes.
    fn entries(sizes: &[usize]) -> Vec<usize> {
        let mut gathering = Gathering::default();
        let (mut entries, mut expected) = (Vec::new(), 0..);
        let mut waiting = (0..).zip(sizes).peekable();
        while waiting.peek().is_some() || !gathering.is_empty() {
            while gathering.has_room()
                && let Some((number, size)) = waiting.next()
            {
                gathering.add(item(number, *size));
            }
            let (mut items, _) = gathering.take();
            assert!(items.iter().map(|item| item.records).eq(expected.by_ref().take(items.len())));
            entries.push(payload(&mut items).len());
        }
        assert_eq!(
            expected.next(),
            u32::try_from(sizes.len()).ok(),
            "all requests must be in entries"
        );
        entries
    }

    #[test]
    fn entry_exceeds_its_limit_only_for_a_single_larger_request() {
        let max = limits::ENTRY_BYTES;
        assert_eq!(entries(&[max / 2, max / 2, 1]), [max, 1]);
        assert_eq!(entries(&[max / 2, max / 2 + 1, 1]), [max / 2, max / 2 + 2]);
        assert_eq!(entries(&[1, max * 3, 1, max]), [1, max * 3, 1, max]);
        assert_eq!(entries(&[max - 1, max - 1, max - 1]), [max - 1; 3]);
    }

    #[test]
    fn only_a_single_large_request_is_not_copied() {
        let large = limits::KEPT_IN_PLACE_MIN;
        for (sizes, stays) in [(&[large][..], true), (&[large - 1], false), (&[large, 1], false)] {
            let mut items: Vec<_> = sizes.iter().map(|size| item(0, *size)).collect();
            let before = items[0].batches.as_ptr();
            let entry = payload(&mut items);
            assert_eq!(entry.as_ptr() == before, stays, "{sizes:?}");
            // The requests must not keep a reference to the buffer.
            assert!(entry.is_unique());
        }
    }

    #[test]
    fn only_a_small_entry_on_a_busy_node_waits_for_the_previous_one() {
        let most_in_flight = |bytes, is_node_busy| {
            let mut gathering = Gathering::default();
            assert!(!gathering.is_due(0, is_node_busy));
            gathering.add(item(1, bytes));
            (0..100).take_while(|in_flight| gathering.is_due(*in_flight, is_node_busy)).count()
        };
        let (large, all) = (limits::SMALL_ENTRY_BYTES, limits::ENTRIES_IN_FLIGHT);
        assert_eq!([large - 1, large].map(|bytes| most_in_flight(bytes, true)), [1, all]);
        assert_eq!([large - 1, large].map(|bytes| most_in_flight(bytes, false)), [all, all]);
    }

    #[test]
    fn clearing_returns_all_waiting_requests() {
        let mut gathering = Gathering::default();
        gathering.add(item(0, 1));
        gathering.add(item(1, limits::ENTRY_BYTES));
        assert!(!gathering.has_room());
        assert_eq!(gathering.clear().map(|item| item.records).collect::<Vec<_>>(), [0, 1]);
        assert!(gathering.is_empty() && gathering.has_room());
    }

    #[test]
    fn number_of_records_in_an_entry_does_not_overflow() {
        let mut gathering = Gathering::default();
        for records in [i32::MAX.cast_unsigned(), i32::MAX.cast_unsigned(), 2] {
            assert!(gathering.has_room());
            gathering.add(item(records, 1));
        }
        assert!(!gathering.has_room());
        let (items, records) = gathering.take();
        assert_eq!((items.len(), records), (2, u32::MAX - 1));
        assert_eq!(gathering.take().1, 2);
    }

    #[test]
    fn conditional_request_has_its_own_entry() {
        let offset = Some(Offset::new(7));
        let mut gathering = Gathering::default();
        let mut entries = Vec::new();
        for expected in [None, None, offset, offset, None] {
            if !gathering.has_room() {
                entries.push(gathering.take().0);
            }
            gathering.add(ProduceItem { expected, ..item(1, 1) });
        }
        while !gathering.is_empty() {
            entries.push(gathering.take().0);
        }
        let found: Vec<_> = entries.iter().map(|it| (it.len(), expected_offset(it))).collect();
        assert_eq!(found, [(2, None), (1, offset), (1, offset), (1, None)]);
    }

    #[test]
    fn transactional_requests_share_no_entry_with_others() {
        let marker =
            Marker { producer: ProducerId::new(1), epoch: ProducerEpoch::ZERO, is_commit: true };
        let batch = marker.build(Timestamp::EPOCH).unwrap();
        let summary = || BatchSummary::from(BatchView::parse_front(&batch).unwrap().0.header());
        let transactional = || ProduceItem { summaries: vec![summary()], ..item(1, 1) };
        let mut gathering = Gathering::default();
        [transactional(), transactional(), item(1, 1)].into_iter().for_each(|it| gathering.add(it));
        assert_eq!(gathering.take().0.len(), 2);
        gathering.add(transactional());
        assert_eq!(gathering.take().0.len(), 1);
    }
}
