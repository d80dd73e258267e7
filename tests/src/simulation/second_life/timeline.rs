//! Records when the clients of the first cluster have seen which offsets, and when its catalogs have
//! appeared. This bounds the content of a catalog independently of its writer.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// What a client has done at an offset.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::simulation) enum Event {
    /// A producer has received the acknowledgement of the record.
    Acknowledged,
    /// This group may commit the offset from now on.
    Reached(String),
    /// A commit of this group was accepted. The group never goes back.
    Committed(String),
    /// This queue has leased the message at that time or later.
    Leased(String),
}

/// An event, a topic and a partition.
type Series = (Event, String, u32);

#[derive(Default)]
pub(in crate::simulation) struct Timeline {
    /// The number of the newest catalog at each time, or 0.
    pub(super) catalogs: Vec<(Duration, u32)>,
    /// When all loads had created their topics and queues.
    pub(in crate::simulation) set_up_at: Duration,
    offsets: BTreeMap<Series, Vec<(Duration, u64)>>,
}

impl Timeline {
    pub(in crate::simulation) fn add(
        &mut self,
        at: Duration,
        event: Event,
        topic: &str,
        partition: u32,
        offset: u64,
    ) {
        self.offsets.entry((event, topic.to_owned(), partition)).or_default().push((at, offset));
    }

    /// Returns a time that includes the writing of a catalog, which begins after the previous one.
    pub(super) fn writing_of(&self, number: u32) -> Range<Duration> {
        let before = self.catalogs.iter().rfind(|(_, newest)| newest + 1 < number);
        let after = self.catalogs.iter().find(|(_, newest)| *newest >= number);
        before.map_or(Duration::ZERO, |it| it.0)..after.map_or(Duration::MAX, |it| it.0)
    }

    /// Returns the times and offsets of an event.
    pub(super) fn of(&self, event: Event, topic: &str, partition: u32) -> &[(Duration, u64)] {
        self.offsets.get(&(event, topic.to_owned(), partition)).map_or(&[], Vec::as_slice)
    }

    /// Returns the highest offset that each group had committed in a partition before a time.
    pub(super) fn commits_before(
        &self,
        time: Duration,
        topic: &str,
        partition: u32,
    ) -> BTreeMap<&str, u64> {
        let mut commits = BTreeMap::new();
        for ((event, name, number), all) in &self.offsets {
            if let Event::Committed(group) = event
                && (name.as_str(), *number) == (topic, partition)
                && let Some(offset) = all.iter().filter(|it| it.0 < time).map(|it| it.1).max()
            {
                commits.insert(group.as_str(), offset);
            }
        }
        commits
    }

    /// Returns the queues that have leased messages both before and after a time.
    pub(super) fn queues_throughout(&self, time: &Range<Duration>) -> Vec<&str> {
        let mut queues = Vec::new();
        for ((event, ..), all) in &self.offsets {
            if let Event::Leased(queue) = event
                && all.iter().any(|(at, _)| *at < time.start)
                && all.iter().any(|(at, _)| *at > time.end)
            {
                queues.push(queue.as_str());
            }
        }
        queues
    }
}
