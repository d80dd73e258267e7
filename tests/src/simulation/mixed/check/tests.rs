//! Small histories with one known finding, or none. Record `n` has offset `n`, and was written in
//! second `n`.

use bytes::Bytes;

use super::super::history::{Change, Deletion, EVENTS, Seen};
use super::*;

const BY_TIME: Settings = Settings { retention: Some(at(2)), ..Settings::KEEP };

const fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Writes one record for each letter, which is its key. A capital letter is a tombstone.
fn written(topic: Topic, keys: &str) -> History {
    let write = |(offset, key): (u64, char)| Write {
        topic,
        key: key.to_ascii_lowercase().to_string().into(),
        value: key.is_lowercase().then(|| Bytes::from(vec![7; 8_000])),
        sent: at(offset),
        offset: Some(offset),
        fate: Fate::Committed(at(offset)),
    };
    History { writes: (0..).zip(keys.chars()).map(write).collect(), ..History::default() }
}

impl History {
    fn set(mut self, settings: Settings, asked: u64, acknowledged: Option<u64>) -> Self {
        let (topic, acknowledged) = (self.writes[0].topic, acknowledged.map(at));
        self.changes.push(Change { topic, settings, asked: at(asked), acknowledged });
        self
    }

    fn reading(&self, ids: &[usize]) -> Reading {
        let seen = |id: &usize| {
            let Write { key, value, .. } = self.writes[*id].clone();
            Seen { offset: *id as u64, id: Some(*id), key, value }
        };
        let (topic, end) = (self.writes[0].topic, self.writes.len() as u64);
        Reading {
            topic,
            during: at(20)..at(21),
            start: 0,
            end,
            records: ids.iter().map(seen).collect(),
        }
    }

    fn judge(&mut self, source: Source, readings: Vec<Reading>) -> Vec<(Rule, Vec<u64>)> {
        self.surveys = vec![Survey { source, readings }];
        check(self).into_iter().map(|finding| (finding.rule, finding.offsets)).collect()
    }

    fn read(&mut self, ids: &[usize]) -> Vec<(Rule, Vec<u64>)> {
        self.judge(Source::Finished, vec![self.reading(ids)])
    }

    fn answers(&self, ids: &[usize]) -> Reading {
        let seen = |(offset, id): (u64, &usize)| {
            let key = self.writes[*id].topic.into();
            Seen { offset, id: Some(*id), key, value: Some(output_of(*id)) }
        };
        Reading { topic: ANSWERS, records: (0..).zip(ids).map(seen).collect(), ..self.reading(&[]) }
    }
}

fn restored(committed: u64) -> Source {
    Source::Restored { backup: 1, saved: at(2)..at(9), committed }
}

#[test]
fn records_must_stay_without_retention() {
    let mut history = written(EVENTS, "aaa").set(Settings::KEEP, 0, Some(0));
    assert_eq!(history.read(&[0, 1, 2]), []);
    assert_eq!(history.read(&[1]), [(Rule::Missing, vec![0, 2])]);
}

#[test]
fn withdrawn_retention_deletes_only_what_was_old_enough_until_then() {
    let mut history =
        written(EVENTS, "abcdef").set(BY_TIME, 0, Some(0)).set(Settings::KEEP, 3, Some(4));
    assert_eq!(history.read(&[3, 4, 5]), []);
    assert_eq!(history.read(&[5]), [(Rule::Missing, vec![3, 4])]);
    assert_eq!(history.read(&[0, 2, 3, 4, 5]), [(Rule::Missing, vec![1])], "a trim leaves no hole");
}

#[test]
fn unanswered_change_may_or_may_not_be_in_force() {
    let lowered = written(EVENTS, "abcd").set(Settings::KEEP, 0, Some(0)).set(BY_TIME, 1, None);
    assert_eq!(lowered.set(Settings::KEEP, 3, Some(3)).read(&[3]), [(Rule::Missing, vec![2])]);
    let mut raised = written(EVENTS, "abcd").set(BY_TIME, 0, Some(0)).set(Settings::KEEP, 1, None);
    assert_eq!(raised.read(&[]), []);
}

#[test]
fn later_requests_excuse_no_earlier_loss() {
    let mut history = written(EVENTS, "ab").set(BY_TIME, 30, Some(30));
    history.deletions.push(Deletion { topic: EVENTS, before: 1, asked: at(30) });
    assert_eq!(history.read(&[1]), [(Rule::Missing, vec![0])]);
    history.deletions[0].asked = at(10);
    assert_eq!(history.read(&[]), [(Rule::Missing, vec![1])]);
}

#[test]
fn retention_by_size_keeps_its_bytes() {
    let by_size = Settings { retention_bytes: Some(16_000), ..Settings::KEEP };
    let mut history =
        written(EVENTS, "abcdef").set(by_size, 0, Some(0)).set(Settings::KEEP, 3, Some(3));
    assert_eq!(history.read(&[2, 3, 4, 5]), []);
    assert_eq!(history.read(&[3, 4, 5]), [(Rule::Missing, vec![2])]);
}

#[test]
fn retention_needs_the_policy_delete() {
    let mut history = written(EVENTS, "ab").set(Settings { policy: "compact", ..BY_TIME }, 0, None);
    assert_eq!(history.read(&[1]), [(Rule::Missing, vec![0])]);
}

#[test]
fn compaction_needs_a_later_committed_record_from_its_own_time() {
    let mut history =
        written(EVENTS, "ababa").set(Settings::COMPACT, 0, Some(0)).set(Settings::KEEP, 2, Some(2));
    assert_eq!(history.read(&[1, 2, 3, 4]), []);
    assert_eq!(history.read(&[3, 4]), [(Rule::Missing, vec![1, 2])]);
    history.writes[2].fate = Fate::Aborted;
    assert_eq!(history.read(&[1, 3, 4]), [(Rule::Missing, vec![0])]);
}

#[test]
fn compaction_excuses_no_trim() {
    let mut history = written(EVENTS, "aa").set(Settings::COMPACT, 0, Some(0));
    let trimmed = Reading { start: 1, ..history.reading(&[1]) };
    assert_eq!(history.judge(Source::Finished, vec![trimmed]), [(Rule::Missing, vec![0])]);
}

#[test]
fn tombstone_goes_late_and_after_its_values() {
    let compacted = || written(EVENTS, "aAb").set(Settings::COMPACT, 0, Some(0));
    assert_eq!(compacted().read(&[2]), []);
    assert_eq!(compacted().read(&[0, 2]), [(Rule::Resurrected, vec![0])]);
    assert_eq!(compacted().set(Settings::KEEP, 2, Some(2)).read(&[2]), [(Rule::Missing, vec![1])]);
    let slow = Reading { during: at(20)..at(23), ..compacted().reading(&[0, 2]) };
    assert_eq!(compacted().judge(Source::Finished, vec![slow]), []);
}

#[test]
fn aborted_repeated_and_changed_records_are_found() {
    let mut history = written(EVENTS, "abcde");
    history.writes[0].fate = Fate::Aborted;
    let mut reading = history.reading(&[0, 1, 2, 3, 4, 1]);
    reading.records[2].value = None;
    reading.records[4].offset = 5;
    reading.records[5].offset = 6;
    assert_eq!(
        history.judge(Source::Finished, vec![reading]),
        [(Rule::Aborted, vec![0]), (Rule::Duplicate, vec![6]), (Rule::Changed, vec![2, 5])]
    );
}

#[test]
fn write_with_an_unknown_outcome_may_be_stored_or_not() {
    let mut history = written(EVENTS, "ab");
    (history.writes[1].fate, history.writes[1].offset) = (Fate::Unknown, None);
    assert_eq!(history.read(&[0]), []);
    assert_eq!(history.read(&[0, 1]), []);
}

#[test]
fn log_may_end_early_only_under_load_or_after_the_start_of_a_backup() {
    let mut history = written(EVENTS, "abcd");
    let short = vec![Reading { end: 1, ..history.reading(&[0]) }];
    assert_eq!(history.judge(Source::Running, short.clone()), []);
    assert_eq!(history.judge(restored(0), short.clone()), [(Rule::Missing, vec![1])]);
    assert_eq!(history.judge(Source::Finished, short), [(Rule::Missing, vec![1, 2, 3])]);
}

#[test]
fn backup_must_contain_the_record_that_replaces_another() {
    let mut history = written(EVENTS, "aba").set(Settings::COMPACT, 0, Some(0));
    let short = Reading { end: 2, ..history.reading(&[1]) };
    assert_eq!(history.judge(restored(0), vec![short]), [(Rule::Missing, vec![0])]);
    assert_eq!(history.judge(restored(0), vec![history.reading(&[1, 2])]), []);
}

#[test]
fn each_input_has_one_output_in_the_end() {
    let mut history = written(JOBS, "abc");
    let readings = vec![history.answers(&[0, 2, 2]), history.reading(&[0, 1, 2])];
    assert_eq!(
        history.judge(Source::Finished, readings),
        [(Rule::Duplicate, vec![2]), (Rule::Unprocessed, vec![1])]
    );
}

#[test]
fn restored_cluster_has_the_unread_input_or_the_output() {
    let mut history = written(ORDERS, "abcde");
    history.deletions.push(Deletion { topic: ORDERS, before: 3, asked: at(5) });
    let mut judge = |committed, outputs: &[usize]| {
        let readings = vec![history.answers(outputs), history.reading(&[3, 4])];
        history.judge(restored(committed), readings)
    };
    assert_eq!(judge(1, &[0, 1, 1, 2]), []);
    assert_eq!(judge(1, &[0]), [(Rule::Unprocessed, vec![1, 2])]);
    assert_eq!(judge(4, &[0, 1, 2]), [(Rule::Unprocessed, vec![3])]);
}

#[test]
fn size_must_follow_the_live_keys() {
    let size = |live_keys| Size { topic: JOBS, file_bytes: 100_000, live_keys };
    let history = History { sizes: vec![size(100), size(5)], ..History::default() };
    let findings: Vec<_> = check(&history).iter().map(Finding::to_string).collect();
    assert_eq!(findings, ["Size: a replica of jobs has 100000 bytes for 5 keys"]);
}
