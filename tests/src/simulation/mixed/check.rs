//! Judges the history of a mixed run. It is a pure function, and knows only what clients know.
//!
//! A committed record may be missing only if a request to delete it was sent, or if settings allowed
//! its removal while they may have been in force. That time starts when a client asks for the
//! settings, with or without an answer. It ends when a later change is acknowledged.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use super::history::{
    ANSWERS, Fate, History, JOBS, ORDERS, Reading, Settings, Size, Source, Survey,
    TOMBSTONE_RETENTION, Topic, Write, output_of,
};

/// A node may act this long after it has confirmed its settings.
const DECISION_DELAY: Duration = Duration::from_millis(500);

/// Upper bound for what a write adds to a log besides its value: headers, and the steps of its
/// transaction.
const WRITE_OVERHEAD_BYTES: u64 = 1_000;

/// Upper bound for the entries that belong to no write, such as plans of compaction.
const OTHER_BYTES_PER_SECOND: u64 = 1_000;

/// What a compacted replica may need without any key: its small files, and its active segment.
const REPLICA_BYTES: u64 = 16 << 10;

/// What a compacted replica may need for each live key.
const KEY_BYTES: u64 = 1_500;

/// The guarantees that a run can violate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    /// A committed record is gone, and nothing allowed that.
    Missing,
    /// An aborted record was read.
    Aborted,
    /// A record or an output is stored twice.
    Duplicate,
    /// A record has another offset, key or value than its write, or no write at all.
    Changed,
    /// A key has a value again, because its tombstone is gone.
    Resurrected,
    /// An input has no output, and will not get one.
    Unprocessed,
    /// The files of a compacted partition follow its history instead of its live keys.
    Size,
}

/// The violations of one rule in one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finding {
    pub(super) rule: Rule,
    /// The offsets of the affected records.
    pub(super) offsets: Vec<u64>,
    place: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.place)?;
        match self.offsets.as_slice() {
            [] => Ok(()),
            [only] => write!(f, ": offset {only}"),
            all @ [first, .., last] => write!(f, ": {} records from {first} to {last}", all.len()),
        }
    }
}

/// The violated rules, each with the offset of a record.
type Violations = BTreeSet<(Rule, u64)>;

/// Returns all findings. A record is reported only for the first survey that shows its violation.
pub(super) fn check(history: &History) -> Vec<Finding> {
    let (mut findings, mut reported) = (Vec::new(), BTreeSet::new());
    for survey in &history.surveys {
        for reading in &survey.readings {
            let mut by_rule = BTreeMap::<Rule, Vec<u64>>::new();
            for (rule, offset) in violations(history, survey, reading) {
                if reported.insert((reading.topic, rule, offset)) {
                    by_rule.entry(rule).or_default().push(offset);
                }
            }
            let place = place(&survey.source, reading);
            for (rule, offsets) in by_rule {
                findings.push(Finding { rule, offsets, place: place.clone() });
            }
        }
    }
    for size in history.sizes.iter().filter(|size| !follows_live_keys(size)) {
        let Size { topic, file_bytes, live_keys } = size;
        let place = format!("a replica of {topic} has {file_bytes} bytes for {live_keys} keys");
        findings.push(Finding { rule: Rule::Size, offsets: Vec::new(), place });
    }
    findings
}

/// Whether a compacted replica is small enough for its live keys.
pub(super) const fn follows_live_keys(size: &Size) -> bool {
    size.file_bytes <= REPLICA_BYTES + size.live_keys * KEY_BYTES
}

fn place(source: &Source, Reading { topic, during, .. }: &Reading) -> String {
    match source {
        Source::Running => format!("{topic} at {} ms", during.end.as_millis()),
        Source::Finished => format!("{topic} in the end"),
        Source::Restored { backup, .. } => format!("{topic} after the restore of backup {backup}"),
    }
}

fn violations(history: &History, survey: &Survey, reading: &Reading) -> Violations {
    if reading.topic == ANSWERS {
        return wrong_outputs(history, &survey.source, reading);
    }
    let log = Log::new(history, &survey.source, reading);
    let mut found = log.wrong_records();
    found.extend(log.missing().map(|offset| (Rule::Missing, offset)));
    found.extend(log.resurrected().map(|offset| (Rule::Resurrected, offset)));
    if let Some(answers) = survey.readings.iter().find(|it| it.topic == ANSWERS)
        && [JOBS, ORDERS].contains(&reading.topic)
        && survey.source != Source::Running
    {
        found.extend(log.unprocessed(answers).map(|offset| (Rule::Unprocessed, offset)));
    }
    found
}

/// Finds the outputs that are repeated or belong to no input. A restore may repeat work.
fn wrong_outputs(history: &History, source: &Source, answers: &Reading) -> Violations {
    let (mut found, mut ids) = (Violations::new(), BTreeSet::new());
    for seen in &answers.records {
        let is_output = |id: &usize| {
            history.writes.get(*id).is_some_and(|input| input.topic.as_bytes() == seen.key)
                && seen.value == Some(output_of(*id))
        };
        let rule = match seen.id.filter(is_output) {
            None => Rule::Changed,
            Some(id) if ids.insert(id) || matches!(source, Source::Restored { .. }) => continue,
            Some(_) => Rule::Duplicate,
        };
        found.insert((rule, seen.offset));
    }
    found
}

/// Settings, and the last moment at which they may have affected a reading.
struct Period {
    settings: Settings,
    /// Only the writes that were sent by this time count.
    until: Duration,
    /// Whether a backup may have saved the settings, so that records age further after its restore.
    is_saved: bool,
}

impl Period {
    fn has_aged(&self, write: &Write, age: Duration) -> bool {
        self.is_saved || write.sent + age <= self.until
    }
}

/// A reading, together with the history of its topic.
struct Log<'a> {
    history: &'a History,
    source: &'a Source,
    reading: &'a Reading,
    /// When the records were read from the original cluster.
    during: &'a Range<Duration>,
    periods: Vec<Period>,
    ids: BTreeSet<usize>,
}

impl<'a> Log<'a> {
    fn new(history: &'a History, source: &'a Source, reading: &'a Reading) -> Self {
        let (during, is_restored) = match source {
            Source::Restored { saved, .. } => (saved, true),
            Source::Running | Source::Finished => (&reading.during, false),
        };
        let periods = periods(history, reading.topic, during, is_restored);
        let ids = reading.records.iter().filter_map(|seen| seen.id).collect();
        Self { history, source, reading, during, periods, ids }
    }

    fn writes(&self) -> impl Iterator<Item = &'a Write> {
        self.history.writes.iter().filter(|write| write.topic == self.reading.topic)
    }

    /// Returns the id, the offset and the write of each committed record that the reading covers.
    fn due(&self) -> impl Iterator<Item = (usize, u64, &'a Write)> {
        let writes = self.history.writes.iter().enumerate();
        writes.filter(|(_, write)| write.topic == self.reading.topic).filter_map(|(id, write)| {
            let (Fate::Committed(at), Some(offset)) = (write.fate, write.offset) else {
                return None;
            };
            // Under load, an open transaction can hide acknowledged records.
            let is_earlier = *self.source != Source::Running && at < self.during.start;
            (offset < self.reading.end || is_earlier).then_some((id, offset, write))
        })
    }

    fn wrong_records(&self) -> Violations {
        let (mut found, mut ids, mut previous) = (Violations::new(), BTreeSet::new(), None);
        for seen in &self.reading.records {
            let is_in_order = previous.replace(seen.offset) < Some(seen.offset);
            let write = seen.id.and_then(|id| self.history.writes.get(id)).filter(|write| {
                (write.topic, &write.key, &write.value)
                    == (self.reading.topic, &seen.key, &seen.value)
                    && write.offset.is_none_or(|offset| offset == seen.offset)
            });
            let rule = match write {
                _ if seen.id.is_some_and(|id| !ids.insert(id)) => Rule::Duplicate,
                Some(write) if write.fate == Fate::Aborted => Rule::Aborted,
                Some(_) if is_in_order => continue,
                _ => Rule::Changed,
            };
            found.insert((rule, seen.offset));
        }
        found
    }

    fn missing(&self) -> impl Iterator<Item = u64> {
        let first = self.reading.records.first().map_or(self.reading.end, |seen| seen.offset);
        let offsets = self.reading.start..self.reading.end;
        let gone = self.due().filter(|(id, ..)| !self.ids.contains(id));
        gone.filter_map(move |(_, offset, write)| {
            let is_allowed = (offset < first && self.may_be_trimmed(offset, write))
                || (offsets.contains(&offset) && self.may_be_compacted(offset, write));
            (!is_allowed).then_some(offset)
        })
    }

    fn may_be_trimmed(&self, offset: u64, write: &Write) -> bool {
        let is_deleted =
            self.history.deletions.iter().any(|it| {
                it.topic == write.topic && offset < it.before && it.asked <= self.during.end
            });
        is_deleted
            || self.periods_of("delete", write).any(|period| {
                let Settings { retention, retention_bytes, .. } = period.settings;
                retention.is_some_and(|age| period.has_aged(write, age))
                    || retention_bytes
                        .is_some_and(|bytes| self.bytes_after(offset, write, period) >= bytes)
            })
    }

    /// Returns an upper bound for the bytes of the log after a record, at the end of a period.
    fn bytes_after(&self, offset: u64, write: &Write, period: &Period) -> u64 {
        let bytes = |it: &Write| it.value.as_ref().map_or(0, |value| value.len() as u64);
        let seconds = period.until.saturating_sub(write.sent).as_secs() + 1;
        let later = self.later(offset, period).map(|it| bytes(it) + WRITE_OVERHEAD_BYTES);
        later.sum::<u64>() + seconds * OTHER_BYTES_PER_SECOND
    }

    fn may_be_compacted(&self, offset: u64, write: &Write) -> bool {
        // A backup must contain the record that replaces another one.
        let is_present = |later: &Write| {
            !matches!(self.source, Source::Restored { .. })
                || later.offset.is_none_or(|offset| offset < self.reading.end)
        };
        self.periods_of("compact", write).any(|period| {
            (write.value.is_none() && period.has_aged(write, TOMBSTONE_RETENTION))
                || self
                    .later(offset, period)
                    .any(|it| it.key == write.key && it.fate != Fate::Aborted && is_present(it))
        })
    }

    /// Returns the periods with a policy that did not end before a write.
    fn periods_of(&self, policy: &str, write: &Write) -> impl Iterator<Item = &Period> {
        let periods = self.periods.iter();
        periods.filter(move |it| it.settings.policy.contains(policy) && write.sent <= it.until)
    }

    /// Returns the writes that may have followed an offset by the end of a period.
    fn later(&self, offset: u64, period: &Period) -> impl Iterator<Item = &'a Write> {
        self.writes()
            .filter(move |it| it.sent <= period.until && it.offset.is_none_or(|it| it > offset))
    }

    /// Returns the offsets of the last values of keys that a missing tombstone has deleted.
    fn resurrected(&self) -> impl Iterator<Item = u64> {
        // A slower reader may see a value and miss its tombstone.
        let is_fast = self.during.end.saturating_sub(self.during.start) < TOMBSTONE_RETENTION;
        let last: BTreeMap<_, _> = self.reading.records.iter().map(|it| (&it.key, it)).collect();
        let values = last.into_values().filter(move |seen| is_fast && seen.value.is_some());
        let deleted = values.filter(|seen| {
            self.due().any(|(_, offset, write)| {
                offset > seen.offset && write.key == seen.key && write.value.is_none()
            })
        });
        deleted.map(|seen| seen.offset)
    }

    /// Returns the offsets of the inputs that have no output, and that no worker will read.
    fn unprocessed(&self, answers: &Reading) -> impl Iterator<Item = u64> {
        let answered: BTreeSet<_> = answers.records.iter().filter_map(|seen| seen.id).collect();
        let unread = match self.source {
            Source::Restored { committed, .. } if self.reading.topic == ORDERS => *committed,
            _ => u64::MAX,
        };
        self.due().filter_map(move |(id, offset, _)| {
            let is_pending = offset >= unread && self.ids.contains(&id);
            (!is_pending && !answered.contains(&id)).then_some(offset)
        })
    }
}

/// Returns the periods of all settings that may have been in force before a reading has ended.
fn periods(
    history: &History,
    topic: Topic,
    during: &Range<Duration>,
    is_restored: bool,
) -> Vec<Period> {
    let (mut periods, mut until) = (Vec::new(), during.end);
    let changes = history.changes.iter().filter(|it| it.topic == topic && it.asked <= during.end);
    for change in changes.rev() {
        let is_saved = is_restored && until >= during.start;
        periods.push(Period { settings: change.settings, until, is_saved });
        until = change.acknowledged.map_or(until, |at| until.min(at + DECISION_DELAY));
    }
    periods
}
