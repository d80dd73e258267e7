//! The result of work on a backup.

use std::collections::BTreeSet;
use std::fmt;

use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::output;
use duramen_report::numbers::count;
use duramen_report::time;
use duramen_types::Timestamp;
use indicatif::DecimalBytes;
use serde::Serialize;

use crate::archive::format::Manifest;

/// The contents of a backup.
#[derive(Debug, Serialize)]
pub(super) struct Summary {
    pub(super) number: u32,
    time: String,
    topics: u64,
    partitions: u64,
    records: u64,
    groups: u64,
    queues: u64,
    /// Bytes of batches and ledgers that this run has copied.
    #[serde(skip_serializing_if = "Option::is_none")]
    copied_bytes: Option<u64>,
    total_bytes: u64,
    /// Bytes of the tier's objects that a catalog names.
    #[serde(skip_serializing_if = "Option::is_none")]
    tier_bytes: Option<u64>,
    /// Whether users, API keys, ACLs and quotas are included.
    security: bool,
    /// The offsets behind open transactions that are not saved.
    left_out: Vec<LeftOut>,
    /// The partitions that a catalog could not read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    stale: Vec<StalePartition>,
    /// The groups that have the offsets of an earlier catalog.
    #[serde(skip_serializing_if = "Option::is_none")]
    stale_groups: Option<BTreeSet<String>>,
    /// The oldest offsets, which a restore has skipped because their objects are gone.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    gone: Vec<LeftOut>,
    /// The restored offsets whose object or page was found to be missing or damaged.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unreadable: Vec<LeftOut>,
}

#[derive(Debug, Serialize)]
pub(super) struct LeftOut {
    pub(super) topic: String,
    pub(super) partition: u32,
    pub(super) start: u64,
    pub(super) end: u64,
}

/// What a restore has not found in the tier.
#[derive(Default)]
pub(super) struct Missing {
    pub(super) gone: Vec<LeftOut>,
    pub(super) unreadable: Vec<LeftOut>,
}

#[derive(Debug, Serialize)]
struct StalePartition {
    topic: String,
    partition: u32,
    /// When its state was saved, if it ever was.
    time: Option<String>,
}

impl Summary {
    pub(super) fn of(number: u32, manifest: &Manifest, copied_bytes: Option<u64>) -> Self {
        let partitions = || manifest.partitions().map(|(.., partition)| partition);
        let cut = manifest.partitions().filter(|(.., saved)| saved.left_out > 0);
        let left_out = cut.map(|(topic, partition, saved)| LeftOut {
            topic: topic.name.clone(),
            partition,
            start: saved.end,
            end: saved.end.saturating_add(saved.left_out),
        });
        let stale = manifest.partitions().filter_map(|(topic, partition, saved)| {
            let time = saved.stale?.time.map(|it| time::show(Timestamp::from_millis(it)));
            Some(StalePartition { topic: topic.name.clone(), partition, time })
        });
        Self {
            number,
            time: time::show(Timestamp::from_millis(manifest.time)),
            topics: manifest.topics.len() as u64,
            partitions: partitions().count() as u64,
            records: partitions().map(|it| it.end - it.start).fold(0, u64::saturating_add),
            groups: partitions().flat_map(|it| it.groups.keys()).collect::<BTreeSet<_>>().len()
                as u64,
            queues: manifest.queues.len() as u64,
            copied_bytes,
            total_bytes: manifest.files().values().map(|it| u64::from(it.bytes)).sum(),
            tier_bytes: partitions()
                .filter_map(|it| Some(it.objects.as_ref()?.0.bytes()))
                .reduce(u64::saturating_add),
            security: manifest.security.is_some(),
            left_out: left_out.collect(),
            stale: stale.collect(),
            stale_groups: manifest.stale_groups.clone(),
            gone: Vec::new(),
            unreadable: Vec::new(),
        }
    }

    pub(super) fn without(self, Missing { gone, unreadable }: Missing) -> Self {
        Self { gone, unreadable, ..self }
    }

    pub(super) fn print(&self, verb: &str, context: &Context) -> Result<(), CliError> {
        if context.json { output::json(self) } else { output::line(&format!("{verb} {self}")) }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            (self.topics, "topic"),
            (self.records, "record"),
            (self.groups, "group"),
            (self.queues, "queue"),
        ];
        let counts = counts.map(|(number, what)| count(number, what)).join(", ");
        write!(
            f,
            "backup {} of {}: {counts}, {}",
            self.number,
            self.time,
            DecimalBytes(self.total_bytes.saturating_add(self.tier_bytes.unwrap_or(0)))
        )?;
        if let Some(bytes) = self.copied_bytes {
            write!(f, " ({} copied)", DecimalBytes(bytes))?;
        }
        if self.security {
            write!(f, ", with users, ACLs and quotas")?;
        }
        if !self.stale.is_empty() {
            write!(f, ", {}", count(self.stale.len() as u64, "stale partition"))?;
        }
        if !self.gone.is_empty() {
            let partitions = count(self.gone.len() as u64, "partition");
            write!(f, ", without the oldest records of {partitions}")?;
        }
        if !self.unreadable.is_empty() {
            write!(f, ", {}", count(self.unreadable.len() as u64, "unreadable range"))?;
        }
        match self.left_out.len() as u64 {
            0 => Ok(()),
            cut => write!(f, ", {} only up to an open transaction", count(cut, "partition")),
        }
    }
}
