//! Finds the offsets of a topic's partitions, with one question for each node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{Broker, BrokerError, ErrorCode, Isolation, Position, Session};
use duramen_metadata::Topic;
use duramen_types::{PartitionId, TopicId};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::nodes::count;
use super::partitions::partition_name;
use super::peers::{Question, Survey};
use super::route::Reply;
use super::{ApiError, Context};
use crate::limits;

/// Asks for a position in those of the partitions that a node leads.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Locate {
    topic: String,
    id: TopicId,
    partitions: Vec<u32>,
    position: Position,
}

/// `log_start` ≤ `end` ≤ `high_watermark`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Located {
    pub(super) offset: u64,
    /// The time of that record, if it was found by its time.
    pub(super) timestamp: Option<i64>,
    pub(super) log_start: u64,
    /// The first offset of the oldest open transaction, or else the high watermark.
    pub(super) end: u64,
    pub(super) high_watermark: u64,
    /// Compaction may have removed records before this offset.
    pub(super) compacted: u64,
}

pub(super) type Offsets = BTreeMap<u32, Located>;

impl Context {
    pub(super) fn topic(&self, name: &str) -> Reply<Arc<Topic>> {
        let topic = self.broker.queues().look_up_topic(&self.session, name)?;
        Ok(topic.ok_or_else(|| BrokerError::UnknownTopic { name: name.to_owned() })?)
    }

    /// Returns one partition if it exists, or else all partitions.
    pub(super) fn select(&self, topic: &Topic, partition: Option<u32>) -> Reply<Vec<u32>> {
        let partitions = topic.partitions.len();
        let all = 0..count(partitions);
        let Some(id) = partition else { return Ok(all.collect()) };
        if all.contains(&id) {
            return Ok(vec![id]);
        }
        self.broker.metadata().check_is_recent()?;
        let name = topic.name.clone();
        let partition = PartitionId::new(id);
        Err(BrokerError::UnknownPartition { name, partition, partitions }.into())
    }

    /// Returns the position in the partitions whose leaders answer.
    pub(super) async fn locate_now(
        &self,
        topic: &Topic,
        partitions: &[u32],
        position: Position,
    ) -> Reply<Offsets> {
        Ok(self.ask_leaders(topic, partitions, position).await?.0)
    }

    async fn ask_leaders(
        &self,
        topic: &Topic,
        partitions: &[u32],
        position: Position,
    ) -> Reply<(Offsets, Option<ApiError>)> {
        let (topic, id) = (topic.name.clone(), topic.id);
        let question = Locate { topic, id, partitions: partitions.to_vec(), position };
        combine(self.ask_all(&question).await?, partitions)
    }

    /// Returns the position in all the partitions. Waits for a limited time for their leaders.
    pub(super) async fn locate(
        &self,
        topic: &Topic,
        partitions: &[u32],
        position: Position,
    ) -> Reply<Offsets> {
        let (mut found, mut open) = (Offsets::new(), partitions.to_vec());
        let deadline = Instant::now() + limits::LEADER_WAIT;
        loop {
            let (mut answers, failure) = self.ask_leaders(topic, &open, position).await?;
            found.append(&mut answers);
            open.retain(|partition| !found.contains_key(partition));
            let Some(first) = open.first() else { return Ok(found) };
            if Instant::now() >= deadline {
                let text = format!("{}/{first} currently has no leader", topic.name);
                return Err(failure.unwrap_or_else(|| ApiError::new(ErrorCode::Unavailable, text)));
            }
            sleep(limits::LEADER_RETRY).await;
        }
    }
}

/// Returns the offsets, and the error of a node that may explain why partitions are missing.
fn combine(survey: Survey<Offsets>, partitions: &[u32]) -> Reply<(Offsets, Option<ApiError>)> {
    let found: Offsets = survey.answers.into_iter().flat_map(|(_, found)| found).collect();
    if partitions.iter().all(|partition| found.contains_key(partition)) {
        return Ok((found, None));
    }
    // A node that does not respond counts as a missing leader.
    let mut errors = survey.failures.into_iter().map(|(_, error)| error);
    let is_silent = |it: &ApiError| it.is_without_leader() || it.is(ErrorCode::UnknownOutcome);
    match errors.find(|it| it.is_of_tier || !is_silent(it)) {
        // Before an upgrade is finalized, no other node can be asked, so a retry is useless.
        Some(error) if error.is(ErrorCode::InvalidRequest) => Err(error),
        error => Ok((found, error)),
    }
}

impl Question for Locate {
    const NAME: &str = "locate";
    type Answer = Offsets;

    async fn answer(&self, broker: &Broker, session: &Session) -> Reply<Offsets> {
        let mut found = Offsets::new();
        for &partition in &self.partitions {
            let locating = async {
                let name = partition_name(&self.topic, self.id, partition);
                let reader = broker.log().offset_reader(session, &name).await?;
                let at = reader.locate(self.position).await?;
                let all =
                    reader.with_isolation(Isolation::Uncommitted).locate(Position::First).await?;
                Ok(Located {
                    offset: at.offset.get(),
                    timestamp: at.timestamp.map(|time| time.as_millis()),
                    log_start: at.log_start_offset.get(),
                    end: at.high_watermark.get(),
                    high_watermark: all.high_watermark.get(),
                    compacted: at.compacted_offset.get(),
                })
            };
            match locating.await {
                Ok(located) => drop(found.insert(partition, located)),
                Err(
                    BrokerError::NotLeader { .. }
                    | BrokerError::NoLeader
                    | BrokerError::CorruptReplica { .. },
                ) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(found)
    }

    fn timeout(&self) -> Duration {
        match self.position {
            Position::Timestamp(_) => limits::WORK_TIMEOUT,
            _ => limits::SURVEY_TIMEOUT,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_of_a_node_is_reported_only_if_a_partition_is_missing() {
        let located = Located {
            offset: 0,
            timestamp: None,
            log_start: 0,
            end: 0,
            high_watermark: 0,
            compacted: 0,
        };
        let failure = |code, partitions: &[u32]| {
            let answers = vec![(1, Offsets::from([(0, located)]))];
            let survey = Survey { answers, failures: vec![(2, ApiError::new(code, ""))] };
            combine(survey, partitions).map(|(_, failure)| failure)
        };
        assert!(failure(ErrorCode::InvalidRequest, &[0]).unwrap().is_none());
        assert!(failure(ErrorCode::InvalidRequest, &[0, 1]).is_err());
        assert!(failure(ErrorCode::Storage, &[0, 1]).unwrap().unwrap().is(ErrorCode::Storage));
        assert!(failure(ErrorCode::Unavailable, &[0, 1]).unwrap().is_none());
    }
}
