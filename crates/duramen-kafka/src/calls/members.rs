//! The calls of classic group members: `FindCoordinator`, `JoinGroup`, `SyncGroup`, `Heartbeat` and
//! `LeaveGroup`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use duramen_broker::BrokerError;
use duramen_group::classic::{
    Assigned, ClassicError, JoinCall, Joined, JoinedMember, Protocol, SyncCall,
};
use duramen_group::{
    GroupName, InstanceId, MemberId, REVOCATION_MS_MAX, SESSION_MS_MAX, SESSION_MS_MIN,
};
use duramen_metadata::PlanError;
use duramen_transaction::TransactionalId;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep};

use super::node_id;
use crate::address::{address_of, split_address};
use crate::consumer;
use crate::context::Context;
use crate::error::{Rejected, classic_code, code, group_code};
use crate::format::RequestHeader;
use crate::limits;
use crate::messages::*;

/// Maximum length of a client's name in bytes. The rest is removed.
const CLIENT_BYTES_MAX: usize = 200;

/// The type of group coordinators in requests.
const OF_GROUP: i8 = 0;
/// The kind of key that is a transactional id.
const OF_TRANSACTION: i8 = 1;

pub(super) async fn find_coordinator(
    context: &Context,
    header: &RequestHeader,
    request: FindCoordinatorRequest,
) -> Result<FindCoordinatorResponse, Rejected> {
    // kafka-python's admin client would pass each refusal on to its caller.
    if request.key_type != OF_TRANSACTION && context.broker.is_cut_off() {
        return Err(Rejected::CutOff);
    }
    let is_batched = header.version >= 4;
    let keys = if is_batched { request.coordinator_keys } else { vec![request.key] };
    let mut coordinators = Vec::with_capacity(keys.len());
    let asked = Instant::now();
    for key in keys {
        consume_budget().await;
        coordinators.push(coordinator(context, key, request.key_type, asked).await);
    }
    if coordinators.iter().any(|it| it.error_code == code::COORDINATOR_NOT_AVAILABLE) {
        let is_librdkafka = context.is_librdkafka.load(Ordering::Relaxed);
        context.refusals.count_missing_coordinator(&context.broker, is_librdkafka)?;
    }
    if is_batched {
        return Ok(FindCoordinatorResponse { coordinators, ..Default::default() });
    }
    let Coordinator { node_id, host, port, error_code, error_message, .. } =
        coordinators.pop().unwrap_or_default();
    Ok(FindCoordinatorResponse {
        error_code,
        error_message,
        node_id,
        host,
        port,
        ..Default::default()
    })
}

async fn coordinator(context: &Context, key: String, kind: i8, asked: Instant) -> Coordinator {
    let refused = |key, error_code, reason: String| Coordinator {
        key,
        node_id: -1,
        host: String::new(),
        port: -1,
        error_code,
        error_message: Some(reason),
    };
    let (broker, session) = (&context.broker, context.session());
    if broker.is_cut_off() {
        return refused(key, code::COORDINATOR_NOT_AVAILABLE, Rejected::CutOff.to_string());
    }
    let found = loop {
        let found = match (kind, GroupName::new(&key), TransactionalId::new(&key)) {
            (OF_GROUP, Some(group), _) => broker.groups().find_coordinator(&session, &group).await,
            (OF_GROUP, None, _) => {
                return refused(key, code::INVALID_GROUP_ID, "the group's name is invalid".into());
            }
            (OF_TRANSACTION, _, Some(id)) => {
                broker.transactions().find_transaction_coordinator(&session, &id).await
            }
            (OF_TRANSACTION, _, None) => {
                let reason = "the transactional id is invalid".into();
                return refused(key, code::INVALID_REQUEST, reason);
            }
            _ => return refused(key, code::INVALID_REQUEST, "this kind has no coordinator".into()),
        };
        let is_electing = matches!(found, Err(BrokerError::NoLeader));
        if !is_electing || !context.election_wait.continues(&key, asked, Instant::now()) {
            break found;
        }
        sleep(limits::ELECTION_RETRY).await;
    };
    if found.is_ok() {
        context.election_wait.note_found(&key);
    }
    match found {
        // librdkafka retries after other codes until its call times out.
        Err(error @ BrokerError::Plan(PlanError::LevelTooLow { .. })) => {
            refused(key, code::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, error.describe())
        }
        Ok(found) => match split_address(address_of(&found.node, context.side)) {
            Some((host, port)) => Coordinator {
                key,
                node_id: node_id(found.node.id),
                host,
                port,
                ..Default::default()
            },
            None => {
                let reason = format!("node {} has no Kafka listener", found.node.id);
                refused(key, code::COORDINATOR_NOT_AVAILABLE, reason)
            }
        },
        Err(error @ BrokerError::Denied { .. }) => {
            refused(key, group_code(&error), error.describe())
        }
        Err(error) => refused(key, code::COORDINATOR_NOT_AVAILABLE, error.describe()),
    }
}

/// Parses a member's id. An empty text means that there is none.
fn member_id(text: &str) -> Result<Option<MemberId>, BrokerError> {
    if text.is_empty() {
        return Ok(None);
    }
    let unknown = BrokerError::Classic(ClassicError::UnknownMember);
    MemberId::new(text).map(Some).ok_or(unknown)
}

pub(super) fn instance_id(text: Option<&str>) -> Option<InstanceId> {
    text.and_then(InstanceId::new)
}

/// Returns a client's name without control characters, and with a limited length.
pub(super) fn client_name(header: &RequestHeader) -> String {
    let name = header.client_id.as_deref().unwrap_or_default();
    let mut name: String = name.chars().filter(|char| !char.is_control()).collect();
    name.truncate(name.floor_char_boundary(CLIENT_BYTES_MAX));
    name
}

/// Creates an id for a new member. It begins with the client's name, so that logs are readable.
pub(super) fn new_id(context: &Context, client: &str) -> Option<MemberId> {
    let (high, low) = (context.env.random.next_u64(), context.env.random.next_u64());
    MemberId::new(&format!("{client}-{high:016x}{low:016x}"))
}

pub(super) async fn join_group(
    context: &Context,
    header: &RequestHeader,
    request: JoinGroupRequest,
) -> JoinGroupResponse {
    let member = request.member_id.clone();
    match join(context, header, request).await {
        Ok(joined) => {
            let text = |id: &MemberId| id.as_str().to_owned();
            let member = |it: JoinedMember| JoinGroupResponseMember {
                member_id: text(&it.id),
                group_instance_id: it.instance.map(|instance| instance.as_str().to_owned()),
                metadata: Bytes::from_owner(it.metadata),
            };
            JoinGroupResponse {
                generation_id: i32::try_from(joined.generation).unwrap_or(i32::MAX),
                protocol_type: Some(joined.protocol_type.to_string()),
                protocol_name: Some(joined.protocol.to_string()),
                leader: joined.leader.as_ref().map(text).unwrap_or_default(),
                skip_assignment: joined.skips_assignment,
                member_id: text(&joined.member),
                members: joined.members.into_iter().map(member).collect(),
                ..Default::default()
            }
        }
        Err((error_code, member_id)) => JoinGroupResponse {
            error_code,
            protocol_name: Some(String::new()),
            member_id: member_id.map_or(member, |id| id.as_str().to_owned()),
            ..Default::default()
        },
    }
}

/// Joins a group. An error may contain the id with which the member has to join again.
async fn join(
    context: &Context,
    header: &RequestHeader,
    request: JoinGroupRequest,
) -> Result<Joined, (i16, Option<MemberId>)> {
    let group = GroupName::new(&request.group_id).ok_or((code::INVALID_GROUP_ID, None))?;
    let millis = |time: i32| u32::try_from(time).unwrap_or(0);
    let session = millis(request.session_timeout_ms);
    if !(SESSION_MS_MIN..=SESSION_MS_MAX).contains(&session) {
        return Err((code::INVALID_SESSION_TIMEOUT, None));
    }
    // Version 0 uses the session timeout as the rebalance timeout.
    let rebalance =
        if header.version == 0 { session } else { millis(request.rebalance_timeout_ms) };
    let client = client_name(header);
    let of_instance = request.group_instance_id.as_deref().unwrap_or(&client);
    let id_start = &of_instance[..of_instance.floor_char_boundary(CLIENT_BYTES_MAX)];
    let is_consumer = request.protocol_type == consumer::CONSUMER;
    let keeps = match request.protocols.first() {
        Some(protocol) if is_consumer && !request.protocols.iter().any(is_eager) => {
            consumer::owned_partitions(&context.broker, &context.session(), &protocol.metadata)
        }
        _ => Default::default(),
    };
    let protocol = |it: JoinGroupRequestProtocol| Protocol {
        name: it.name.into(),
        topics: match is_consumer {
            true => consumer::subscribed_topics(&it.metadata),
            false => Default::default(),
        },
        metadata: Arc::from(&it.metadata[..]),
    };
    let failed = |error: &BrokerError| match error {
        BrokerError::Classic(ClassicError::IdRequired(id)) => {
            (code::MEMBER_ID_REQUIRED, Some(id.clone()))
        }
        _ => (group_code(error), None),
    };
    if !has_valid_protocols(&request) {
        return Err((code::INCONSISTENT_GROUP_PROTOCOL, None));
    }
    let join = JoinCall {
        call: 0,
        member: member_id(&request.member_id).map_err(|error| failed(&error))?,
        new_id: new_id(context, id_start).ok_or((code::INVALID_REQUEST, None))?,
        instance: instance_id(request.group_instance_id.as_deref()),
        client: client.into(),
        host: Arc::clone(&context.host),
        session: Duration::from_millis(session.into()),
        rebalance: Duration::from_millis(rebalance.clamp(session, REVOCATION_MS_MAX).into()),
        protocol_type: request.protocol_type.into(),
        keeps,
        protocols: request.protocols.into_iter().map(protocol).collect(),
        confirms_id: header.version >= 4,
        can_skip_assignment: header.version >= 9,
    };
    let joined = context.broker.groups().join_classic(&context.session(), &group, join).await;
    joined.map_err(|error| failed(&error))
}

/// Whether an assignor makes a member release its partitions before it joins. Custom assignors may
/// be cooperative.
fn is_eager(protocol: &JoinGroupRequestProtocol) -> bool {
    matches!(protocol.name.as_str(), "range" | "roundrobin" | "sticky")
}

/// Checks the number and the names of the protocols that a member supports.
fn has_valid_protocols(request: &JoinGroupRequest) -> bool {
    let mut names = request.protocols.iter().map(|protocol| protocol.name.as_str());
    let is_short = |name: &str| name.len() <= limits::PROTOCOL_NAME_BYTES_MAX;
    is_short(&request.protocol_type)
        && request.protocols.len() <= limits::PROTOCOLS_MAX
        && names.all(is_short)
}

pub(super) async fn sync_group(
    context: &Context,
    _: &RequestHeader,
    request: SyncGroupRequest,
) -> SyncGroupResponse {
    let refused = |error_code| SyncGroupResponse { error_code, ..Default::default() };
    let Some(group) = GroupName::new(&request.group_id) else {
        return refused(code::INVALID_GROUP_ID);
    };
    let Some(member) = MemberId::new(&request.member_id) else {
        return refused(code::UNKNOWN_MEMBER_ID);
    };
    let assigned = |it: SyncGroupRequestAssignment| {
        let partitions =
            consumer::assigned_partitions(&context.broker, &context.session(), &it.assignment);
        let assigned = Assigned { assignment: Arc::from(&it.assignment[..]), partitions };
        Some((MemberId::new(&it.member_id)?, assigned))
    };
    let sync = SyncCall {
        call: 0,
        member,
        instance: instance_id(request.group_instance_id.as_deref()),
        generation: request.generation_id,
        protocol_type: request.protocol_type.map(Arc::from),
        protocol: request.protocol_name.map(Arc::from),
        assignments: request.assignments.into_iter().filter_map(assigned).collect(),
    };
    match context.broker.groups().sync_classic(&context.session(), &group, sync).await {
        Ok(synced) => SyncGroupResponse {
            protocol_type: Some(synced.protocol_type.to_string()),
            protocol_name: Some(synced.protocol.to_string()),
            assignment: match synced.partitions {
                Some(partitions) => consumer::assignment(&context.broker, &partitions),
                None => Bytes::from_owner(synced.assignment),
            },
            ..Default::default()
        },
        Err(error) => refused(group_code(&error)),
    }
}

pub(super) async fn heartbeat(
    context: &Context,
    _: &RequestHeader,
    request: HeartbeatRequest,
) -> HeartbeatResponse {
    let heard = async {
        let group = GroupName::new(&request.group_id).ok_or(code::INVALID_GROUP_ID)?;
        let member = MemberId::new(&request.member_id).ok_or(code::UNKNOWN_MEMBER_ID)?;
        let instance = instance_id(request.group_instance_id.as_deref());
        let who = (&member, instance.as_ref());
        let (session, generation) = (context.session(), request.generation_id);
        let heard =
            context.broker.groups().heartbeat_classic(&session, &group, who, generation).await;
        heard.map_err(|error| group_code(&error))
    };
    let error_code = heard.await.err().unwrap_or(code::NONE);
    HeartbeatResponse { error_code, ..Default::default() }
}

pub(super) async fn leave_group(
    context: &Context,
    header: &RequestHeader,
    request: LeaveGroupRequest,
) -> LeaveGroupResponse {
    let is_batched = header.version >= 3;
    let leaving = if is_batched {
        request.members
    } else {
        vec![MemberIdentity { member_id: request.member_id, ..Default::default() }]
    };
    let refused = |error_code| LeaveGroupResponse { error_code, ..Default::default() };
    let Some(group) = GroupName::new(&request.group_id) else {
        return refused(code::INVALID_GROUP_ID);
    };
    let id = |it: &MemberIdentity| {
        (MemberId::new(&it.member_id), instance_id(it.group_instance_id.as_deref()))
    };
    let ids: Vec<_> = leaving.iter().map(id).collect();
    let left = match context.broker.groups().leave_classic(&context.session(), &group, &ids).await {
        Ok(left) => left,
        Err(error) => return refused(group_code(&error)),
    };
    let codes = left.iter().map(|left| left.as_ref().err().map_or(code::NONE, classic_code));
    if !is_batched {
        return refused(codes.max().unwrap_or(code::NONE));
    }
    let members = leaving.into_iter().zip(codes).map(|(it, error_code)| MemberResponse {
        member_id: it.member_id,
        group_instance_id: it.group_instance_id,
        error_code,
    });
    LeaveGroupResponse { members: members.collect(), ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_and_names_of_protocols_are_limited() {
        let request = |count: usize, name_bytes: usize| {
            let name = "a".repeat(name_bytes);
            let protocol = JoinGroupRequestProtocol { name: name.clone(), ..Default::default() };
            JoinGroupRequest {
                protocol_type: name,
                protocols: vec![protocol; count],
                ..Default::default()
            }
        };
        assert!(has_valid_protocols(&request(100, 249)));
        assert!(!has_valid_protocols(&request(101, 1)));
        assert!(!has_valid_protocols(&request(1, 250)));
        assert!(!has_valid_protocols(&request(0, 250)));
    }
}
