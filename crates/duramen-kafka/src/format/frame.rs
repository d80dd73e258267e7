//! The frames of a connection: a length, a header and a message.
//!
//! ```text
//! request   length i32 · api i16 · version i16 · correlation id i32 · client id · tagged fields
//!           · message
//! response  length i32 · correlation id i32 · tagged fields · message
//! ```
//!
//! Only flexible versions have tagged fields in their header. The client id is a string of an
//! ordinary version in both. The response to `ApiVersions` never has tagged fields in its header,
//! because the client may not know yet which versions the server supports.

use bytes::{BufMut as _, Bytes, BytesMut};
use duramen_env::Rope;

use super::{DecodeError, Reader, Wire, Writer};
use crate::api::Api;

/// The header of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequestHeader {
    /// The number of the API.
    pub(crate) api: i16,
    /// The version of the message.
    pub(crate) version: i16,
    /// The number that the response must contain.
    pub(crate) correlation_id: i32,
    /// The name of the client.
    pub(crate) client_id: Option<String>,
}

impl RequestHeader {
    /// Reads the header of a frame. Returns it with a reader for the message. For an unknown API or
    /// version, the reader is at an unspecified position.
    pub(crate) fn read(frame: Bytes) -> Result<(Self, Reader), DecodeError> {
        let mut from = Reader::new(frame, 0, false);
        let (api, version) = (i16::read(&mut from)?, i16::read(&mut from)?);
        let correlation_id = i32::read(&mut from)?;
        let header =
            Self { api, version, correlation_id, client_id: Option::<String>::read(&mut from)? };
        let known = Api::from_key(api).filter(|api| api.versions().contains(&version));
        let is_flexible = known.is_some_and(|api| api.is_flexible(version));
        let mut message = from.of_version(version, is_flexible);
        message.skip_tags()?;
        Ok((header, message))
    }
}

/// Encodes a response as a frame.
pub(crate) fn response(header: &RequestHeader, api: Api, message: &impl Wire) -> Rope {
    let version = header.version;
    let mut head = BytesMut::with_capacity(5);
    head.put_i32(header.correlation_id);
    if api.is_flexible(version) && api != Api::ApiVersions {
        head.put_u8(0);
    }
    frame(&head, message, version, api.is_flexible(version))
}

/// Encodes a request as a frame.
pub(crate) fn request(header: &RequestHeader, api: Api, message: &impl Wire) -> Rope {
    let (version, is_flexible) = (header.version, api.is_flexible(header.version));
    let client_id = header.client_id.as_deref().unwrap_or_default();
    let mut head = BytesMut::with_capacity(11 + client_id.len());
    head.put_i16(header.api);
    head.put_i16(version);
    head.put_i32(header.correlation_id);
    head.put_i16(i16::try_from(client_id.len()).unwrap_or(i16::MAX));
    head.put_slice(client_id.as_bytes());
    if is_flexible {
        head.put_u8(0);
    }
    frame(&head, message, version, is_flexible)
}

/// Reads the header of the response to a request. Returns a reader for the message.
pub(crate) fn read_response(
    header: &RequestHeader,
    api: Api,
    frame: Bytes,
) -> Result<Reader, DecodeError> {
    let (version, is_flexible) = (header.version, api.is_flexible(header.version));
    let mut from = Reader::new(frame, version, is_flexible);
    if i32::read(&mut from)? != header.correlation_id {
        return Err(DecodeError::Mismatch);
    }
    if api != Api::ApiVersions {
        from.skip_tags()?;
    }
    Ok(from)
}

fn frame(head: &[u8], message: &impl Wire, version: i16, is_flexible: bool) -> Rope {
    let mut to = Writer::new(version, is_flexible);
    message.write(&mut to);
    let mut message = to.finish();
    let mut frame = Rope::default();
    // The connection rejects responses that are too large for the memory of clients.
    frame.put_i32(i32::try_from(head.len() + message.len()).unwrap_or(i32::MAX));
    frame.put_slice(head);
    while let Some(piece) = message.pop() {
        frame.put(piece);
    }
    frame
}
