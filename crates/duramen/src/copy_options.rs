//! The producer options of commands that copy records into a topic.

use duramen_client::{ProducerOptions, TopicDescription};

use crate::limits;

/// Returns options with batches that are small enough for the target, so that only a single record
/// can be too large.
pub(crate) fn copy_options(target: &TopicDescription) -> ProducerOptions {
    let defaults = ProducerOptions::default();
    let limit = target.config.iter().find(|entry| entry.name == "max.message.bytes");
    let limit = limit.and_then(|entry| entry.value.parse().ok()).unwrap_or(usize::MAX);
    ProducerOptions {
        batch_bytes: defaults.batch_bytes.min(limit),
        record_bytes_max: limits::RECORD_BYTES_MAX,
        ..defaults
    }
}
