//! Maps the broker's errors to the messages and statuses of gRPC.

use bytes::Bytes;
use duramen_broker::BrokerError;
use duramen_group::Refusal as GroupRefusal;
use duramen_metadata::{Node, PlanError, Refusal};
use duramen_net::Side;
use duramen_proto::v1;
use duramen_proto::v1::ErrorCode;
use duramen_queue::QueueError;
use duramen_types::ErrorKind;
use prost::Message as _;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::limits;

/// The domain of the reasons in `google.rpc.ErrorInfo`.
const ERROR_DOMAIN: &str = "duramen";

/// Converts a node to its wire format, with the address for the client of the current call.
pub(crate) fn node(node: &Node) -> v1::Node {
    v1::Node {
        id: node.id.get(),
        address: Side::of_call().address(&node.client_address, &node.external.client).to_owned(),
        http_address: node.http_address.clone(),
        rack: node.rack.clone(),
    }
}

/// Converts an error to its wire format, for streams and for the trailer of a failed call.
pub(crate) fn to_wire(error: &BrokerError) -> v1::Error {
    let mut wire = v1::Error {
        code: error.code().into(),
        message: error.describe(),
        retry_after_ms: u32::try_from(error.retry_after().as_millis()).unwrap_or(u32::MAX),
        queue_full: matches!(error, BrokerError::QueueFull),
        throttled: matches!(error, BrokerError::Throttled(_)),
        ..v1::Error::default()
    };
    match error {
        BrokerError::NotLeader { leader, leader_epoch } => {
            wire.leader = leader.as_deref().map(node);
            wire.leader_epoch = leader_epoch.get();
        }
        BrokerError::OffsetOutOfRange { log_start_offset, high_watermark, .. } => {
            wire.log_start_offset = Some(log_start_offset.get());
            wire.high_watermark = Some(high_watermark.get());
        }
        BrokerError::TopicReplaced { current, .. }
        | BrokerError::Plan(PlanError::TopicReplaced { current, .. })
        | BrokerError::Refused(Refusal::TopicReplaced { current }) => {
            wire.current_topic_id = Bytes::copy_from_slice(current.as_bytes());
        }
        _ => {}
    }
    wire
}

/// Returns the reason why one partition of a group request was rejected.
pub(crate) fn group_refusal(refusal: GroupRefusal) -> v1::Error {
    to_wire(&BrokerError::Group(refusal))
}

/// Returns the gRPC status code of an error code.
const fn status_code(code: ErrorCode) -> Code {
    match code {
        ErrorCode::Unspecified => Code::Unknown,
        ErrorCode::InvalidRequest
        | ErrorCode::CorruptBatch
        | ErrorCode::RecordTooLarge
        | ErrorCode::InvalidTopicName
        | ErrorCode::InvalidConfig
        | ErrorCode::UnsupportedCompression => Code::InvalidArgument,
        ErrorCode::UnknownTopic
        | ErrorCode::UnknownPartition
        | ErrorCode::UnknownGroup
        | ErrorCode::UnknownUser
        | ErrorCode::UnknownQueue => Code::NotFound,
        ErrorCode::UnknownTopicId
        | ErrorCode::OutOfOrderSequence
        | ErrorCode::ProducerFenced
        | ErrorCode::UnknownProducer
        | ErrorCode::UnknownMember
        | ErrorCode::StaleMemberEpoch
        | ErrorCode::PartitionNotHeld
        | ErrorCode::OffsetBehind
        | ErrorCode::GroupChanged
        | ErrorCode::GroupInUse
        | ErrorCode::JobRunning
        | ErrorCode::SecurityDisabled
        | ErrorCode::NotEnoughNodes => Code::FailedPrecondition,
        ErrorCode::NotLeader
        | ErrorCode::Unavailable
        | ErrorCode::ShuttingDown
        | ErrorCode::CorruptReplica => Code::Unavailable,
        ErrorCode::UnknownOutcome | ErrorCode::Deadline | ErrorCode::NoReply => {
            Code::DeadlineExceeded
        }
        ErrorCode::OffsetOutOfRange => Code::OutOfRange,
        ErrorCode::TopicExists | ErrorCode::QueueExists | ErrorCode::UserExists => {
            Code::AlreadyExists
        }
        ErrorCode::Overloaded | ErrorCode::DiskFull | ErrorCode::GroupLimit => {
            Code::ResourceExhausted
        }
        ErrorCode::Storage => Code::Internal,
        ErrorCode::Denied => Code::PermissionDenied,
        ErrorCode::Unauthenticated => Code::Unauthenticated,
    }
}

/// Returns the status of a failed unary call, with the typed error in its trailer.
pub(crate) fn status(error: &BrokerError) -> Status {
    worded(error, to_wire(error))
}

/// Like [`status`], for a call of a group.
pub(crate) fn group_status(error: &BrokerError) -> Status {
    worded(error, of_group(error))
}

fn worded(error: &BrokerError, mut wire: v1::Error) -> Status {
    wire.message.truncate(wire.message.floor_char_boundary(limits::STATUS_MESSAGE_BYTES));
    with_details(&wire, details(error, &wire))
}

/// Returns the status for an error that this node or another one has put into a response.
pub(crate) fn status_of(mut wire: v1::Error) -> Status {
    wire.message.truncate(wire.message.floor_char_boundary(limits::STATUS_MESSAGE_BYTES));
    with_details(&wire, reason(&wire))
}

/// Returns the error in the trailer of a status.
pub(crate) fn of_status(status: &Status) -> Option<v1::Error> {
    v1::Error::decode(status.metadata().get_bin(v1::ERROR_TRAILER)?.to_bytes().ok()?).ok()
}

/// Rewords an error about the shard of a group, which clients do not know as a partition.
pub(crate) fn of_group(error: &BrokerError) -> v1::Error {
    let message = match error {
        BrokerError::NotLeader { leader: Some(node), .. } => {
            format!("node {} is the coordinator of the group", node.id)
        }
        BrokerError::NotLeader { .. } | BrokerError::NoLeader => {
            "the group currently has no coordinator".to_owned()
        }
        _ => return to_wire(error),
    };
    v1::Error { message, ..to_wire(error) }
}

fn reason(wire: &v1::Error) -> ErrorDetails {
    let name = wire.code().as_str_name().trim_start_matches("ERROR_CODE_");
    ErrorDetails::with_error_info(name, ERROR_DOMAIN, [])
}

fn with_details(wire: &v1::Error, details: ErrorDetails) -> Status {
    let code = status_code(wire.code());
    let mut status = Status::with_error_details(code, wire.message.clone(), details);
    let value = MetadataValue::from_bytes(&wire.encode_to_vec());
    status.metadata_mut().insert_bin(v1::ERROR_TRAILER, value);
    status
}

/// Returns the standard details of `google.rpc.Status`.
fn details(error: &BrokerError, wire: &v1::Error) -> ErrorDetails {
    let mut details = reason(wire);
    match error {
        BrokerError::InvalidRequest { field, .. } => {
            details.add_bad_request_violation(*field, &wire.message);
        }
        BrokerError::Queue(QueueError::Invalid { field, .. }) => {
            details.add_bad_request_violation(field, &wire.message);
        }
        // A retry could store the records twice.
        BrokerError::UnknownOutcome | BrokerError::NoReply(_) | BrokerError::NoReplyExpected(_) => {
        }
        _ if error.kind() == ErrorKind::Retry || status_code(wire.code()) == Code::Unavailable => {
            details.set_retry_info(Some(error.retry_after()));
        }
        _ => {}
    }
    details
}

#[cfg(test)]
mod tests {
    use duramen_types::{Offset, Term};

    use super::*;

    #[test]
    fn failed_call_contains_its_typed_error() {
        let status = status(&BrokerError::OffsetOutOfRange {
            offset: Offset::new(9),
            log_start_offset: Offset::new(2),
            high_watermark: Offset::new(5),
        });
        assert_eq!(status.code(), Code::OutOfRange);
        let value = status.metadata().get_bin(v1::ERROR_TRAILER).unwrap();
        let wire = v1::Error::decode(value.to_bytes().unwrap()).unwrap();
        assert_eq!(wire.code(), ErrorCode::OffsetOutOfRange);
        assert_eq!((wire.log_start_offset, wire.high_watermark), (Some(2), Some(5)));
    }

    #[test]
    fn every_error_code_has_a_status_code() {
        for raw in 1..=41 {
            let code = ErrorCode::try_from(raw).unwrap();
            assert_ne!(status_code(code), Code::Unknown, "{code:?}");
            assert_ne!(status_code(code), Code::Ok, "{code:?}");
        }
    }

    #[test]
    fn redirect_contains_the_leader() {
        let leader = Node {
            id: duramen_types::NodeId::new(2),
            incarnation: duramen_types::ReplicaId::new(5),
            client_address: "b:7650".to_owned(),
            peer_address: "b:7652".to_owned(),
            http_address: String::new(),
            external: Default::default(),
            kafka_address: String::new(),
            rack: String::new(),
            version: String::new(),
            replicas_max: 0,
        };
        let error =
            BrokerError::NotLeader { leader: Some(Box::new(leader)), leader_epoch: Term::new(4) };
        let wire = to_wire(&error);
        assert_eq!(wire.leader.unwrap().address, "b:7650");
        assert_eq!(wire.leader_epoch, 4);
    }

    #[test]
    fn retry_is_suggested_only_if_it_is_safe_and_may_succeed() {
        let delay = |error| status(&error).get_details_retry_info().and_then(|it| it.retry_delay);
        assert_eq!(delay(BrokerError::DiskFull), Some(BrokerError::DiskFull.retry_after()));
        assert_eq!(delay(BrokerError::UnknownOutcome), None);
        assert_eq!(delay(QueueError::JobRunning.into()), None);
    }

    #[test]
    fn details_of_a_long_error_fit_the_trailers_that_clients_accept() {
        let status = status(&crate::translate::invalid("filter", &"€".repeat(10_000)));
        assert_eq!(status.get_details_error_info().unwrap().reason, "INVALID_REQUEST");
        assert_eq!(status.get_details_bad_request().unwrap().field_violations[0].field, "filter");
        let mut trailers = http::HeaderMap::new();
        status.add_header(&mut trailers).unwrap();
        assert!(trailers.values().map(http::HeaderValue::len).sum::<usize>() < 7 << 10);
    }
}
