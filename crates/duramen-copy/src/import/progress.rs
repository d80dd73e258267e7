//! The progress of an import, which is saved as the committed offsets of a consumer group.

use std::collections::BTreeMap;

use duramen_client::{Client, ErrorCode, Offset, PartitionId};
use duramen_command::error::CliError;
use duramen_types::TopicId;

/// The progress of a partition. Every record of the source before the offset `source` is stored
/// before the offset `target`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// If the records get new offsets: the first offset that the source had when the import began.
    pub(super) renumbered_from: Option<Offset>,
    /// The next offset of the source.
    pub(super) source: Offset,
    /// The next offset of the new topic.
    pub(super) target: Offset,
    /// The number of copied records.
    pub(super) records: u64,
    /// The id of the source's topic, if it is known.
    pub(super) topic: Option<TopicId>,
}

impl Progress {
    /// Returns the metadata for the committed offset.
    pub(super) fn text(self) -> String {
        let topic = self.topic.map(|it| it.to_string()).unwrap_or_default();
        match self.renumbered_from {
            Some(first) => format!("first={first} source={} topic={topic}", self.source),
            None => format!("records={} topic={topic}", self.records),
        }
    }

    /// Notes the id of the source's topic. Returns whether it has replaced an earlier topic.
    pub(super) fn replace_topic(&mut self, topic: Option<TopicId>) -> bool {
        std::mem::replace(&mut self.topic, topic).zip(topic).is_some_and(|(old, new)| old != new)
    }

    fn parse(text: &str, target: Offset) -> Option<Self> {
        let (text, topic) = text.split_once(" topic=").unwrap_or((text, ""));
        let topic = TopicId::parse(topic);
        if let Some(records) = text.strip_prefix("records=") {
            let records = target.get().min(records.parse().ok()?);
            return Some(Self { renumbered_from: None, source: target, target, records, topic });
        }
        let (first, source) = text.strip_prefix("first=")?.split_once(" source=")?;
        let (first, source) = (Offset::new(first.parse().ok()?), Offset::new(source.parse().ok()?));
        Some(Self { renumbered_from: Some(first), source, target, records: target.get(), topic })
    }
}

/// The saved progress of a topic.
pub(super) type Saved = BTreeMap<PartitionId, Progress>;

/// Returns the saved progress of all topics.
pub(super) async fn load(
    client: &Client,
    group: &str,
) -> Result<BTreeMap<String, Saved>, CliError> {
    let partitions = match client.groups().describe(group).await {
        Ok(found) => found.partitions,
        Err(error) if error.code() == Some(ErrorCode::UnknownGroup) => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    let mut all = BTreeMap::<_, Saved>::new();
    for found in partitions {
        if let Some(progress) =
            found.committed.and_then(|it| Progress::parse(&it.metadata, it.offset))
        {
            all.entry(found.partition.topic.to_string())
                .or_default()
                .insert(found.partition.partition, progress);
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renumbered_progress_of_an_earlier_version_learns_its_topic() {
        let mut progress = Progress::parse("first=2 source=9", Offset::new(5)).unwrap();
        assert_eq!((progress.source.get(), progress.records), (9, 5));
        assert!(!progress.replace_topic(Some(TopicId::from_bytes([1; 16]))));
        assert_eq!(Progress::parse(&progress.text(), progress.target), Some(progress));
        assert!(progress.replace_topic(Some(TopicId::from_bytes([2; 16]))));
    }
}
