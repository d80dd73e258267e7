//! Executes calls at the leader of their partition.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_net::{Account, ClientMemory};
use duramen_queue::{Call, History, Reply};
use duramen_types::{LedgerId, Offset, TopicPartition};

use super::permissions::authorize;
use crate::access::authorize::Caller;
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::forward::format::{self, Answer, Failure, LeaderCall, PeerCall};
use crate::forward::send::route;
use crate::log::fetch::{FetchLimits, Reader};
use crate::log::produce;
use crate::queues::actor;
use crate::{limits, schemas, transactions};

/// Executes a call at the partition's leader, which may be this node. Repeats the call for up to
/// `leader_wait` while there is no leader.
pub(crate) async fn at_leader(
    local: &Arc<ServingNode>,
    caller: Option<&Caller>,
    id: TopicPartition,
    call: LeaderCall,
    leader_wait: Duration,
) -> Result<Answer, BrokerError> {
    let here = || Box::pin(execute(local, caller, id, call.clone()));
    route(local, caller, id, &call, leader_wait, here).await
}

/// Answers the encoded call of another node.
pub(crate) async fn answer(local: &Arc<ServingNode>, call: &[u8]) -> Bytes {
    let result = match format::decode(call) {
        Ok(PeerCall::Leader(id, call)) => {
            execute(local, None, id, call).await.map_err(Failure::from)
        }
        Ok(PeerCall::LeaderFor(id, call, origin)) => {
            let caller = Caller::from(*origin);
            match authorize(local, &caller, id, &call).await {
                Ok(()) => execute(local, Some(&caller), id, call).await.map_err(Failure::from),
                Err(error) => Err(error.into()),
            }
        }
        Ok(PeerCall::WorkerReplies(responses)) => {
            responses.into_iter().for_each(|response| local.queues.respond(None, response));
            Ok(Answer::Received)
        }
        Ok(PeerCall::TopicReplies(topic, responses)) => {
            responses.into_iter().for_each(|response| local.queues.respond(Some(topic), response));
            Ok(Answer::Received)
        }
        Ok(PeerCall::AwaitApplied(index)) => {
            let applied = local.metadata().wait_for(index).await;
            applied.map(|()| Answer::Received).map_err(|error| BrokerError::from(error).into())
        }
        Ok(PeerCall::CleanOffset(id, replica)) => {
            let handle = local.replicas.get(id).filter(|it| it.group.replica() == replica);
            Ok(Answer::CleanOffset(handle.map_or(Offset::ZERO, |it| it.group.clean_offset())))
        }
        Ok(PeerCall::Relay(origin, question)) => match local.relay.get() {
            Some(relay) => Ok(Answer::Relayed(relay.answer(Caller::from(*origin), question).await)),
            None => Err(Failure::NotLeader(None)),
        },
        Err(failure) => Err(failure),
    };
    format::encode(&result)
}

async fn execute(
    local: &Arc<ServingNode>,
    caller: Option<&Caller>,
    id: TopicPartition,
    call: LeaderCall,
) -> Result<Answer, BrokerError> {
    if call.wait() > limits::WAIT_SLICE {
        return Err(BrokerError::invalid("wait", "is too long"));
    }
    match call {
        LeaderCall::Queue(ledger, index, call) => {
            local.metadata().wait_for(index).await?;
            actor::call(local, caller, id, ledger, call).await.map(Answer::Queue)
        }
        LeaderCall::Transaction(call) => Box::pin(transactions::execute(local, id, *call)).await,
        LeaderCall::History(ledger, offset) => history(local, id, ledger, offset).await,
        LeaderCall::Produce(batches) => {
            produce::append(local, id, batches).await.map(Answer::Produced)
        }
        LeaderCall::Locate(position, wait) => {
            let reader = reader(local, id)?;
            let offset = reader.locate(position).await?.offset;
            reader.check_range(offset, reader.progress())?;
            let mut progress = reader.group().progress();
            let arrival = progress.wait_for(|progress| progress.last_stable_offset > offset);
            let has_records = tokio::time::timeout(wait, arrival).await.is_ok();
            Ok(Answer::Located { offset, has_records })
        }
        LeaderCall::Fetch(offset, bytes_max) => fetch(local, id, offset, bytes_max).await,
        LeaderCall::Schemas(change) => {
            schemas::leader::execute(local, id, *change).await.map(Answer::Schemas)
        }
    }
}

/// Executes [`LeaderCall::Fetch`].
pub(crate) async fn fetch(
    local: &Arc<ServingNode>,
    id: TopicPartition,
    offset: Offset,
    bytes_max: u64,
) -> Result<Answer, BrokerError> {
    let wanted = FetchLimits { bytes_max, ..FetchLimits::default() };
    // The calling node has charged the memory to its client.
    let account = Account::open(&ClientMemory::new(usize::MAX));
    let fetched = reader(local, id)?.fetch(offset, wanted, &account).await?;
    let (fetched, _) = fetched.cut(wanted.most_bytes())?;
    Ok(match fetched.unstable_offsets() {
        0 => Answer::Fetched(fetched),
        count => Answer::Unstable(fetched, count),
    })
}

fn reader(local: &Arc<ServingNode>, id: TopicPartition) -> Result<Reader, BrokerError> {
    Reader::open(local, &local.find_by_id(id)?)
}

/// Explains a message. Its history is read outside of the dispatcher, because that can take long.
async fn history(
    local: &Arc<ServingNode>,
    id: TopicPartition,
    ledger: LedgerId,
    offset: Offset,
) -> Result<Answer, BrokerError> {
    let reply = actor::call(local, None, id, ledger, Call::Explain(Some(offset))).await?;
    let Reply::Explanation(mut explanation) = reply else {
        return Err(BrokerError::UnexpectedAnswer);
    };
    let reader = reader(local, id)?;
    let group = Arc::clone(reader.group());
    let reading = move || {
        let mut history = History::new(ledger, offset);
        // The replica has applied these entries, so they are readable.
        let visit = |payload: &[u8], time| drop(history.read(payload, time));
        group.read_ledger_entries(offset, visit).map(|()| history)
    };
    let history = local.timestamp_searches.reserve().await.run("message-history", reading).await;
    let events = history.map_err(|error| reader.storage(&error))?.finish(&mut explanation);
    Ok(Answer::History(explanation, events))
}
