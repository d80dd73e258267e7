//! Authorizes forwarded calls at the leader. The calling node may have outdated permissions.

use duramen_types::TopicPartition;

use crate::access::authorize::{Caller, Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::forward::format::LeaderCall;
use crate::forward::values::TransactionCall;
use crate::queues::permissions::{authorize_queue_call, queue_name};

pub(super) async fn authorize(
    local: &ServingNode,
    caller: &Caller,
    id: TopicPartition,
    call: &LeaderCall,
) -> Result<(), BrokerError> {
    match call {
        LeaderCall::Produce(_) | LeaderCall::Offer(_) => {
            local.authorize_topic(caller, Operation::Write, "", id.topic)
        }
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
