//! Collects what the nodes know about the tier of a topic.

use duramen_broker::{Broker, Session};
use duramen_report::tier::{PartitionTierJson, TierJson, TierReport};
use serde::{Deserialize, Serialize};

use super::Context;
use super::peers::Question;
use super::route::Reply;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Describe {
    topic: String,
}

impl Question for Describe {
    const NAME: &str = "tier";
    type Answer = Option<TierReport>;

    async fn answer(&self, broker: &Broker, session: &Session) -> Reply<Option<TierReport>> {
        Ok(report(broker, session, Some(self.topic.as_str())).await)
    }
}

/// Returns this node's report about one topic, or about all.
pub(super) async fn report(
    broker: &Broker,
    session: &Session,
    topic: Option<&str>,
) -> Option<TierReport> {
    let told = broker.tier().describe(session, topic).await?;
    let partitions = told.partitions.into_iter().map(|it| PartitionTierJson {
        topic: it.topic,
        partition: it.partition,
        local_start_offset: it.local_start_offset,
        tier_end_offset: it.tier_end_offset,
        local_bytes: it.local_bytes,
        tier_bytes: it.tier_bytes,
        pending_bytes: it.pending_bytes,
        pending_age_ms: it.pending_age_ms,
        last_error: it.last_error,
        paused: it.paused,
        stalled: it.stalled,
    });
    Some(TierReport {
        has_store: told.has_store,
        disk_full_in_ms: told.disk_full_in_ms,
        partitions: partitions.collect(),
    })
}

/// Asks the other nodes only if the topic is tiered.
pub(super) async fn of_topic(context: &Context, topic: &str) -> Reply<Option<TierJson>> {
    if context.broker.tier().describe(&context.session, Some(topic)).await.is_none() {
        return Ok(None);
    }
    let survey = context.ask_all(&Describe { topic: topic.to_owned() }).await?;
    Ok(TierJson::merge(survey.answers.into_iter().filter_map(|(_, report)| report).collect()))
}
