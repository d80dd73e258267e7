//! Pages of backups.

use ::bytes::Bytes;

use super::*;

const NEW: LedgerId = LedgerId::new(77);

/// Ledgers with the entries that they were built from.
#[derive(Default)]
struct Restored {
    ledgers: Ledgers,
    entries: Vec<Bytes>,
}

impl Restored {
    /// Imports each page twice.
    fn of(pages: &[Vec<u8>], import: fn(&Ledgers, &[u8]) -> Result<Vec<u8>, PageError>) -> Self {
        let mut this = Self::default();
        for page in pages {
            let entry = import(&this.ledgers, page).unwrap();
            this.ledgers.apply(LedgerEntry::new(this.entries.len() as u64), &entry).unwrap();
            this.entries.push(entry.into());
        }
        assert!(pages.iter().all(|page| import(&this.ledgers, page).unwrap().is_empty()));
        this
    }

    fn read(&self, entry: LedgerEntry) -> Option<Bytes> {
        self.entries.get(usize::try_from(entry.get()).unwrap()).cloned()
    }
}

fn import(ledgers: &Ledgers, page: &[u8]) -> Result<Vec<u8>, PageError> {
    ledgers.import_ledger(
        ImportTarget {
            ledger: NEW,
            end_offset: at(10),
            level: duramen_types::FeatureLevel::NEWEST,
        },
        page,
    )
}

fn import_outputs(ledgers: &Ledgers, page: &[u8]) -> Result<Vec<u8>, PageError> {
    ledgers.import_outputs(page, duramen_types::FeatureLevel::NEWEST, |_| {
        Some(Destination { topic: OUT.topic, partitions: 100 })
    })
}

fn pages(export: impl Fn(&[u8]) -> Result<ExportedPage, PageError>) -> Vec<Vec<u8>> {
    let next =
        |last: &ExportedPage| (!last.cursor.is_empty()).then(|| export(&last.cursor).unwrap());
    let all = std::iter::successors(Some(export(&[]).unwrap()), next);
    all.map(|it| it.page).filter(|page| !page.is_empty()).collect()
}

fn export(queue: &Harness, cursor: &[u8]) -> Result<ExportedPage, PageError> {
    queue.follower.export_ledger(FIRST, cursor, &|entry| queue.log.read_entry(entry))
}

impl Harness {
    /// Replaces the ledger with one from its backup. Returns the number of pages.
    pub(super) fn back_up_and_restore(&mut self) -> usize {
        let (saved, mut ledgers) = (pages(|cursor| export(self, cursor)), Ledgers::default());
        let level = duramen_types::FeatureLevel::NEWEST;
        let target = ImportTarget { ledger: FIRST, end_offset: self.log.offsets.end, level };
        for page in &saved {
            let (payload, time) =
                (Bytes::from(ledgers.import_ledger(target, page).unwrap()), self.time());
            ledgers.apply(self.log.append_entry(payload.clone(), time), &payload).unwrap();
        }
        self.elect(ledgers);
        saved.len()
    }
}

#[test]
fn state_of_a_session_has_fixed_bytes_and_is_restored_once() {
    let saved = [[&[0; 14][..], &[6, 1, b'k', 6, 1, b's']].concat()];
    let new = Restored::of(&saved, import);
    assert_eq!(
        pages(|cursor| new.ledgers.export_ledger(NEW, cursor, &|it| Ok(new.read(it)))),
        saved
    );
}

#[test]
fn pages_have_fixed_bytes() {
    let mut queue = Harness::new("", &["a", "b"]);
    queue.take(2);
    queue.settle(&[0], done_with([]));
    let (begin, message) = ([0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0, 0], [1, 1, 0, 1, 0, 0, 0, 0]);
    assert_eq!(export(&queue, &[]).unwrap().page, [&begin[..], &message].concat());
}

#[test]
fn ledger_with_copied_records_is_restored_from_several_pages() {
    let mut queue = Harness::new("", &[]);
    queue.append(&vec![sized(300 << 10); 3]);
    assert_eq!(queue.work(3, reject("broken")), [0, 1, 2]);
    queue.trim_and_change_leader();
    let saved = pages(|cursor| export(&queue, cursor));
    assert_eq!(saved.len(), 2);
    let new = Restored::of(&saved, import);
    assert_eq!(new.ledgers.ledgers[&NEW].messages, queue.follower.ledgers[&FIRST].messages);
    assert!(
        pages(|cursor| new.ledgers.export_ledger(NEW, cursor, &|it| Ok(new.read(it)))) == saved
    );

    let cursor = export(&queue, &[]).unwrap().cursor;
    queue.call(Call::Reset { to: Start::Latest, request: Some(1) }).unwrap();
    assert!(matches!(export(&queue, &cursor), Err(PageError::Reset)));
}

#[test]
fn restored_records_are_duplicates_only_if_their_timestamps_are_within_the_window() {
    let mut queue = Harness::new("", &[]);
    let mut restored = policy("dedup.window=10s").unwrap();
    restored.restored_until = Some(queue.time());
    queue.definitions.policies.insert(FIRST, restored.into());
    queue.redefine();
    let sent = |ms| PlainRecord { timestamp: Timestamp::from_millis(ms), ..record("message-id=a") };
    queue.append(&[0, 10_000, 20_001].map(sent));
    assert_eq!(queue.work(9, Outcome::DONE), [0, 2]);
    queue.advance(1);
    queue.change_leader();
    // Between two new records, only the append times count.
    queue.append(&[50_000, 90_000].map(sent));
    assert_eq!(queue.work(9, Outcome::DONE), [3]);
}

#[test]
fn unsent_outputs_are_restored_once() {
    let mut queue = Harness::new("", &["a"; 3]);
    for offset in queue.take(3) {
        queue.settle(&[offset], done_with([sized(200 << 10)]));
    }
    let (name, read) = (|_| Some("out".to_owned()), |entry| queue.log.read_entry(entry));
    let saved = pages(|cursor| queue.follower.export_outputs(cursor, name, &read));
    assert_eq!(saved.len(), 2);
    assert_eq!(Restored::of(&saved, import_outputs).ledgers.outbox.bytes, 600 << 10);
}

#[test]
fn impossible_pages_are_rejected() {
    let begin = |frontier, done: &[u8]| [&[0, 0, 0, 0, 0, frontier], done, &[0; 7]].concat();
    let ready = |offset| vec![1, offset, 0, 0, 0, 0, 0, 0];
    let problem = |result: Result<Vec<u8>, PageError>| result.unwrap_err().to_string();
    let empty = Ledgers::default();
    for (page, expected) in [
        (vec![begin(11, &[0])], "the frontier is outside the log"),
        (vec![begin(5, &[255, 255, 255, 255, 255, 255, 255, 1])], "a total is too high"),
        (vec![ready(0)], "a message is outside its ledger"),
        (vec![begin(5, &[0]), ready(5)], "a message is outside its ledger"),
        (vec![begin(5, &[0]), ready(1), ready(1)], "the items are in the wrong order"),
        (vec![begin(5, &[0]), vec![1, 0, 1, 9, 0, 0, 0, 0, 0]], "a message is leased"),
        (vec![vec![9]], "the bytes are malformed"),
    ] {
        assert_eq!(problem(import(&empty, &page.concat())), expected);
    }

    let mut builder = duramen_record::BatchBuilder::new(duramen_record::Compression::None);
    let headers = vec![(String::new(), None); crate::limits::PAGE_RECORD_BYTES_MAX / 64];
    PlainRecord { headers, ..PlainRecord::default() }.append_to(&mut builder).unwrap();
    let mut page = vec![4, 0, 0, 0, 5];
    postcard::to_extend(&builder.finish(None).unwrap(), &mut page).unwrap();
    assert_eq!(problem(import_outputs(&empty, &page)), "the records are too large");

    let full = Ledgers::with_open_messages(crate::limits::RESTORED_MESSAGES_MAX);
    let page = [begin(5, &[0]), ready(1)].concat();
    assert_eq!(problem(import(&full, &page)), "too many messages are open");
}
