//! The six checks of an explanation. The first one that fails gives the answer, unless the group
//! has passed a record that still exists.

use duramen_report::advice::{Names, for_group};
use duramen_report::numbers::{count, grouped};
use duramen_report::objects::{
    CheckJson, ExplainedRecordJson, ExplanationJson, GroupJson, GroupPartitionJson, ReasonJson,
};
use duramen_report::shell::{Command, duramen, first_command};
use duramen_report::time;
use duramen_types::Timestamp;

use crate::v1::offsets::Located;

const CHECKS: [(&str, &str); 6] = [
    ("stored", "Is the record stored?"),
    ("kept", "Is it still kept?"),
    ("partition", "In which partition is it?"),
    ("subscribed", "Does the group read that partition?"),
    ("passed", "Is the record still ahead of the group?"),
    ("delay", "What delays the group?"),
];

/// The result of looking for the record.
pub(super) enum Finding {
    UnknownTopic,
    NoLeader(String),
    /// The search ran out of time.
    Incomplete {
        examined: u64,
        total: u64,
    },
    /// No readable record has `what`. The other numbers count the offsets that could have it.
    Missing {
        what: String,
        partitions: u64,
        deleted: u64,
        held_back: u64,
    },
    /// No record was named, and the group has no lag in this partition, or in any.
    NothingUnread(Option<u32>),
    Record(Record),
}

pub(super) struct Record {
    pub(super) partition: u32,
    pub(super) offset: u64,
    pub(super) timestamp: Option<i64>,
    pub(super) presence: Presence,
    pub(super) bounds: Located,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    Present,
    NotYet,
    /// At or after the start of an open transaction.
    Uncommitted,
    Aborted,
    Deleted,
    Compacted,
}

pub(super) struct Case<'a> {
    pub(super) topic: &'a str,
    /// The group's name, and its description if it exists.
    pub(super) name: &'a str,
    pub(super) group: Option<&'a GroupJson>,
}

#[derive(Clone)]
struct Check {
    result: &'static str,
    evidence: String,
    verdict: Option<Verdict>,
}

#[derive(Clone)]
struct Verdict {
    reason: String,
    answer: String,
    advice: Option<String>,
}

impl Check {
    fn new(result: &'static str, evidence: impl Into<String>) -> Self {
        Self { result, evidence: evidence.into(), verdict: None }
    }

    fn answers(
        self,
        reason: &str,
        answer: impl Into<String>,
        advice: impl Into<Option<String>>,
    ) -> Self {
        let verdict =
            Verdict { reason: reason.into(), answer: answer.into(), advice: advice.into() };
        Self { verdict: Some(verdict), ..self }
    }
}

fn show(millis: i64) -> String {
    time::show(Timestamp::from_millis(millis))
}

impl Case<'_> {
    pub(super) fn explain(&self, finding: Finding) -> ExplanationJson {
        let skipped = Check::new("skipped", "");
        let mut checks = match &finding {
            Finding::Record(record) => self.of_record(record),
            Finding::NothingUnread(partition) => {
                [vec![skipped.clone(); 3], self.without_lag(*partition)].concat()
            }
            finding => vec![self.without_record(finding)],
        };
        checks.resize(CHECKS.len(), skipped);
        let verdict = checks.iter().find_map(|check| check.verdict.clone());
        let Verdict { reason, answer, advice } =
            verdict.expect("the last check that ran has a verdict");
        let command = advice.as_deref().and_then(first_command);
        let record = match finding {
            Finding::Record(Record { partition, offset, timestamp, presence, .. })
                if presence != Presence::NotYet =>
            {
                Some(ExplainedRecordJson {
                    topic: self.topic.to_owned(),
                    partition,
                    offset,
                    timestamp,
                })
            }
            _ => None,
        };
        let checks = CHECKS.into_iter().zip(checks).map(|((check, question), found)| CheckJson {
            check: check.into(),
            question: question.into(),
            result: found.result.into(),
            evidence: found.evidence,
        });
        ExplanationJson {
            reason,
            answer,
            command: command.map(str::to_owned),
            advice,
            record,
            checks: checks.collect(),
        }
    }

    fn without_record(&self, finding: &Finding) -> Check {
        let topic = self.topic;
        match finding {
            Finding::NoLeader(text) => Check::new("unknown", text).answers(
                "no-leader",
                "The record cannot be read, because a partition has no leader.",
                "find the nodes that are down: duramen doctor".to_owned(),
            ),
            Finding::Incomplete { examined, total } => {
                let evidence = format!(
                    "the search covered {} of {}",
                    grouped(*examined),
                    count(*total, "record")
                );
                let advice =
                    "name the partition, allow more seconds, or ask with a time or an offset";
                Check::new("unknown", evidence).answers(
                    "search-incomplete",
                    "The search ran out of time before it found the key.",
                    advice.to_owned(),
                )
            }
            Finding::Missing { what, partitions, deleted, held_back } => {
                let evidence =
                    format!("no readable record in {} has {what}", count(*partitions, "partition"));
                if *held_back > 0 {
                    let answer = format!(
                        "The record is not readable, and may be among the {} that an open transaction holds back.",
                        count(*held_back, "record")
                    );
                    Check::new("unknown", evidence).answers(
                        "open-transaction",
                        answer,
                        transaction_advice(),
                    )
                } else if *deleted > 0 {
                    let answer = format!(
                        "The record was never stored, or was among the {} that {topic} no longer keeps.",
                        count(*deleted, "record")
                    );
                    Check::new("unknown", evidence).answers(
                        "not-stored-or-deleted",
                        answer,
                        self.retention_advice(),
                    )
                } else {
                    let answer = format!("No record in {topic} has {what}.");
                    Check::new("problem", evidence).answers(
                        "not-stored",
                        answer,
                        self.producer_advice(),
                    )
                }
            }
            _ => Check::new("problem", format!("there is no topic {topic}")).answers(
                "unknown-topic",
                format!("The topic {topic} does not exist."),
                "check the name: duramen topic list".to_owned(),
            ),
        }
    }

    fn of_record(&self, record: &Record) -> Vec<Check> {
        let stored = self.stored(record);
        if stored.verdict.is_some() {
            return vec![stored];
        }
        let Record { partition, offset, .. } = *record;
        let place = Check::new("ok", format!("partition {partition}, at offset {offset}"));
        let mut checks = vec![stored, self.kept(record), place];
        let found = self.partitions(Some(partition)).next();
        let mut subscribed = self.subscribed(found, Some(partition));
        let Some(found) = found else { return [checks, vec![subscribed]].concat() };
        let passed = self.passed(record, found);
        if passed.verdict.is_some() {
            subscribed.verdict = None;
            checks.extend([subscribed, passed]);
        } else {
            checks.extend([subscribed, passed, self.delay(record, found)]);
        }
        checks
    }

    fn stored(&self, &Record { partition, offset, timestamp, presence, bounds }: &Record) -> Check {
        let place = format!("{}/{partition}", self.topic);
        match presence {
            Presence::NotYet => Check::new("problem", format!("the next offset of {place} is {}", bounds.high_watermark))
                .answers("not-stored", format!("No record is stored at offset {offset} of {place} yet."), self.producer_advice()),
            Presence::Uncommitted => Check::new("problem", format!("a transaction has been open since offset {}", bounds.end))
                .answers("open-transaction", "The record is stored, but an open transaction holds it back.", transaction_advice()),
            Presence::Aborted => Check::new("problem", format!("consumers skip offset {offset} of {place}")).answers(
                "aborted",
                format!("Offset {offset} belongs to an aborted transaction, or marks the end of a transaction."),
                "look in the producer's log for an aborted transaction".to_owned(),
            ),
            Presence::Present | Presence::Deleted | Presence::Compacted => {
                let time = timestamp.map(|time| format!(", with the time {}", show(time)));
                Check::new("ok", format!("offset {offset} of {place} was written{}", time.unwrap_or_default()))
            }
        }
    }

    fn kept(&self, &Record { presence, bounds, .. }: &Record) -> Check {
        let kept = format!("the partition keeps the offsets from {} on", bounds.log_start);
        match presence {
            Presence::Deleted => Check::new("problem", kept).answers(
                "deleted",
                "The record was removed by retention or by a request to delete records.",
                self.retention_advice(),
            ),
            Presence::Compacted => Check::new(
                "problem",
                format!("the partition is compacted up to offset {}", bounds.compacted),
            )
            .answers(
                "compacted",
                "Compaction has removed the record, or it was part of an aborted transaction.",
                format!(
                    "a compacted topic keeps only the newest record of each key: {}",
                    self.describe_topic()
                ),
            ),
            _ => Check::new("ok", kept),
        }
    }

    /// Returns the group's state in one partition of the topic, or in all.
    fn partitions(&self, id: Option<u32>) -> impl Iterator<Item = &GroupPartitionJson> {
        let all = self.group.into_iter().flat_map(|group| &group.partitions);
        all.filter(move |it| {
            it.partition.topic == self.topic && id.is_none_or(|id| id == it.partition.partition)
        })
    }

    fn subscribed(&self, found: Option<&GroupPartitionJson>, partition: Option<u32>) -> Check {
        let Self { topic, name, .. } = self;
        let start = self.advice("no-members", None, None);
        let Some(group) = self.group else {
            let advice = format!("check the name: duramen group list; or {start}");
            return Check::new("problem", format!("there is no group {name}")).answers(
                "unknown-group",
                format!("The group {name} does not exist."),
                advice,
            );
        };
        let pending =
            group.reasons.iter().find(|it| ["not-resolved", "over-limit"].contains(&&*it.code));
        match (found, pending) {
            (Some(found), _) if found.reason.as_ref().is_none_or(|it| it.code != "not-subscribed") => {
                Check::new("ok", match &found.member {
                    Some(member) => format!("the member {member} reads it"),
                    None => "the group has offsets or a subscription for it, but no member reads it now".into(),
                })
            }
            (None, Some(reason)) => self.blocked(reason, partition, None),
            _ => {
                let place = partition.map_or_else(|| (*topic).to_owned(), |id| format!("{topic}/{id}"));
                let evidence = format!("none of its {} subscribes to it", count(group.members.len() as u64, "member"));
                Check::new("problem", evidence).answers("not-subscribed", format!("The group {name} does not read {place}."), start)
            }
        }
    }

    fn passed(
        &self,
        &Record { partition, offset, bounds, .. }: &Record,
        found: &GroupPartitionJson,
    ) -> Check {
        let Self { topic, name, .. } = self;
        let Some((committed, at)) = found.committed.zip(found.committed_at) else {
            return Check::new("ok", "yes: the group has committed nothing in this partition");
        };
        let evidence = format!("the group committed offset {committed} at {}", show(at));
        if committed <= offset {
            return Check::new("ok", format!("yes: {evidence}"));
        }
        if committed > bounds.high_watermark {
            let text = format!("{evidence}, but the partition ends at {}", bounds.high_watermark);
            return self.blocked(
                &ReasonJson { code: "past-end".into(), text },
                Some(partition),
                None,
            );
        }
        Check::new("problem", format!("no: {evidence}")).answers(
            "passed",
            format!("The group {name} passed the record by {}: it has read it, or it started or was reset after it.", show(at)),
            format!(
                "to deliver it and all later records again: {}",
                duramen("group reset")
                    .operand(name)
                    .option("--topic", topic)
                    .option("--partition", partition)
                    .option("--to-offset", offset)
                    .flags("--dry-run")
            ),
        )
    }

    fn delay(
        &self,
        &Record { partition, offset, bounds, .. }: &Record,
        found: &GroupPartitionJson,
    ) -> Check {
        match &found.reason {
            Some(reason) if !["reading", "at-end"].contains(&&*reason.code) => {
                self.blocked(reason, Some(partition), found.member.as_deref())
            }
            reason => {
                let ahead =
                    offset.saturating_sub(found.committed.unwrap_or(0).max(bounds.log_start));
                let answer = format!(
                    "The group {} is reading, and has {} to commit before this one.",
                    self.name,
                    count(ahead, "record")
                );
                Check::new("ok", reason.as_ref().map_or("", |it| &it.text)).answers(
                    "reading",
                    answer,
                    self.advice("reading", Some(partition), None),
                )
            }
        }
    }

    fn without_lag(&self, partition: Option<u32>) -> Vec<Check> {
        let subscribed = self.subscribed(self.partitions(partition).next(), partition);
        let mut reasons = self
            .partitions(partition)
            .filter_map(|it| Some((it.reason.as_ref()?, it.partition.partition)));
        let passed = match reasons.find(|(reason, _)| reason.code == "past-end") {
            _ if subscribed.verdict.is_some() => return vec![subscribed],
            Some((reason, id)) => self.blocked(reason, Some(id), None),
            None => Check::new("ok", "the group has no lag in the partitions that it knows")
                .answers(
                    "at-end",
                    format!("The group {} has no unread records in {}.", self.name, self.topic),
                    None,
                ),
        };
        vec![subscribed, passed]
    }

    fn blocked(
        &self,
        ReasonJson { code, text }: &ReasonJson,
        partition: Option<u32>,
        member: Option<&str>,
    ) -> Check {
        let answer = format!("The group {} has not reached the record: {text}.", self.name);
        Check::new("problem", text).answers(code, answer, self.advice(code, partition, member))
    }

    fn advice(&self, code: &str, partition: Option<u32>, member: Option<&str>) -> String {
        let member = || member.unwrap_or("MEMBER").to_owned();
        for_group(code, &Names { name: self.name, topic: self.topic, partition, member: &member })
    }

    fn producer_advice(&self) -> String {
        let consume = duramen("consume").operand(self.topic).flags("--last 5 --print-key");
        format!("check the producer's errors and its topic; the newest records: {consume}")
    }

    fn retention_advice(&self) -> String {
        format!("check retention.ms and retention.bytes: {}", self.describe_topic())
    }

    fn describe_topic(&self) -> Command {
        duramen("topic describe").operand(self.topic)
    }
}

fn transaction_advice() -> String {
    "wait for the transaction, or find and abort it: duramen txn list".to_owned()
}
