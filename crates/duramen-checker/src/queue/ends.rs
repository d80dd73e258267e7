//! Checks how the messages ended, their outputs, their order, and their places in the log.

use std::collections::BTreeMap;

use super::{Message, QueueHistory, QueueReport, Remains, Rule, Settings, Verdict};
use crate::history::Micros;

pub(super) fn check(history: &QueueHistory, report: &mut QueueReport) {
    let settings = &history.settings;
    let mut stored: Vec<_> = history.messages.iter().filter(|it| it.offsets.is_some()).collect();
    stored.sort_by_key(|message| (message.partition, message.offsets));
    let unknown = history.messages.iter().filter(|it| it.offsets.is_none() && !it.is_refused);
    let unknown = unknown.count() as u64;
    let (mut trimmed, mut gaps) = (0, 0);
    for partition in stored.chunk_by(|one, other| one.partition == other.partition) {
        trimmed += check_ends(settings, partition, report);
        gaps += check_log(settings, partition, report);
        check_order(partition, report);
    }
    let done = stored.iter().filter(|message| message.finish().is_some()).count() as u64;
    if history.done != done || !(trimmed..=trimmed + unknown).contains(&history.trimmed) {
        let (counted, seen) = ((history.done, history.trimmed), (done, trimmed));
        report.add(Rule::OneEnd, format_args!("{counted:?} are done and trimmed, not {seen:?}"));
    }
    let foreign = history.foreign_records + gaps.saturating_sub(unknown);
    if foreign > 0 {
        report.add(Rule::SameLog, format_args!("{foreign} records or offsets have no producer"));
    }
}

/// Returns the number of messages that retention deleted before the queue examined them.
fn check_ends(settings: &Settings, partition: &[&Message], report: &mut QueueReport) -> u64 {
    // The queue examines messages in order, so a delivery proves that it has passed earlier ones.
    let (mut passed_at, mut trimmed) = (Micros::MAX, 0);
    for message in partition.iter().rev() {
        let first = message.deliveries.first();
        passed_at = first.map_or(passed_at, |first| passed_at.min(first.granted.end));
        let finish = message.finish();
        if finish.is_none() && message.remains.is_none() {
            let age =
                passed_at.saturating_add(settings.clock_error).saturating_sub(message.sent.start);
            let is_trimmed = first.is_none() && settings.retention.is_some_and(|it| age >= it);
            report.require(is_trimmed, Rule::OneEnd, "lost", message);
            trimmed += u64::from(is_trimmed);
        }
        let answers = message.deliveries.iter().filter_map(|delivery| delivery.answer);
        let done: u32 = answers.filter(|it| it.is_done()).map(|it| u32::from(it.accepted)).sum();
        let ends = done + u32::from(message.remains.is_some());
        report.require(ends <= 1, Rule::OneEnd, "several ends", message);
        report.require(message.remains != Some(Remains::Open), Rule::Progress, "open", message);
        let sender = finish.filter(|(_, answer)| answer.verdict == Verdict::DoneWithOutput);
        let output = sender.map(|(delivery, _)| delivery.number);
        report.require(
            message.outputs == output.as_slice(),
            Rule::Outputs,
            "wrong outputs",
            message,
        );
    }
    trimmed
}

/// Returns the number of offsets without a known message.
fn check_log(settings: &Settings, partition: &[&Message], report: &mut QueueReport) -> u64 {
    let (mut next, mut gaps) = (0, 0);
    for message in partition {
        let Some((lowest, highest)) = message.offsets else { continue };
        let has_one_place = lowest == highest && lowest >= next && !message.is_refused;
        report.require(has_one_place, Rule::SameLog, "wrong offset", message);
        let is_missing = !message.is_read && settings.retention.is_none();
        report.require(!is_missing, Rule::SameLog, "not in the log", message);
        gaps += lowest.saturating_sub(next);
        next = lowest + 1;
    }
    gaps
}

fn check_order(partition: &[&Message], report: &mut QueueReport) {
    let mut latest = BTreeMap::new();
    for message in partition.iter().filter(|it| !it.deliveries.is_empty() || it.remains.is_some()) {
        let earlier = message.key.and_then(|key| latest.insert(key, *message));
        if message.remains == Some(Remains::Parked) {
            let blocker = earlier.and_then(|earlier| earlier.remains);
            let is_blocked = matches!(blocker, Some(Remains::Parked | Remains::Dead(_)));
            report.require(is_blocked, Rule::KeyOrder, "parked without a dead letter", message);
        }
        if let (Some(earlier), Some(first)) = (earlier, message.deliveries.first())
            && earlier.finish().is_none_or(|(_, answer)| first.granted.end < answer.at)
        {
            report.add(Rule::KeyOrder, format_args!("{message:?} overtook {earlier:?}"));
        }
    }
}
