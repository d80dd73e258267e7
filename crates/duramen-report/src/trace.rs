//! The messages of a conversation as a tree. The fields are a stable interface.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::numbers::count;

/// A line of the answer. The last one is the trace, unless the connection breaks.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TraceLine {
    /// What has been searched so far.
    Progress(TraceProgress),
    /// The result.
    Trace(TraceJson),
}

/// Totals since the start of a search.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct TraceProgress {
    /// The topics in which it looks.
    pub topics: u64,
    /// The records that it has read. Offsets without a record count too.
    pub records: u64,
    /// Their stored size.
    pub bytes: u64,
    /// The messages of the conversation among them.
    pub found: u64,
}

/// A conversation.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct TraceJson {
    /// Counts the messages, and says how many are dead or open.
    pub summary: String,
    /// Each message is followed by those that it has caused, the earliest first.
    pub messages: Vec<TracedMessage>,
    /// Whether there are no `gaps`.
    pub is_complete: bool,
    /// What could not be searched or asked, and why.
    pub gaps: Vec<String>,
    /// What was searched.
    pub searched: TraceProgress,
}

/// A record of a conversation. Long texts are cut, and invalid UTF-8 is replaced.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct TracedMessage {
    /// The record's topic.
    pub topic: String,
    /// Its partition.
    pub partition: u32,
    /// Its offset.
    pub offset: u64,
    /// Its time, usually by the clock of its producer.
    pub timestamp: i64,
    /// Its key.
    pub key: Option<String>,
    /// Its header `type`.
    #[serde(rename = "type")]
    pub kind: Option<String>,
    /// Its header `duramen-conversation`.
    pub conversation: Option<String>,
    /// `TOPIC/PARTITION/OFFSET` of the message that has led to it.
    pub cause: Option<String>,
    /// The number of its ancestors. With 0, its cause is not in the trace.
    pub depth: u32,
    /// What has become of it in each queue of its topic.
    pub queues: Vec<Fate>,
}

/// What has become of a message in one queue.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Fate {
    /// The queue's name.
    pub queue: String,
    /// Whether anything is left to do.
    pub state: FateState,
    /// A name such as `done`, `no-worker` or `dead`, as in `duramen queue explain`.
    pub reason: String,
    /// The details and what to do.
    pub text: String,
    /// When the lease ends, the message is due, or it died or ended.
    pub time: Option<i64>,
}

/// Whether a queue still has a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum FateState {
    /// Nothing more will happen to it.
    Ended,
    /// It waits, or a worker holds it.
    Open,
    /// It is a dead letter.
    Dead,
    /// The queue could not be asked.
    Unknown,
}

impl TracedMessage {
    /// Returns `TOPIC/PARTITION/OFFSET`.
    #[must_use]
    pub fn id(&self) -> String {
        format!("{}/{}/{}", self.topic, self.partition, self.offset)
    }
}

impl TraceJson {
    /// Arranges messages that are in any order.
    #[must_use]
    pub fn new(messages: Vec<TracedMessage>, gaps: Vec<String>, searched: TraceProgress) -> Self {
        Self {
            summary: summary(&messages),
            messages: arrange(messages),
            is_complete: gaps.is_empty(),
            gaps,
            searched,
        }
    }
}

fn summary(messages: &[TracedMessage]) -> String {
    if messages.is_empty() {
        return "no message was found".to_owned();
    }
    let with = |state: FateState| {
        let has_state = |it: &&TracedMessage| it.queues.iter().any(|fate| fate.state == state);
        messages.iter().filter(has_state).count() as u64
    };
    let mut parts = vec![count(messages.len() as u64, "message")];
    if with(FateState::Dead) > 0 {
        parts.push(count(with(FateState::Dead), "dead letter"));
    }
    if with(FateState::Open) > 0 {
        parts.push(format!("{} still open", with(FateState::Open)));
    }
    if with(FateState::Unknown) > 0 {
        parts.push(format!("{} in an unknown state", with(FateState::Unknown)));
    }
    if parts.len() == 1 {
        parts.push("none open in a queue".to_owned());
    }
    parts.join(", ")
}

/// Puts the messages in the order of the tree, and sets their depths.
fn arrange(mut messages: Vec<TracedMessage>) -> Vec<TracedMessage> {
    messages.sort_by_cached_key(|it| (it.timestamp, it.topic.clone(), it.partition, it.offset));
    let places: BTreeMap<String, usize> = messages.iter().map(TracedMessage::id).zip(0..).collect();
    let mut children = vec![Vec::new(); messages.len()];
    let mut roots = Vec::new();
    for (place, message) in messages.iter().enumerate() {
        match message.cause.as_ref().and_then(|cause| places.get(cause)) {
            Some(&parent) => children[parent].push(place),
            None => roots.push(place),
        }
    }
    // Any producer can name any cause, so some messages may form a circle without a root.
    roots.extend(0..messages.len());

    let mut unplaced: Vec<_> = messages.into_iter().map(Some).collect();
    let mut waiting: Vec<_> = roots.into_iter().rev().map(|root| (root, 0)).collect();
    let mut arranged = Vec::new();
    while let Some((place, depth)) = waiting.pop() {
        if let Some(message) = unplaced[place].take() {
            arranged.push(TracedMessage { depth, ..message });
            waiting.extend(children[place].iter().rev().map(|&child| (child, depth + 1)));
        }
    }
    arranged
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes the offset, the time and the cause's offset of each message. Returns offsets and depths.
    fn tree(messages: &[(u64, i64, Option<u64>)]) -> Vec<(u64, u32)> {
        let messages = messages.iter().map(|&(offset, timestamp, cause)| TracedMessage {
            topic: "t".to_owned(),
            offset,
            timestamp,
            cause: cause.map(|offset| format!("t/0/{offset}")),
            ..TracedMessage::default()
        });
        arrange(messages.collect()).iter().map(|it| (it.offset, it.depth)).collect()
    }

    #[test]
    fn message_follows_its_cause_even_with_an_earlier_time() {
        let messages =
            [(4, 9, Some(99)), (3, 1, Some(2)), (2, 6, Some(0)), (1, 7, Some(0)), (0, 5, None)];
        assert_eq!(tree(&messages), [(0, 0), (2, 1), (3, 2), (1, 1), (4, 0)]);
    }

    #[test]
    fn circle_of_causes_loses_no_message() {
        let messages = [(0, 0, Some(1)), (1, 1, Some(0)), (2, 2, Some(2))];
        assert_eq!(tree(&messages), [(0, 0), (1, 1), (2, 0)]);
    }
}
