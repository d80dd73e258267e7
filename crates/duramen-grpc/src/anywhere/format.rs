//! What the gRPC listeners of two nodes say to each other, in the format of `postcard`. A later
//! version may only append variants, guarded by a feature level.

use bytes::Bytes;
use duramen_proto::v1;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tonic::Status;
use tonic::metadata::MetadataValue;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Question {
    pub(crate) client_id: String,
    pub(crate) is_external: bool,
    pub(crate) action: Action,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Action {
    /// A unary call with its path and request.
    Call(String, Bytes),
    /// Opens a member's stream under a random id.
    Open(u64),
    /// Passes on a member's request, or the end of its requests.
    Send(u64, Option<Bytes>),
    /// Waits for the next response to a member.
    Poll(u64),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Message(Bytes),
    Nothing,
    End,
}

/// The status of a failed call.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Failure {
    code: i32,
    message: String,
    details: Bytes,
    trailer: Option<Bytes>,
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self {
            code: status.code().into(),
            message: status.message().to_owned(),
            details: Bytes::copy_from_slice(status.details()),
            trailer: status.metadata().get_bin(v1::ERROR_TRAILER).and_then(|it| it.to_bytes().ok()),
        }
    }
}

impl From<Failure> for Status {
    fn from(Failure { code, message, details, trailer }: Failure) -> Self {
        let mut status = Self::with_details(code.into(), message, details);
        if let Some(trailer) = trailer {
            status
                .metadata_mut()
                .insert_bin(v1::ERROR_TRAILER, MetadataValue::from_bytes(&trailer));
        }
        status
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    postcard::to_vec(value).expect("a vector has room for every question and reply").into()
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Status> {
    postcard::from_bytes(bytes)
        .map_err(|error| Status::internal(format!("could not decode a node's message: {error:?}")))
}

/// Decodes a message of the public API.
pub(super) fn message<T: prost::Message + Default>(bytes: Bytes) -> Result<T, Status> {
    T::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_and_replies_keep_their_bytes() {
        let ask = |action| encode(&Question { client_id: "c".into(), is_external: true, action });
        assert_eq!(*ask(Action::Call("/".into(), "m".into())), *b"\x01c\x01\x00\x01/\x01m");
        assert_eq!(ask(Action::Open(7))[3..], [1, 7]);
        assert_eq!(ask(Action::Send(7, None))[3..], [2, 7, 0]);
        assert_eq!(ask(Action::Poll(7))[3..], [3, 7]);
        assert_eq!(
            *encode(&[Reply::Message("m".into()), Reply::Nothing, Reply::End]),
            [0, 1, b'm', 1, 2]
        );
        assert_eq!(*encode(&Failure::from(Status::not_found("n"))), [10, 1, b'n', 0, 0]);
    }
}
