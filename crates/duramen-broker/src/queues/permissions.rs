//! Authorizes the forwarded calls of queues at the leader.

use duramen_queue::{Call, JobAction, QueueError};
use duramen_types::{LedgerId, MetadataIndex, TopicPartition};

use crate::access::authorize::{Caller, Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;

pub(crate) async fn queue_name(
    local: &ServingNode,
    id: TopicPartition,
    ledger: LedgerId,
) -> Result<String, BrokerError> {
    local.metadata().wait_for(MetadataIndex::new(ledger.get())).await?;
    let state = local.metadata().state();
    let found = state.queues().of_topic(id.topic).find(|(it, _)| *it == ledger);
    Ok(found.ok_or(QueueError::UnknownLedger)?.1.name.clone())
}

pub(crate) fn authorize_queue_call(
    local: &ServingNode,
    caller: &Caller,
    id: TopicPartition,
    queue: Resource<'_>,
    call: &Call,
) -> Result<(), BrokerError> {
    let operation = match call {
        // Nodes make this call in their own name.
        Call::PassOn(_) => {
            return local.guard.authorize(caller, Operation::Alter, Resource::Cluster);
        }
        Call::Unschedule(_) => {
            return local.authorize_topic(caller, Operation::Write, "", id.topic);
        }
        Call::Describe | Call::Room | Call::Survey | Call::CountDeferred => Operation::Describe,
        Call::Take(_)
        | Call::Watch(_)
        | Call::Settle(_)
        | Call::Commit(_)
        | Call::Peek(_)
        | Call::Demand(_)
        | Call::DemandWith(..)
        | Call::Leave(_)
        | Call::Session(_)
        | Call::Recall(..)
        | Call::Claim { .. }
        | Call::Collect { .. }
        | Call::Discard { .. }
        | Call::Explain(_) => Operation::Read,
        Call::StartJob(job) if matches!(job.action, JobAction::Resend(_)) => {
            Operation::AlterConfigs
        }
        Call::Cancel(_)
        | Call::Reset { .. }
        | Call::Count(_)
        | Call::StartJob(_)
        | Call::StopJob
        | Call::Purge(_)
        | Call::Skip(_)
        | Call::Revoke(_)
        | Call::Carry(_)
        | Call::Offload(..) => Operation::Alter,
    };
    // The calling node has audited an admitted change once for all partitions.
    if !local.guard.allows(caller, operation, queue) {
        local.guard.authorize(caller, operation, queue)?;
    }
    match call {
        Call::Settle(all) => all.iter().try_for_each(|settlement| {
            let topics = settlement.outcome.outputs().iter().map(|output| output.destination.topic);
            local.authorize_topics(caller, Operation::Write, topics)
        }),
        Call::Commit(commit) => {
            let topics = commit.outputs.iter().map(|output| output.destination.topic);
            local.authorize_topics(caller, Operation::Write, topics)
        }
        Call::Reset { .. } => local.authorize_topic(caller, Operation::Read, "", id.topic),
        Call::Count(selection) if !selection.filter.is_empty() => {
            local.guard.authorize(caller, Operation::Read, queue)
        }
        // The dispatcher authorizes each destination.
        Call::StartJob(job) if matches!(job.action, JobAction::Resend(_)) => {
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
