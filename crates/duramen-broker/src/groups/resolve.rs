//! Resolves subscriptions to topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_group::{Group, PATTERN_BYTES_MAX, Racks, Selector};
use duramen_metadata::State;
use duramen_node::MetadataCopy;
use duramen_schema::{Pattern, PatternCost};
use duramen_types::{MetadataIndex, TopicId, TopicPartition};

use crate::limits;

/// Compiles a pattern, which must match the whole name.
///
/// # Errors
/// Returns a description of the problem if the pattern is invalid.
pub(super) fn compile(pattern: &str) -> Result<Pattern, String> {
    // Unbalanced parentheses could be valid between the anchors, and escape them.
    PatternCost::of(pattern)?;
    Pattern::compile(&format!("^(?:{pattern})$"), limits::PATTERN_COMPILED_BYTES_MAX)
}

/// Checks a new pattern. Its length and its cost are limited before it is compiled.
pub(super) fn check(pattern: &str) -> Result<(), String> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(format!("must have at most {PATTERN_BYTES_MAX} bytes"));
    }
    if PatternCost::of(pattern)?.class_steps > limits::PATTERN_STEPS_MAX {
        return Err("has too many large classes that ignore case".to_owned());
    }
    compile(pattern).map(drop)
}

/// The topics that consumer groups can read, at one metadata index.
#[derive(Clone, Debug, Default)]
pub(super) struct Topics {
    index: MetadataIndex,
    pub(super) topics: BTreeMap<Arc<str>, (TopicId, u32)>,
}

impl Topics {
    pub(super) fn of(state: &State) -> Self {
        let topics = state.topics().filter(|topic| !topic.is_reserved());
        let entry = |topic: &Arc<duramen_metadata::Topic>| {
            let partitions = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
            (Arc::from(topic.name.as_str()), (topic.id, partitions))
        };
        Self { index: state.applied(), topics: topics.map(entry).collect() }
    }

    /// Returns the metadata index at which the topics were read.
    pub(super) fn index(&self) -> MetadataIndex {
        self.index
    }

    /// Returns the topics of a name or pattern, with their numbers of partitions.
    pub(super) fn find(&self, selector: &Selector) -> BTreeMap<TopicId, u32> {
        match selector {
            Selector::Name(name) => self.topics.get(name).copied().into_iter().collect(),
            Selector::Pattern(text) => {
                // An invalid pattern was accepted by another version. It matches nothing.
                // The compiled form is not kept, because it can have megabytes.
                let Ok(regex) = compile(text) else { return BTreeMap::new() };
                let matching = self.topics.iter().filter(|(name, _)| regex.is_match(name));
                matching.map(|(_, topic)| *topic).collect()
            }
        }
    }

    /// Whether both contain the same topics, regardless of the index.
    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        self.topics == other.topics
    }
}

/// Returns the racks of a group's partitions, if any member of the group has a rack.
pub(super) fn racks(metadata: &MetadataCopy, group: &Group) -> Racks {
    if group.members().all(|(_, member)| member.rack.is_empty()) {
        return Racks::new();
    }
    let mut racks = Racks::new();
    for topic in group.resolution().partitions.keys() {
        // Changes of the metadata wait for one topic at most.
        let state = metadata.state();
        let Some(topic) = state.topic_by_id(*topic) else { continue };
        for (partition, placement) in topic.partitions() {
            let nodes = placement.replicas.iter().filter_map(|replica| state.node(replica.node));
            let of = nodes.map(|node| Arc::from(node.rack.as_str())).collect();
            racks.insert(TopicPartition { topic: topic.id, partition }, of);
        }
    }
    racks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_matches_whole_names() {
        let regex = compile("orders|pay.*").unwrap();
        for (name, matches) in
            [("orders", true), ("payments", true), ("orders-2", false), ("my-orders", false)]
        {
            assert_eq!(regex.is_match(name), matches, "{name}");
        }
    }

    #[test]
    fn expensive_patterns_are_rejected() {
        assert!(compile("(").is_err());
        assert!(compile("(a{1000}){1000}").is_err());
        let folded = |classes| check(&format!("(?i){}", r"[\s\S]".repeat(classes))).is_ok();
        assert_eq!([4, 5].map(folded), [true, false]);
    }

    #[test]
    fn pattern_cannot_escape_its_anchors() {
        for pattern in ["a)?(x", "a)|(x", "zz)|(?:rders"] {
            assert!(compile(pattern).is_err(), "{pattern}");
        }
    }
}
