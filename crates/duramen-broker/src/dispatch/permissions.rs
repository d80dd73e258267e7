//! Authorizes forwarded calls at the leader. The calling node may have outdated permissions.

use duramen_queue::{Call, JobAction, Outcome, QueueError};
use duramen_types::{LedgerId, MetadataIndex, TopicPartition};

use crate::access::authorize::{Caller, Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::forward::format::LeaderCall;
use crate::transactions::TransactionCall;

pub(super) async fn authorize(
    local: &ServingNode,
    caller: &Caller,
    id: TopicPartition,
    call: &LeaderCall,
) -> Result<(), BrokerError> {
    match call {
        LeaderCall::Produce(_) => local.authorize_topic(caller, Operation::Write, "", id.topic),
        LeaderCall::Locate(..) | LeaderCall::Fetch(..) => {
            local.authorize_topic(caller, Operation::Read, "", id.topic)
        }
        LeaderCall::Transaction(call) if matches!(**call, TransactionCall::Write(..)) => {
            local.authorize_topic(caller, Operation::Write, "", id.topic)
        }
        // Nodes send these calls in their own name.
        LeaderCall::Transaction(_) => {
            local.guard.authorize(caller, Operation::Alter, Resource::Cluster)
        }
        LeaderCall::Schemas(change) => {
            crate::schemas::permissions::authorize(&local.guard, caller, change)
        }
        LeaderCall::History(ledger, _) => {
            let queue = queue_name(local, id, *ledger).await?;
            local.guard.authorize(caller, Operation::Read, Resource::Queue(&queue))
        }
        LeaderCall::Queue(ledger, index, call) => {
            local.metadata().wait_for(*index).await?;
            let queue = queue_name(local, id, *ledger).await?;
            authorize_queue_call(local, caller, id, Resource::Queue(&queue), call)
        }
    }
}

async fn queue_name(
    local: &ServingNode,
    id: TopicPartition,
    ledger: LedgerId,
) -> Result<String, BrokerError> {
    local.metadata().wait_for(MetadataIndex::new(ledger.get())).await?;
    let state = local.metadata().state();
    let found = state.queues().of_topic(id.topic).find(|(it, _)| *it == ledger);
    Ok(found.ok_or(QueueError::UnknownLedger)?.1.name.clone())
}

fn authorize_queue_call(
    local: &ServingNode,
    caller: &Caller,
    id: TopicPartition,
    queue: Resource<'_>,
    call: &Call,
) -> Result<(), BrokerError> {
    let operation = match call {
        Call::Describe => Operation::Describe,
        Call::Take(_) | Call::Watch(_) | Call::Settle(_) | Call::Peek(_) | Call::Explain(_) => {
            Operation::Read
        }
        Call::Cancel(_)
        | Call::Reset { .. }
        | Call::Count(_)
        | Call::StartJob(_)
        | Call::StopJob
        | Call::Carry(_) => Operation::Alter,
    };
    // The calling node has audited an admitted change once for all partitions.
    if !local.guard.allows(caller, operation, queue) {
        local.guard.authorize(caller, operation, queue)?;
    }
    match call {
        Call::Settle(all) => all.iter().try_for_each(|settlement| {
            let Outcome::Done { outputs, .. } = &settlement.outcome else { return Ok(()) };
            let topics = outputs.iter().map(|output| output.destination.topic);
            local.authorize_topics(caller, Operation::Write, topics)
        }),
        Call::Reset { .. } => local.authorize_topic(caller, Operation::Read, "", id.topic),
        Call::Count(selection) if !selection.filter.is_empty() => {
            local.guard.authorize(caller, Operation::Read, queue)
        }
        Call::StartJob(job) => {
            let JobAction::MoveTo(topic) = &job.action else { return Ok(()) };
            local.guard.authorize(caller, Operation::Read, queue)?;
            local.guard.authorize(caller, Operation::Write, Resource::Topic(topic))
        }
        _ => Ok(()),
    }
}
