//! Finds the records that the groups and queues of a backup need, and that the backup lacks.
//!
//! After a restore, each reader continues at its saved position. The cluster may have processed a
//! later record and removed it during the backup, after the partition of its results was copied. A
//! record that was gone before the position was saved does not count: the reader had lost it already.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use duramen_env::planted::{Planted, is_planted};
use duramen_report::numbers::count;

use super::stale;
use crate::archive::format::{Chunk, Content, Manifest, SavedPartition, SavedTopic};

/// A group or a queue, with its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reader<'a> {
    Group(&'a str),
    Queue(&'a str),
}

/// Records that were removed during a backup.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Loss {
    offsets: Range<u64>,
    cause: &'static str,
}

/// A reader of a partition.
struct Position<'a> {
    reader: Reader<'a>,
    topic: &'a SavedTopic,
    partition: u32,
    saved: &'a SavedPartition,
    /// The first offset that the reader needs.
    offset: u64,
}

/// Returns what a partition lacks for a reader at an offset, if its manifest can tell.
pub(super) fn loss(saved: &SavedPartition, offset: u64) -> Option<Loss> {
    let before = saved.before.filter(|_| !is_planted(Planted::BackupIgnoresNeededRecords))?;
    let causes = [
        (before.start, saved.start, "were deleted"),
        (before.compacted, saved.compacted, "were compacted"),
        (before.tombstones, saved.tombstones, "lost their tombstones"),
    ];
    let losses = causes.map(|(excused, end, cause)| Loss {
        offsets: offset.max(before.start).max(excused)..end,
        cause,
    });
    losses.into_iter().find(|loss| !loss.offsets.is_empty())
}

/// Describes the needed records that a backup lacks. `first_needed` reads a page of a ledger.
pub(super) fn describe_losses(
    manifest: &Manifest,
    first_needed: impl Fn(Content) -> Option<u64>,
) -> Vec<String> {
    by_reader(manifest, first_needed, |it| {
        let Loss { offsets: Range { start, end }, cause } = loss(it.saved, it.offset)?;
        Some(format!("needs the offsets {start} to {}, which {cause} during the backup", end - 1))
    })
}

/// Describes the readers that are behind removed records in a backup that does not tell when these
/// were removed. `compacted` returns the end of the last batch that compaction has changed in a chunk.
pub(super) fn describe_possible_losses(
    manifest: &Manifest,
    first_needed: impl Fn(Content) -> Option<u64>,
    compacted: impl Fn(Chunk) -> u64,
) -> Vec<String> {
    by_reader(manifest, first_needed, |Position { saved, offset, .. }| {
        if saved.before.is_some() {
            return None;
        }
        let compacted = saved.chunks.iter().map(|chunk| compacted(*chunk)).max().unwrap_or(0);
        let (end, cause) = [(saved.start, "deleted"), (compacted, "compacted")]
            .into_iter()
            .find(|(end, _)| offset < end)?;
        Some(format!(
            "is at offset {offset}, but the records before {end} were {cause}; this old backup does \
             not tell whether that happened while it was made, so their results may be missing"
        ))
    })
}

/// Describes what is left out behind open transactions, and what is stale.
pub(super) fn describe_left_out(manifest: &Manifest) -> Vec<String> {
    let cut = manifest.partitions().filter(|(.., saved)| saved.left_out > 0);
    let describe = |(topic, partition, saved): (&SavedTopic, u32, &SavedPartition)| {
        format!(
            "{}-{partition} leaves out the offsets {} to {}, both included, with the committed \
             records behind an open transaction; groups and queues that have written results there \
             will not write them again after a restore",
            topic.name,
            saved.end,
            saved.end.saturating_add(saved.left_out - 1)
        )
    };
    cut.map(describe).chain(stale::describe(manifest)).collect()
}

/// Returns a sentence for each reader with a finding: the first one, and the number of the others.
fn by_reader(
    manifest: &Manifest,
    first_needed: impl Fn(Content) -> Option<u64>,
    find: impl Fn(&Position<'_>) -> Option<String>,
) -> Vec<String> {
    let mut queues = BTreeMap::<&str, Vec<&str>>::new();
    for queue in &manifest.queues {
        queue.topics.keys().for_each(|topic| queues.entry(topic).or_default().push(&queue.name));
    }
    let mut found = BTreeMap::<Reader<'_>, (String, u64)>::new();
    for (topic, partition, saved) in manifest.partitions() {
        let groups = saved.groups.iter().map(|(name, it)| (Reader::Group(name), it.0));
        let queues = queues.get(topic.name.as_str()).into_iter().flatten().filter_map(|&name| {
            let offset = match saved.ledgers.get(name) {
                Some(pages) => pages.iter().filter_map(|page| first_needed(*page)).min()?,
                // A queue without a ledger reads the whole partition.
                None => saved.before.map_or(saved.start, |before| before.start),
            };
            Some((Reader::Queue(name), offset))
        });
        for (reader, offset) in groups.chain(queues) {
            let position = Position { reader, topic, partition, saved, offset };
            if let Some(text) = find(&position) {
                found.entry(reader).or_insert_with(|| (format!("{position} {text}"), 0)).1 += 1;
            }
        }
    }
    let sentences = found.into_values().map(|(text, partitions)| match partitions {
        1 => text,
        _ => format!("{text} ({} in all)", count(partitions, "partition")),
    });
    sentences.collect()
}

impl fmt::Display for Position<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, name) = match self.reader {
            Reader::Group(name) => ("group", name),
            Reader::Queue(name) => ("queue", name),
        };
        write!(f, "{kind} {name:?} in {}-{}", self.topic.name, self.partition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::format::{EXAMPLE, Removed};

    /// Returns a backup of the offsets 5 to 8, with the group `g` at an offset, and the queue `q`.
    fn backup(offset: u64, change: impl FnOnce(&mut SavedPartition)) -> Manifest {
        let mut manifest = Manifest::decode(&Manifest::with_header(EXAMPLE.as_bytes())).unwrap();
        let saved = &mut manifest.topics[0].partitions[0];
        saved.groups.insert("g".into(), (offset, String::new()));
        change(saved);
        manifest
    }

    #[test]
    fn only_records_that_were_removed_during_the_backup_are_lost() {
        // The reader's offset, what was removed before, what the chunks lack, and the loss.
        let cases = [
            (3, [2, 0, 0], [0, 0], Some("3 to 4, which were deleted")),
            (0, [4, 0, 0], [0, 0], Some("4 to 4, which were deleted")),
            (0, [5, 0, 0], [0, 0], None),
            (5, [0, 0, 0], [0, 0], None),
            (6, [5, 0, 0], [8, 0], Some("6 to 7, which were compacted")),
            (0, [5, 7, 0], [8, 0], Some("7 to 7, which were compacted")),
            (6, [5, 8, 0], [8, 6], None),
            (6, [5, 8, 0], [8, 7], Some("6 to 6, which lost their tombstones")),
            (6, [5, 8, 7], [8, 7], None),
        ];
        for (offset, [start, compacted, tombstones], lacks, expected) in cases {
            let manifest = backup(offset, |saved| {
                saved.before = Some(Removed { start, compacted, tombstones });
                [saved.compacted, saved.tombstones] = lacks;
            });
            let expected = ["group \"g\"", "queue \"q\""].into_iter().filter_map(|reader| {
                Some(format!("{reader} in t-0 needs the offsets {} during the backup", expected?))
            });
            assert_eq!(describe_losses(&manifest, |_| Some(offset)), expected.collect::<Vec<_>>());
            assert!(describe_possible_losses(&manifest, |_| Some(offset), |_| 9).is_empty());
        }
    }

    #[test]
    fn queue_without_a_ledger_needs_the_whole_partition() {
        let manifest = backup(9, |saved| {
            saved.before = Some(Removed { start: 2, ..Removed::default() });
            saved.ledgers.clear();
        });
        assert!(
            describe_losses(&manifest, |_| None)[0]
                .starts_with("queue \"q\" in t-0 needs the offsets 2")
        );
    }

    #[test]
    fn old_backup_is_doubtful_if_a_reader_is_behind_removed_records() {
        let found = |offset, compacted| {
            let manifest = backup(offset, |_| {});
            assert!(describe_losses(&manifest, |_| Some(offset)).is_empty());
            describe_possible_losses(&manifest, |_| Some(offset), |_| compacted)
        };
        assert!(found(5, 0).is_empty() && found(7, 7).is_empty());
        assert!(found(4, 0)[0].contains("at offset 4, but the records before 5 were deleted"));
        assert!(found(6, 7)[1].contains("at offset 6, but the records before 7 were compacted"));
    }
}
