//! Takes unavailable partitions and groups from the previous catalog, and names them.

use std::collections::{BTreeMap, BTreeSet};

use duramen_client::{PartitionId, TopicId};
use duramen_metadata::TierConfig;
use duramen_proto::v1::CatalogTopic;
use duramen_report::time;
use duramen_types::Timestamp;

use super::readers::Groups;
use crate::archive::format::{Manifest, Removed, SavedPartition, SavedQueue, Stale};

/// The partitions of the previous catalog.
#[derive(Default)]
pub(super) struct Previous {
    time: i64,
    topics: BTreeMap<TopicId, Vec<SavedPartition>>,
}

impl Previous {
    pub(super) fn of(manifest: Manifest) -> Self {
        let topics = manifest.topics.into_iter();
        let topics = topics.filter_map(|it| Some((TopicId::parse(&it.id)?, it.partitions)));
        Self { time: manifest.time, topics: topics.collect() }
    }

    /// Returns the last saved state of a partition, as far as it fits the current topic and queues.
    pub(super) fn partition(
        &self,
        topic: &CatalogTopic,
        id: PartitionId,
        queues: &[SavedQueue],
    ) -> SavedPartition {
        let all = TopicId::from_slice(&topic.id).and_then(|it| self.topics.get(&it));
        let found = all.and_then(|all| all.get(id.get() as usize));
        let mut saved = found.cloned().unwrap_or_default();
        saved.stale.get_or_insert(Stale { time: found.map(|_| self.time) });
        saved.ledgers.retain(|name, _| {
            let reads = |it: &SavedQueue| it.name == *name && it.topics.contains_key(&topic.name);
            name.is_empty() || queues.iter().any(reads)
        });
        if !TierConfig::is_enabled(&topic.settings.clone().into_iter().collect())
            && let Some(objects) = saved.objects.take()
        {
            saved.start = objects.offsets().end;
        }
        // Another attempt could not bring back what a newer queue lacks.
        let SavedPartition { start, compacted, tombstones, .. } = saved;
        saved.before = Some(Removed { start, compacted, tombstones });
        saved
    }

    /// If a coordinator has not answered, adds the groups that were not read, and returns their names.
    pub(super) fn complete(&self, groups: &mut Groups) -> Option<BTreeSet<String>> {
        if groups.is_complete {
            return None;
        }
        let mut names = BTreeSet::new();
        for (topic, partitions) in &self.topics {
            for (id, saved) in (0..).map(PartitionId::new).zip(partitions) {
                for (name, offset) in saved.groups.iter().filter(|it| !groups.read.contains(it.0)) {
                    let offsets = groups.offsets.entry((*topic, id)).or_default();
                    offsets.insert(name.clone(), offset.clone());
                    names.insert(name.clone());
                }
            }
        }
        Some(names)
    }
}

/// Describes the stale partitions of each topic, and the stale groups.
pub(super) fn describe(manifest: &Manifest) -> Vec<String> {
    let mut found = BTreeMap::<_, Vec<String>>::new();
    for (topic, id, saved) in manifest.partitions() {
        if let Some(stale) = saved.stale {
            found
                .entry((&topic.name, stale.time))
                .or_default()
                .push(format!("{}-{id}", topic.name));
        }
    }
    let partitions = found.into_iter().map(|((_, saved_at), names)| {
        let state = match saved_at {
            Some(at) => format!("the state of {}", time::show(Timestamp::from_millis(at))),
            None => "no records".to_owned(),
        };
        format!(
            "stale: the catalog could not read {}, and has {state} there; groups and queues that \
             have written later results there will not write them again after a restore",
            names.join(", ")
        )
    });
    let groups = manifest.stale_groups.iter().map(|names| {
        format!(
            "stale: some groups had no coordinator, so the catalog may lack new groups, and has \
             earlier offsets of {names:?}"
        )
    });
    partitions.chain(groups).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::format::EXAMPLE;

    #[test]
    fn group_keeps_its_offsets_only_if_it_could_not_be_read() {
        let manifest = Manifest::decode(&Manifest::with_header(EXAMPLE.as_bytes())).unwrap();
        let previous = Previous::of(manifest);
        let complete = |is_complete, read: &str| {
            let mut groups = Groups { is_complete, read: [read.into()].into(), offsets: [].into() };
            let names = previous.complete(&mut groups);
            (names, groups.offsets.values().next().map(|it| it["g"].0))
        };
        assert_eq!(complete(true, "other"), (None, None));
        assert_eq!(complete(false, "g"), (Some([].into()), None));
        assert_eq!(complete(false, "other"), (Some(["g".into()].into()), Some(7)));
    }
}
