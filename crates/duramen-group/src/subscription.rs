//! Subscriptions of members, and their resolution to topics.

use std::collections::btree_map::Keys;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use duramen_types::{MetadataIndex, TopicId};

use crate::limits::{
    NAME_BYTES_MAX, PATTERN_BYTES_MAX, RESOLUTION_BYTES_MAX, SUBSCRIBED_NAMES_MAX,
};

/// The largest size of a topic in an encoded resolution, besides its name: its id twice, its number
/// of partitions, and lengths.
const TOPIC_BYTES: usize = 48;

/// A member's subscription: topics by name, and all topics whose names match a pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    /// Names of topics, which need not exist.
    pub names: BTreeSet<Arc<str>>,
    /// A regular expression. The caller determines the matching topics, see [`Resolution`].
    pub pattern: Option<Arc<str>>,
}

impl Subscription {
    /// Creates a subscription to topics by name.
    #[must_use]
    pub fn to_names<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        Self { names: names.into_iter().map(Arc::from).collect(), pattern: None }
    }

    /// Whether the subscription is within the limits. It may be empty.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let is_name = |name: &Arc<str>| (1..=NAME_BYTES_MAX).contains(&name.len());
        let is_pattern = |text: &Arc<str>| (1..=PATTERN_BYTES_MAX).contains(&text.len());
        self.names.len() <= SUBSCRIBED_NAMES_MAX
            && self.names.iter().all(is_name)
            && self.pattern.iter().all(is_pattern)
    }

    /// Returns its names and its pattern.
    pub(crate) fn selectors(&self) -> impl Iterator<Item = Selector> {
        self.names
            .iter()
            .cloned()
            .map(Selector::Name)
            .chain(self.pattern.clone().map(Selector::Pattern))
    }

    /// Total length of its strings in bytes.
    pub(crate) fn text_bytes(&self) -> usize {
        self.names.iter().chain(&self.pattern).map(|text| text.len()).sum()
    }
}

/// One name or the pattern of a subscription.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Selector {
    /// The name of a topic.
    Name(Arc<str>),
    /// A regular expression.
    Pattern(Arc<str>),
}

/// The number of members that use each selector. No number is zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Subscribers(BTreeMap<Selector, u32>);

impl Subscribers {
    pub(crate) fn add(&mut self, subscription: &Subscription) {
        subscription.selectors().for_each(|selector| *self.0.entry(selector).or_default() += 1);
    }

    /// Removes a subscription. Returns the selectors that are now unused.
    pub(crate) fn remove(&mut self, subscription: &Subscription) -> Vec<Selector> {
        let mut unused = Vec::new();
        for selector in subscription.selectors() {
            match self.0.get_mut(&selector) {
                Some(count) if *count > 1 => *count -= 1,
                _ => {
                    self.0.remove(&selector);
                    unused.push(selector);
                }
            }
        }
        unused
    }

    /// Returns the selectors, names first.
    pub(crate) fn selectors(&self) -> Keys<'_, Selector, u32> {
        self.0.keys()
    }
}

/// The topics that match the subscriptions at one metadata index. The coordinator determines them,
/// because it knows the topics and has a regular expression engine. `apply` must not do this,
/// because engines can differ between versions.
///
/// If two resolutions contain the same name, the one with the later index is used. A resolution
/// with an earlier index is rejected. The result for a name or pattern at one index is always the
/// same.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resolution {
    /// The index at which the metadata was read.
    pub index: MetadataIndex,
    /// The topic of each name; `None` if it does not exist.
    pub names: BTreeMap<Arc<str>, Option<TopicId>>,
    /// The topics that each pattern matches.
    pub patterns: BTreeMap<Arc<str>, BTreeSet<TopicId>>,
    /// The number of partitions of each of these topics.
    pub partitions: BTreeMap<TopicId, u32>,
}

impl Resolution {
    /// Returns the total number of partitions.
    #[must_use]
    pub fn partition_count(&self) -> u64 {
        self.partitions.values().map(|count| u64::from(*count)).sum()
    }

    /// Whether the number of partitions is known for every topic.
    pub(crate) fn is_whole(&self) -> bool {
        let matched = self.patterns.values().flatten();
        let mut topics = self.names.values().flatten().chain(matched);
        topics.all(|topic| self.partitions.contains_key(topic))
    }

    /// Returns the part of this resolution that a group does not have yet, and whether it is the
    /// last part. A part has up to [`RESOLUTION_BYTES_MAX`] bytes, or one larger pattern. The group
    /// merges the parts.
    #[must_use]
    pub fn unknown_part(&self, known: &Self) -> (Self, bool) {
        let mut part = Self { index: self.index, ..Self::default() };
        let mut bytes = 0;
        let is_counted =
            |topic: &TopicId| self.partitions.get(topic) == known.partitions.get(topic);
        for (name, topic) in &self.names {
            if known.names.get(name) == Some(topic) && topic.iter().all(is_counted) {
                continue;
            }
            if bytes > 0 && bytes + name.len() + TOPIC_BYTES > RESOLUTION_BYTES_MAX {
                return (part, false);
            }
            bytes += name.len() + TOPIC_BYTES;
            part.names.insert(Arc::clone(name), *topic);
            part.count(topic.iter(), &self.partitions);
        }
        for (text, topics) in &self.patterns {
            if known.patterns.get(text) == Some(topics) && topics.iter().all(is_counted) {
                continue;
            }
            let added = text.len() + topics.len() * TOPIC_BYTES;
            if bytes > 0 && bytes + added > RESOLUTION_BYTES_MAX {
                return (part, false);
            }
            bytes += added;
            part.patterns.insert(Arc::clone(text), topics.clone());
            part.count(topics.iter(), &self.partitions);
        }
        (part, true)
    }

    /// Copies the partition counts of topics.
    fn count<'a>(
        &mut self,
        topics: impl Iterator<Item = &'a TopicId>,
        partitions: &BTreeMap<TopicId, u32>,
    ) {
        let counted = topics.filter_map(|topic| Some((*topic, *partitions.get(topic)?)));
        self.partitions.extend(counted);
    }

    /// Whether the resolution is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.names.is_empty() && self.patterns.is_empty()
    }

    /// Merges a resolution that has the same metadata index or a later one.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.index = other.index;
        self.names.extend(other.names.clone());
        self.patterns.extend(other.patterns.clone());
        self.partitions.extend(other.partitions.iter());
    }

    /// Whether both contain the same topics, regardless of the index.
    pub(crate) fn is_same_as(&self, other: &Self) -> bool {
        self.names == other.names
            && self.patterns == other.patterns
            && self.partitions == other.partitions
    }

    /// Removes a deleted topic.
    pub(crate) fn forget(&mut self, topic: TopicId) {
        self.names.values_mut().filter(|found| **found == Some(topic)).for_each(|f| *f = None);
        self.patterns.values_mut().for_each(|topics| {
            topics.remove(&topic);
        });
        self.partitions.remove(&topic);
    }

    /// Removes names and patterns without a subscription.
    pub(crate) fn prune(&mut self, used: &Subscribers) {
        self.names.retain(|name, _| used.0.contains_key(&Selector::Name(Arc::clone(name))));
        self.patterns.retain(|text, _| used.0.contains_key(&Selector::Pattern(Arc::clone(text))));
        self.prune_topics();
    }

    /// Removes names and patterns, and the topics that only they select.
    pub(crate) fn remove(&mut self, unused: &[Selector]) {
        let mut had_topics = false;
        for selector in unused {
            had_topics |= match selector {
                Selector::Name(name) => self.names.remove(name).flatten().is_some(),
                Selector::Pattern(text) => self.patterns.remove(text).is_some(),
            };
        }
        if had_topics {
            self.prune_topics();
        }
    }

    /// Returns the topics of a selector, or `None` if it is not resolved.
    pub(crate) fn get(&self, selector: &Selector) -> Option<BTreeSet<TopicId>> {
        match selector {
            Selector::Name(name) => Some(self.names.get(name)?.iter().copied().collect()),
            Selector::Pattern(text) => self.patterns.get(text).cloned(),
        }
    }

    fn prune_topics(&mut self) {
        let matched = self.patterns.values().flatten();
        let topics: BTreeSet<TopicId> =
            self.names.values().flatten().chain(matched).copied().collect();
        self.partitions.retain(|topic, _| topics.contains(topic));
    }
}
