//! Collects what the nodes know about the tier of a topic.

use duramen_broker::{Broker, Session};
use duramen_report::tier::{TierJson, TierReport};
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
    broker.tier().describe(session, topic).await.map(TierReport::from)
}

/// Asks the other nodes only if the topic is tiered.
pub(super) async fn of_topic(context: &Context, topic: &str) -> Reply<Option<TierJson>> {
    if context.broker.tier().describe(&context.session, Some(topic)).await.is_none() {
        return Ok(None);
    }
    let survey = context.ask_all(&Describe { topic: topic.to_owned() }).await?;
    Ok(TierJson::merge(survey.answers.into_iter().filter_map(|(_, report)| report).collect()))
}
