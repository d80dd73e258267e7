//! The formats of commands, outcomes and snapshots. No other module of this crate depends on them.
//!
//! Decoders accept any bytes and return a value or a typed error. Their allocations are limited by
//! the size of the input. The log and the snapshot file contain the checksums.
//!
//! ```text
//! message    version (1 byte) · what follows is the message's
//! number     LEB128, least significant group first, at most 10 bytes; signed ones zigzag
//! text       number of bytes · UTF-8
//! option     0, or 1 and the value
//! list       number of elements · elements; a map is a list of keys with values, in order
//! topic      16 bytes
//! partitions number of partitions · runs of one topic, while there are any:
//!            topic · number of partitions · each as signed difference from the one before
//! ```

mod command;
mod generation;
mod outcome;
mod snapshot;
mod wire;

use duramen_types::{PartitionId, TopicPartition};

use crate::error::DecodeError;
use crate::format::wire::{Reader, Writer};
use crate::subscription::{Resolution, Subscription};

/// The format version of commands, outcomes and snapshots.
const VERSION: u8 = 1;

/// The version of commands and snapshots with classic groups. They need feature level 1.
const VERSION_CLASSIC: u8 = 2;
/// The version of snapshots with transactions. They need feature level 5.
const VERSION_TRANSACTIONS: u8 = 3;
/// The version of snapshots with the order of staged offsets. They need feature level 14.
const VERSION_ORDERS: u8 = 4;

fn begin() -> Writer {
    begin_version(VERSION)
}

fn begin_version(version: u8) -> Writer {
    let mut to = Writer::default();
    to.byte(version);
    to
}

/// Decodes a value in the format of `duramen-transaction`, which follows its length.
macro_rules! read_foreign {
    ($from:expr) => {
        duramen_transaction::format::decode($from.blob()?)
            .ok_or(DecodeError::Field { field: "transaction" })?
    };
}
use read_foreign;

fn open(bytes: &[u8]) -> Result<Reader<'_>, DecodeError> {
    let mut from = Reader::new(bytes);
    match from.byte()? {
        VERSION..=VERSION_ORDERS => Ok(from),
        found => Err(DecodeError::UnknownVersion { found }),
    }
}

fn write_partitions(to: &mut Writer, partitions: &[TopicPartition]) {
    to.len(partitions.len());
    for run in partitions.chunk_by(|one, next| one.topic == next.topic) {
        if let Some(first) = run.first() {
            to.topic(first.topic);
        }
        to.len(run.len());
        let mut before = 0_i64;
        for partition in run {
            let number = i64::from(partition.partition.get());
            to.signed(number - before);
            before = number;
        }
    }
}

fn read_partitions(from: &mut Reader<'_>) -> Result<Vec<TopicPartition>, DecodeError> {
    const FIELD: DecodeError = DecodeError::Field { field: "partitions" };
    let count = from.count(1)?;
    let mut partitions = Vec::with_capacity(count);
    while partitions.len() < count {
        let topic = from.topic()?;
        let run = from.count(1)?;
        if run == 0 || run > count - partitions.len() {
            return Err(FIELD);
        }
        let mut before = 0_i64;
        for _ in 0..run {
            before = before.checked_add(from.signed()?).ok_or(FIELD)?;
            let partition = PartitionId::new(u32::try_from(before).map_err(|_| FIELD)?);
            partitions.push(TopicPartition { topic, partition });
        }
    }
    Ok(partitions)
}

fn write_subscription(to: &mut Writer, subscription: &Subscription) {
    to.len(subscription.names.len());
    subscription.names.iter().for_each(|name| to.text(name));
    to.option(subscription.pattern.as_ref(), |to, text| to.text(text));
}

fn read_subscription(from: &mut Reader<'_>) -> Result<Subscription, DecodeError> {
    let mut subscription = Subscription::default();
    for _ in 0..from.count(1)? {
        if !subscription.names.insert(from.text()?.into()) {
            return Err(DecodeError::Field { field: "names" });
        }
    }
    subscription.pattern = from.option(|from| Ok(from.text()?.into()))?;
    Ok(subscription)
}

fn write_resolution(to: &mut Writer, resolution: &Resolution) {
    to.number(resolution.index.get());
    to.len(resolution.names.len());
    for (name, topic) in &resolution.names {
        to.text(name);
        to.option(topic.as_ref(), |to, topic| to.topic(*topic));
    }
    to.len(resolution.patterns.len());
    for (text, topics) in &resolution.patterns {
        to.text(text);
        to.len(topics.len());
        topics.iter().for_each(|topic| to.topic(*topic));
    }
    to.len(resolution.partitions.len());
    for (topic, count) in &resolution.partitions {
        to.topic(*topic);
        to.number(u64::from(*count));
    }
}

fn read_resolution(from: &mut Reader<'_>) -> Result<Resolution, DecodeError> {
    const FIELD: DecodeError = DecodeError::Field { field: "resolution" };
    let mut resolution = Resolution {
        index: duramen_types::MetadataIndex::new(from.number()?),
        ..Resolution::default()
    };
    for _ in 0..from.count(2)? {
        let name = from.text()?.into();
        let topic = from.option(Reader::topic)?;
        if resolution.names.insert(name, topic).is_some() {
            return Err(FIELD);
        }
    }
    for _ in 0..from.count(2)? {
        let text = from.text()?.into();
        let topics = (0..from.count(16)?).map(|_| from.topic()).collect::<Result<_, _>>()?;
        if resolution.patterns.insert(text, topics).is_some() {
            return Err(FIELD);
        }
    }
    for _ in 0..from.count(17)? {
        let topic = from.topic()?;
        if resolution.partitions.insert(topic, from.small()?).is_some() {
            return Err(FIELD);
        }
    }
    Ok(resolution)
}

#[cfg(test)]
mod tests;
