//! Asks other nodes. The broker carries each question with its caller, and the node that answers
//! calls its own broker with that caller.
//!
//! A question is its name, a line feed and JSON. An answer is the JSON of a `Result`. Later versions
//! may add questions, and fields that have a default.

use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use duramen_broker::{Broker, BrokerError, ErrorCode, Relay, Session};
use duramen_group::GroupName;
use duramen_types::NodeId;
use futures::future::{BoxFuture, join_all};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout};

use super::route::Reply;
use super::{
    ApiError, Context, connections, groups, history, nodes, offsets, partitions, problems, reset,
    tier,
};
use crate::limits;

pub(super) trait Question: Serialize + DeserializeOwned + Send + Sync {
    const NAME: &str;
    /// Whether each attempt to ask a coordinator counts as a survey.
    const HAS_LARGE_ANSWER: bool = false;
    type Answer: Serialize + DeserializeOwned + Send;

    /// Answers for this node.
    fn answer(
        &self,
        broker: &Broker,
        session: &Session,
    ) -> impl Future<Output = Reply<Self::Answer>> + Send;

    fn timeout(&self) -> Duration {
        limits::SURVEY_TIMEOUT
    }
}

/// The answers of all nodes to a question.
pub(super) struct Survey<A> {
    /// The answer of this node is the first.
    pub(super) answers: Vec<(u64, A)>,
    pub(super) failures: Vec<(u64, ApiError)>,
}

impl<A> Survey<A> {
    pub(super) fn nodes_missing(&self) -> Vec<u64> {
        self.failures.iter().map(|(node, _)| *node).collect()
    }
}

impl Context {
    pub(super) async fn ask<Q: Question>(&self, node: NodeId, question: &Q) -> Reply<Q::Answer> {
        let (broker, session) = (&self.broker, &self.session);
        if node == broker.peers().node_ids(session)?.0 {
            return Box::pin(question.answer(broker, session)).await;
        }
        let json = serde_json::to_string(question).map_err(ApiError::invalid)?;
        let asking = broker.peers().relay(session, node, format!("{}\n{json}", Q::NAME).into());
        let answer = match timeout(question.timeout(), asking).await {
            Ok(Err(BrokerError::NoLeader)) => {
                return Err(ApiError::new(
                    ErrorCode::Unavailable,
                    format!("node {node} cannot be reached"),
                ));
            }
            answer => answer.map_err(|_| BrokerError::UnknownOutcome)??,
        };
        serde_json::from_slice(&answer).map_err(|_| BrokerError::UnexpectedAnswer)?
    }

    /// Asks all nodes at the same time. Fails only if this node's own answer is an error.
    pub(super) async fn ask_all<Q: Question>(&self, question: &Q) -> Reply<Survey<Q::Answer>> {
        let (own, mut nodes) = self.broker.peers().node_ids(&self.session)?;
        nodes.retain(|node| *node != own);
        nodes.insert(0, own);
        let asked: Vec<_> = nodes.iter().map(|node| self.ask(*node, question)).collect();
        let mut survey = Survey { answers: Vec::new(), failures: Vec::new() };
        for (node, answer) in nodes.iter().zip(join_all(asked).await) {
            match answer {
                Ok(answer) => survey.answers.push((node.get(), answer)),
                Err(error) if *node == own => return Err(error),
                Err(error) => survey.failures.push((node.get(), error)),
            }
        }
        Ok(survey)
    }

    /// Asks the coordinator of a group, and waits for a limited time if there is none.
    pub(super) async fn ask_coordinator<Q: Question>(
        &self,
        group: &GroupName,
        question: &Q,
    ) -> Reply<Q::Answer> {
        let deadline = Instant::now() + limits::LEADER_WAIT;
        loop {
            let answer = match self.broker.groups().find_coordinator(&self.session, group).await {
                Ok(coordinator) if Q::HAS_LARGE_ANSWER => {
                    let _turn = self.shared.start_survey().await?;
                    self.ask(coordinator.node.id, question).await
                }
                Ok(coordinator) => self.ask(coordinator.node.id, question).await,
                Err(error) => Err(error.into()),
            };
            match answer {
                Err(error) if error.is_without_leader() && Instant::now() < deadline => {}
                answer => return answer,
            }
            sleep(limits::LEADER_RETRY).await;
        }
    }
}

/// Answers the questions of other nodes.
#[derive(Debug)]
pub(super) struct Answerer(pub(super) Weak<Broker>);

impl Relay for Answerer {
    fn answer(&self, session: Session, question: Bytes) -> BoxFuture<'_, Bytes> {
        Box::pin(async move {
            let answer = match self.0.upgrade() {
                Some(broker) => dispatch(&broker, &session, &question).await,
                None => Err(BrokerError::ShuttingDown.into()),
            };
            answer.unwrap_or_else(|error| encode(&Err::<(), _>(error)))
        })
    }
}

async fn dispatch(broker: &Broker, session: &Session, question: &[u8]) -> Reply<Bytes> {
    let (name, json) =
        str::from_utf8(question).ok().and_then(|it| it.split_once('\n')).unwrap_or_default();
    let answer = match name {
        connections::Connected::NAME => answer::<connections::Connected>,
        groups::readers::Readers::NAME => answer::<groups::readers::Readers>,
        groups::Act::NAME => answer::<groups::Act>,
        groups::Describe::NAME => answer::<groups::Describe>,
        groups::Health::NAME => answer::<groups::Health>,
        groups::IsClassic::NAME => answer::<groups::IsClassic>,
        groups::List::NAME => answer::<groups::List>,
        history::History::NAME => answer::<history::History>,
        nodes::HandOver::NAME => answer::<nodes::HandOver>,
        nodes::Status::NAME => answer::<nodes::Status>,
        offsets::Locate::NAME => answer::<offsets::Locate>,
        partitions::States::NAME => answer::<partitions::States>,
        problems::Diagnose::NAME => answer::<problems::Diagnose>,
        reset::Apply::NAME => answer::<reset::Apply>,
        tier::Describe::NAME => answer::<tier::Describe>,
        _ => return Err(ApiError::invalid("the node is too old for this request")),
    };
    answer(broker, session, json).await
}

fn answer<'a, Q: Question + 'static>(
    broker: &'a Broker,
    session: &'a Session,
    json: &'a str,
) -> BoxFuture<'a, Reply<Bytes>> {
    Box::pin(async move {
        let question: Q = serde_json::from_str(json).map_err(ApiError::invalid)?;
        Ok(encode(&question.answer(broker, session).await))
    })
}

fn encode(answer: &Reply<impl Serialize>) -> Bytes {
    serde_json::to_vec(answer).unwrap_or_default().into()
}
