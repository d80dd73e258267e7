//! Small objects and lists for tests and the fuzzer.

use bytes::Bytes;
use duramen_types::{ClusterId, Offset, PartitionId, Term, Timestamp, TopicId, TopicPartition};

use super::format::Writer;
use super::{Change, Entry, Item, List, Owner, Span, encode_page};

/// Returns the next object of a list, with two entries of five records, and its bytes.
pub(crate) fn object(list: &List) -> (Item, Bytes) {
    let (mut writer, time, term) = (Writer::default(), Timestamp::from_millis(1), Term::new(3));
    for start in [list.end, list.end.saturating_add(5)] {
        let span = Span {
            start,
            end: start.saturating_add(5),
            first_append: time,
            last_append: time,
            max_timestamp: time,
            first_term: term,
            last_term: term,
        };
        writer.push(Entry { span, batches: Bytes::from_static(b"ab") }, crc32fast::hash(b"ab"));
    }
    let object = writer.finish(Vec::new()).expect("the entries are consecutive");
    let partition = TopicPartition { topic: TopicId::NIL, partition: PartitionId::ZERO };
    (
        object.item(list, Owner { cluster: ClusterId::NIL, partition }, 7),
        object.parts.concat().into(),
    )
}

/// Returns the next upload of a list.
pub(crate) fn upload(list: &List) -> Change {
    let (object, _) = object(list);
    let page = list.next_page().and_then(|items| encode_page(items, &object));
    Change::Append(Box::new(object), page.map(|(page, _)| Box::new(page)))
}

pub(crate) fn apply(list: &List, change: Change) -> Option<List> {
    list.after(change, Offset::new(u64::MAX), Timestamp::EPOCH)
}

pub(crate) fn list(objects: usize) -> List {
    (0..objects).fold(List::default(), |list, _| apply(&list, upload(&list)).expect("it fits"))
}
