//! Contains one function per API, which converts the request, calls the broker and converts the
//! result.

mod acls;
mod api_versions;
mod cluster;
mod configs;
mod consumers;
mod fetch;
mod groups;
mod members;
mod metadata;
mod offset_fetch;
mod offsets;
mod produce;
mod quotas;
mod share;
mod topics;
mod transactions;
mod users;

use std::collections::BTreeSet;

use duramen_broker::Isolation;
use duramen_env::Rope;
use duramen_net::Charge;
use duramen_types::{NodeId, Term};
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use tokio::time::{Instant, sleep};

use crate::api::Api;
use crate::context::Context;
use crate::error::Rejected;
use crate::format::{DecodeError, Reader, RequestHeader, Wire, response};
use crate::{limits, throttle};

use acls::operations;
pub(crate) use api_versions::unsupported_version;
pub(crate) use produce::streamed::start as start_streamed_produce;
pub(crate) use produce::{is_acknowledged, start as start_produce};
pub(crate) use share::deliveries::close_share_sessions;

/// The response to a request; `None` if the client expects none.
pub(crate) type Answer = Result<Option<Rope>, Rejected>;

/// Answers a request. The connection itself answers SASL, and calls [`start_produce`].
pub(crate) fn answer<'a>(
    context: &'a Context,
    api: Api,
    header: &'a RequestHeader,
    mut message: Reader,
) -> BoxFuture<'a, Answer> {
    macro_rules! call {
        ($function:path $(, $fallible:tt)?) => {{
            async move {
                let request = Wire::read(&mut message)?;
                let _charge = charge_answers(context, api, &message).await?;
                let mut answer = $function(context, header, request).await $($fallible)?;
                answer.throttle_time_ms = throttle::delay_ms(context, api);
                Answer::Ok(Some(response(header, api, &answer)))
            }
            .boxed()
        }};
    }
    match api {
        Api::Produce | Api::SaslHandshake | Api::SaslAuthenticate => ready(Ok(None)).boxed(),
        Api::Fetch => answer_fetch(context, header, message).boxed(),
        Api::ListOffsets => call!(offsets::list_offsets),
        Api::Metadata => call!(metadata::metadata, ?),
        Api::OffsetCommit => call!(groups::offset_commit),
        Api::OffsetFetch => call!(offset_fetch::offset_fetch),
        Api::FindCoordinator => call!(members::find_coordinator, ?),
        Api::JoinGroup => call!(members::join_group),
        Api::Heartbeat => call!(members::heartbeat),
        Api::LeaveGroup => call!(members::leave_group),
        Api::SyncGroup => call!(members::sync_group),
        Api::DescribeGroups => call!(groups::describe_groups),
        Api::ListGroups => call!(groups::list_groups),
        Api::ApiVersions => call!(api_versions::api_versions),
        Api::CreateTopics => call!(topics::create_topics),
        Api::DeleteTopics => call!(topics::delete_topics),
        Api::DeleteRecords => call!(offsets::delete_records),
        Api::InitProducerId => call!(produce::init_producer_id, ?),
        Api::OffsetForLeaderEpoch => call!(offsets::offset_for_leader_epoch),
        Api::DescribeAcls => call!(acls::describe_acls),
        Api::CreateAcls => call!(acls::create_acls),
        Api::DeleteAcls => call!(acls::delete_acls),
        Api::DescribeConfigs => call!(configs::describe_configs),
        Api::AlterConfigs => call!(configs::alter_configs),
        Api::AlterReplicaLogDirs => call!(cluster::alter_replica_log_dirs),
        Api::DescribeLogDirs => call!(cluster::describe_log_dirs),
        Api::CreatePartitions => call!(topics::create_partitions),
        Api::DeleteGroups => call!(groups::delete_groups),
        Api::ElectLeaders => call!(cluster::elect_leaders),
        Api::IncrementalAlterConfigs => call!(configs::incremental_alter_configs),
        Api::AlterPartitionReassignments => call!(cluster::alter_partition_reassignments),
        Api::ListPartitionReassignments => call!(cluster::list_partition_reassignments),
        Api::OffsetDelete => call!(groups::offset_delete),
        Api::DescribeClientQuotas => call!(quotas::describe),
        Api::AlterClientQuotas => call!(quotas::alter),
        Api::DescribeUserScramCredentials => call!(users::describe),
        Api::AlterUserScramCredentials => call!(users::alter),
        Api::DescribeCluster => call!(cluster::describe_cluster),
        Api::ConsumerGroupHeartbeat => call!(consumers::heartbeat),
        Api::ConsumerGroupDescribe => call!(consumers::describe),
        Api::DescribeTopicPartitions => call!(metadata::describe_topic_partitions, ?),
        Api::ShareGroupHeartbeat => call!(share::members::heartbeat),
        Api::ShareGroupDescribe => call!(share::members::describe),
        Api::ShareFetch => call!(share::deliveries::fetch),
        Api::ShareAcknowledge => call!(share::deliveries::acknowledge),
        Api::DescribeShareGroupOffsets => call!(share::admin::describe_offsets),
        Api::AlterShareGroupOffsets => call!(share::reset::alter_offsets),
        Api::AddPartitionsToTxn => call!(transactions::add_partitions),
        Api::AddOffsetsToTxn => call!(transactions::add_offsets),
        Api::EndTxn => call!(transactions::end),
        Api::TxnOffsetCommit => call!(transactions::commit_offsets),
        Api::DescribeProducers => call!(transactions::admin::describe_producers),
        Api::DescribeTransactions => call!(transactions::admin::describe),
        Api::ListTransactions => call!(transactions::admin::list),
    }
}

/// Waits for a limited time for the memory to answer the elements of a request that was read. It
/// counts as that of a request, so that slow consumers cannot withhold it.
async fn charge_answers(
    context: &Context,
    api: Api,
    message: &Reader,
) -> Result<Option<Charge>, DecodeError> {
    let Some(bytes) = message.answer_bytes()? else { return Ok(None) };
    // These calls could hold the charge for a long wait, and have their own limits.
    if matches!(api, Api::ShareFetch | Api::JoinGroup | Api::SyncGroup) {
        return Ok(None);
    }
    let deadline = Instant::now() + limits::ROOM_WAIT;
    while Instant::now() < deadline {
        if let Some(charge) = context.account.charge(bytes) {
            return Ok(Some(charge));
        }
        sleep(limits::MEMORY_RETRY).await;
    }
    Err(DecodeError::TooCostly)
}

async fn answer_fetch(context: &Context, header: &RequestHeader, mut message: Reader) -> Answer {
    context.refusals.note_use();
    let request = Wire::read(&mut message)?;
    // The charge of a fetch already covers its partitions, so only the limit applies.
    message.answer_bytes()?;
    let (mut answer, fault) = fetch::fetch(context, header.version, request).await;
    answer.throttle_time_ms = throttle::delay_ms(context, Api::Fetch);
    fault.happen().await?;
    Ok(Some(response(header, Api::Fetch, &answer)))
}

/// Pairs of a number or a name in the protocol, and its meaning.
struct Table<K: 'static, V: 'static>(&'static [(K, V)]);

impl<K: Copy + Default, V: Copy + PartialEq> Table<K, V> {
    fn decode(&self, key: impl PartialEq<K>) -> Option<V> {
        self.0.iter().find(|(known, _)| key == *known).map(|(_, value)| *value)
    }

    fn encode(&self, value: V) -> K {
        self.0.iter().find(|(_, known)| *known == value).map(|(key, _)| *key).unwrap_or_default()
    }
}

/// Removes items with the same key as an earlier one. Otherwise, a request that repeats a short
/// name could get a response that is thousands of times larger.
pub(crate) fn distinct<T, K: Ord>(items: Vec<T>, key: impl Fn(&T) -> K) -> Vec<T> {
    let mut seen = BTreeSet::new();
    items.into_iter().filter(|item| seen.insert(key(item))).collect()
}

/// Returns the partitions in a request, for fast look-ups. `None` stands for all partitions.
fn places<'a, T>(
    topics: Option<&'a Vec<T>>,
    of_topic: impl Fn(&'a T) -> (&'a str, &'a [i32]),
) -> Option<BTreeSet<(&'a str, i32)>> {
    let topics = topics?.iter().map(of_topic);
    Some(topics.flat_map(|(name, all)| all.iter().map(move |it| (name, *it))).collect())
}

/// Converts a node's id. Ids that do not fit are rejected when a node starts.
pub(crate) fn node_id(id: NodeId) -> i32 {
    i32::try_from(id.get()).unwrap_or(-1)
}

/// Converts a term to a leader epoch; -1 if unknown.
pub(crate) fn epoch(term: Option<Term>) -> i32 {
    term.and_then(|term| i32::try_from(term.get()).ok()).unwrap_or(-1)
}

/// Converts an isolation level.
const fn isolation(level: i8) -> Isolation {
    if level == 1 { Isolation::Committed } else { Isolation::Uncommitted }
}

/// Converts a leader epoch to a term; -1 means none.
pub(crate) fn term(epoch: i32) -> Option<Term> {
    u64::try_from(epoch).ok().map(Term::new)
}

#[cfg(test)]
mod tests {
    use duramen_net::Account;
    use duramen_net::limits::CLIENT_BYTES_MAX;

    use super::*;
    use crate::error::code;
    use crate::messages::*;

    #[tokio::test]
    async fn clients_retry_while_the_node_cannot_reach_a_coordinator() {
        let context = Context::starting();
        let header = RequestHeader { api: 0, version: 7, correlation_id: 1, client_id: None };
        let (group_id, member_id) = ("group".to_owned(), "member".to_owned());
        let join = JoinGroupRequest {
            group_id: group_id.clone(),
            session_timeout_ms: 10_000,
            ..Default::default()
        };
        let sync = SyncGroupRequest {
            group_id: group_id.clone(),
            member_id: member_id.clone(),
            ..Default::default()
        };
        let heartbeat =
            HeartbeatRequest { group_id: group_id.clone(), member_id, ..Default::default() };
        let fetch = OffsetFetchRequest { group_id, ..Default::default() };
        let codes = [
            members::join_group(&context, &header, join).await.error_code,
            members::sync_group(&context, &header, sync).await.error_code,
            members::heartbeat(&context, &header, heartbeat).await.error_code,
            offset_fetch::offset_fetch(&context, &header, fetch).await.error_code,
        ];
        assert_eq!(codes, [code::NOT_COORDINATOR; 4]);
        // Java producers would look for a transaction coordinator after the other codes.
        let issued = InitProducerIdRequest::default();
        let refused = produce::init_producer_id(&context, &header, issued).await.unwrap();
        assert_eq!(refused.error_code, code::COORDINATOR_LOADING);
    }

    #[tokio::test(start_paused = true)]
    async fn answers_neither_need_nor_hold_the_memory_of_consumers() {
        let context = Context::starting();
        let consumers = Account::open(context.broker.client_memory());
        let _held = consumers.take_now(CLIENT_BYTES_MAX / 4 * 3).unwrap();
        let list = [&10_000_i32.to_be_bytes()[..], &vec![0; 40_000]].concat();
        let mut message = Reader::new(list.into(), 0, false);
        Vec::<i32>::read(&mut message).unwrap();
        for (api, is_charged) in [(Api::Produce, true), (Api::ShareFetch, false)] {
            let charge = charge_answers(&context, api, &message).await.unwrap();
            assert_eq!(charge.is_some(), is_charged);
        }
    }
}
