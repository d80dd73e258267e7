//! Decoders for queues: ledger entries and snapshots, filters and settings.

use duramen_env::fuzz::{Decoder, MemoryLimit, Verdict, round_trip};
use duramen_queue::{Destination, Filter, ImportTarget, Ledgers, PageOutline, Policy, SETTINGS};
use duramen_record::{BatchBuilder, Compression, PlainRecord};
use duramen_types::{LedgerId, Offset, TopicId};

/// The decoders of ledgers, and the parsers of text from clients.
pub(super) const DECODERS: &[Decoder] = &[
    Decoder {
        name: "queue-ledgers",
        run: |bytes| round_trip(bytes, |bytes| Ledgers::decode(bytes).ok(), Ledgers::encode),
        seeds: ledgers,
        seal: None,
        // A change of 11 bytes opens up to 255 messages, and the round trip holds them twice.
        memory: MemoryLimit { base: 64 << 10, per_byte: 8 << 10 },
    },
    Decoder {
        name: "queue-backup-page",
        run: backup_page,
        seeds: backup_pages,
        seal: None,
        memory: MemoryLimit { base: 16 << 20, per_byte: 1 << 10 },
    },
    Decoder {
        name: "queue-filter",
        run: |bytes| verdict(Filter::parse(&String::from_utf8_lossy(bytes)).is_ok()),
        seeds: || vec![b"!(key in (a, 'b') || exists header.c) && key starts_with d".to_vec()],
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "queue-setting",
        run: setting,
        seeds: || SETTINGS.map(|it| format!("{}={}", it.name, it.default).into_bytes()).into(),
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
];

pub(super) const fn verdict(is_accepted: bool) -> Verdict {
    if is_accepted { Verdict::Accepted } else { Verdict::Refused }
}

fn setting(bytes: &[u8]) -> Verdict {
    let text = String::from_utf8_lossy(bytes);
    let Some((key, value)) = text.split_once('=') else { return Verdict::Refused };
    verdict(Policy::parse("billing", &[(key.to_owned(), value.to_owned())].into()).is_ok())
}

/// Returns entries as `docs/internals/format/ledger.md` describes them.
fn ledgers() -> Vec<Vec<u8>> {
    let ledger = |change: &[u8]| [&[0, 1], change].concat();
    let route = |change: &[u8]| [&[2][..], &[7; 16], &[0], change].concat();
    let begin = ledger(&[0, 1, 2, 3, 4]);
    let dead = ledger(&[2, 5, 3, 3, 1, 6, 0, 4, 3, 2, 1, 1, 9]);
    let (error, end) = (ledger(&[7, 5, 1, 1, b'e']), ledger(&[3, 6, 1, 0]));
    let job = ledger(&[5, 1, 0, 2, 3, 0, 1, 4, 7, 5, 6, 0]);
    let (output, producer) = (route(&[0, 0, 1, 1, b'v', 0, 6, 5]), route(&[2, 6, 7]));
    let (send, sent) = (route(&[3, 1]), route(&[4, 1]));
    vec![[begin, dead, error, end, job].concat(), [output, producer, send, sent].concat()]
}

/// Checks that replicas can apply the entry of every accepted page.
fn backup_page(page: &[u8]) -> Verdict {
    let target = ImportTarget {
        ledger: LedgerId::new(1),
        end_offset: Offset::new(1 << 20),
        level: duramen_types::FeatureLevel::NEWEST,
    };
    let (empty, topic) = (Ledgers::default(), Destination { topic: TopicId::NIL, partitions: 9 });
    match empty
        .import_ledger(target, page)
        .or_else(|_| empty.import_outputs(page, target.level, |_| Some(topic)))
    {
        Ok(entry) if Ledgers::decode(&entry).is_err() => Verdict::Broken("the entry is invalid"),
        result => verdict(PageOutline::of(page).is_ok() && result.is_ok()),
    }
}

/// Returns pages as `docs/internals/format/backup.md` describes them.
fn backup_pages() -> Vec<Vec<u8>> {
    let mut builder = BatchBuilder::new(Compression::None);
    PlainRecord::default().append_to(&mut builder).expect("the batch has room");
    let batch = builder.finish(None).expect("the batch has a record");
    let record = [&[u8::try_from(batch.len()).expect("the record is empty")], &batch[..]].concat();
    let (begin, dead) =
        ([0, 1, 0, 0, 0, 9, 3, 0, 0, 0, 0, 0, 0, 0], [1, 5, 3, 1, 6, 0, 4, 3, 2, 1, 1, 9]);
    let ledger = [&begin[..], &dead, &[2, 8], &record, &[3, 1, b'e']].concat();
    vec![ledger, [&[4, 1, b't', 2, 0, 5], &record[..]].concat()]
}
