//! `ListTransactions`, `DescribeTransactions` and `DescribeProducers`.

use std::collections::BTreeSet;

use duramen_auth::{Operation, Resource};
use duramen_broker::{BrokerError, ProducerState};
use duramen_transaction::{Session, TransactionError, TransactionalId, Verdict};
use duramen_types::TopicPartition;
use tokio::task::coop::consume_budget;

use super::producer_fields;
use crate::calls::distinct;
use crate::calls::offsets::partition_name;
use crate::context::Context;
use crate::error::{code, group_code, list_code, partition_code};
use crate::format::{RequestHeader, signed};
use crate::limits;
use crate::messages::*;

/// The states of Kafka. The last two do not occur here.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "PrepareEpochFence",
    "Dead",
];

fn state_name(session: &Session) -> &'static str {
    match (session.ongoing.as_ref().map(|it| it.verdict), session.last_verdict()) {
        (None, None) => "Empty",
        (Some(None), _) => "Ongoing",
        (Some(Some(Verdict::Commit)), _) => "PrepareCommit",
        (Some(Some(Verdict::Abort)), _) => "PrepareAbort",
        (None, Some(Verdict::Commit)) => "CompleteCommit",
        (None, Some(Verdict::Abort)) => "CompleteAbort",
    }
}

pub(in crate::calls) async fn list(
    context: &Context,
    _: &RequestHeader,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let refused = |error_code| ListTransactionsResponse { error_code, ..Default::default() };
    let list = match context.broker.transactions().coordinated_transactions(&context.session()) {
        // Clients combine the lists of all nodes, and cannot notice that ids are missing.
        Ok(list) if list.is_electing => return refused(code::COORDINATOR_LOADING),
        Ok(list) => list,
        Err(error) => return refused(list_code(&error)),
    };
    let states: BTreeSet<String> = request.state_filters.into_iter().collect();
    let producers: BTreeSet<i64> = request.producer_id_filters.into_iter().collect();
    let (now, duration) = (context.broker.now(), u64::try_from(request.duration_filter).ok());
    let mut transaction_states = Vec::new();
    for (id, session) in list.sessions() {
        consume_budget().await;
        let (state, producer_id) = (state_name(session), signed(session.producer.id.get()));
        let age = session.ongoing.as_ref().map(|it| now.millis_since(it.started_at));
        if (states.is_empty() || states.contains(state))
            && (producers.is_empty() || producers.contains(&producer_id))
            && (duration.is_none() || age > duration)
            && context.allows(Operation::Describe, Resource::TransactionalId(id.as_str()))
        {
            let (transactional_id, transaction_state) = (id.to_string(), state.to_owned());
            transaction_states.push(TransactionListing {
                transactional_id,
                producer_id,
                transaction_state,
            });
        }
    }
    let unknown_state_filters =
        states.into_iter().filter(|it| !STATES.contains(&it.as_str())).collect();
    ListTransactionsResponse { unknown_state_filters, transaction_states, ..Default::default() }
}

pub(in crate::calls) async fn describe(
    context: &Context,
    _: &RequestHeader,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let mut transaction_states = Vec::new();
    for transactional_id in distinct(request.transactional_ids, String::clone) {
        consume_budget().await;
        let found = match TransactionalId::new(&transactional_id) {
            Some(id) => {
                context.broker.transactions().describe_transaction(&context.session(), &id).await
            }
            None => Err(TransactionError::UnknownId.into()),
        };
        let answer = DescribedTransaction { transactional_id, ..Default::default() };
        transaction_states.push(match found {
            Ok(session) => described(context, &session, answer),
            Err(BrokerError::Transaction(_)) => {
                DescribedTransaction { error_code: code::TRANSACTIONAL_ID_NOT_FOUND, ..answer }
            }
            Err(error) => DescribedTransaction { error_code: group_code(&error), ..answer },
        });
    }
    DescribeTransactionsResponse { transaction_states, ..Default::default() }
}

fn described(
    context: &Context,
    session: &Session,
    answer: DescribedTransaction,
) -> DescribedTransaction {
    let partitions: Vec<TopicPartition> =
        session.ongoing.iter().flat_map(|it| &it.participants).copied().collect();
    let mut names = context.broker.topics().topic_names(partitions.iter().map(|it| it.topic));
    let topics = partitions.chunk_by(|one, next| one.topic == next.topic).filter_map(|run| {
        let partitions = run.iter().map(|it| it.partition.get().cast_signed()).collect();
        Some(TransactionTopic { name: names.remove(&run.first()?.topic)?, partitions })
    });
    let (producer_id, producer_epoch) = producer_fields(session.producer);
    DescribedTransaction {
        transaction_state: state_name(session).to_owned(),
        transaction_timeout_ms: session.timeout_ms.cast_signed(),
        transaction_start_time_ms: session
            .ongoing
            .as_ref()
            .map_or(-1, |it| it.started_at.as_millis()),
        producer_id,
        producer_epoch,
        topics: topics.collect(),
        ..answer
    }
}

pub(in crate::calls) async fn describe_producers(
    context: &Context,
    _: &RequestHeader,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let (mut topics, mut count) = (Vec::new(), 0);
    for TransactionTopic { name, partitions: asked } in
        distinct(request.topics, |it| it.name.clone())
    {
        let mut partitions = Vec::new();
        for partition_index in distinct(asked, |index| *index) {
            let found = match count < limits::DESCRIBED_PRODUCERS_MAX {
                true => {
                    context
                        .broker
                        .transactions()
                        .describe_producers(
                            &context.session(),
                            &partition_name(&name, partition_index),
                        )
                        .await
                }
                false => Err(BrokerError::Overloaded),
            };
            let error_code = found.as_ref().err().map_or(code::NONE, partition_code);
            let error_message = found.as_ref().err().map(BrokerError::describe);
            let active_producers: Vec<_> = found.iter().flatten().map(active).collect();
            count += active_producers.len();
            partitions.push(ProducersPartition {
                partition_index,
                error_code,
                error_message,
                active_producers,
            });
        }
        topics.push(ProducersTopic { name, partitions });
    }
    DescribeProducersResponse { topics, ..Default::default() }
}

fn active(state: &ProducerState) -> ActiveProducer {
    ActiveProducer {
        producer_id: signed(state.id.get()),
        producer_epoch: state.epoch.get().into(),
        last_sequence: state.last_sequence.get().cast_signed(),
        last_timestamp: state.last_append.as_millis(),
        coordinator_epoch: -1,
        current_txn_start_offset: state.transaction_offset.map_or(-1, |it| signed(it.get())),
    }
}
