//! Tests of queues, through the calls of a dispatcher.

mod backup;
mod bytes;
mod cold;
mod commits;
mod dead;
mod deferral;
mod delivery;
mod duplicates;
mod expiry;
mod forward;
mod harness;
mod inspect;
mod length;
mod limits;
mod log;
mod model;
mod order;
mod outputs;
mod parsers;
mod priorities;
mod resend;
mod retention;
mod rules;
mod scheduled;
mod selection;
mod series;
mod sessions;
mod steps;
mod workers;

use std::time::Duration;

use duramen_record::PlainRecord;
use duramen_types::{LedgerEntry, LedgerId, Offset, Timestamp};

use self::harness::*;
use self::log::*;
use crate::*;

const fn at(offset: u64) -> Offset {
    Offset::new(offset)
}

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Builds a record from words such as `key=a delay=100`. Other names than `key` are headers.
fn record(text: &str) -> PlainRecord {
    let mut record = PlainRecord { value: Some(text.to_owned().into()), ..PlainRecord::default() };
    for (name, value) in text.split(' ').filter_map(|word| word.split_once('=')) {
        match name {
            "key" => record.key = Some(value.to_owned().into()),
            _ => record.set_header(name, value.to_owned()),
        }
    }
    record
}

/// Builds a record whose `memory_bytes` has this value.
fn sized(bytes: usize) -> PlainRecord {
    let empty = PlainRecord::default();
    PlainRecord { value: Some(vec![0; bytes - empty.memory_bytes()].into()), ..empty }
}

fn value(record: &PlainRecord) -> &str {
    str::from_utf8(record.value.as_ref().unwrap()).unwrap()
}

/// Parses settings such as `lease=1s; order=key`.
fn policy(settings: &str) -> Result<Policy, QueueError> {
    let pairs = settings.split("; ").filter_map(|pair| pair.split_once('='));
    Policy::parse("billing", &pairs.map(|(key, value)| (key.into(), value.into())).collect())
}

fn request(worker: &str, messages_max: usize, wait_ms: u64) -> Take {
    let worker = worker.to_owned();
    Take { worker, messages_max, bytes_max: usize::MAX, wait: ms(wait_ms), lease: None }
}

fn retry(error: &str) -> Answer {
    Outcome::Retry { delay: None, error: error.to_owned() }
}

fn reject(error: &str) -> Answer {
    Outcome::Reject { error: error.to_owned() }
}

fn done_with(records: impl IntoIterator<Item = PlainRecord>) -> Answer {
    let outputs = records.into_iter().map(|record| Output { destination: OUT, record });
    Outcome::Done { outputs: outputs.collect(), reply: None }
}

fn all_dead() -> Selection {
    Selection { offsets: at(0)..at(u64::MAX), filter: String::new(), force: false }
}

fn job(id: u64, action: JobAction) -> Job {
    let (selection, started_at, state) = (all_dead(), Timestamp::EPOCH, JobState::Running);
    Job { id, action, selection, interval_us: 0, total: u64::MAX, processed: 0, started_at, state }
}

/// The call of a worker that returns within a second.
fn demand(worker: &str, priority: i32, credit: usize, is_watch: bool) -> Call {
    let standing = Standing { priority, returns_within: ms(1_000) };
    let take = request(worker, credit, if is_watch { 60_000 } else { 0 });
    Call::Demand(Demand { take, standing, is_watch })
}
