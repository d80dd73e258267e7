//! An admitted request: its parameters, its body, and the memory of its response.

use std::borrow::Cow;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use duramen_broker::{Broker, Session};
use duramen_net::http1::{self, RequestError};
use duramen_net::{Account, charged};
use http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, Response, StatusCode};

use serde::Serialize;

use crate::error::Failure;

pub(crate) type Reply = Result<Response<Body>, Failure>;

pub(crate) struct Call {
    pub(crate) broker: Arc<Broker>,
    pub(crate) session: Session,
    pub(crate) account: Account,
    pub(crate) query: String,
    pub(crate) body: Bytes,
}

impl Call {
    pub(crate) fn parameter(&self, name: &str) -> Option<Cow<'_, str>> {
        form_urlencoded::parse(self.query.as_bytes()).find(|it| it.0 == name).map(|it| it.1)
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        self.parameter(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Returns the part of a list that `offset` and `limit` select. Negative values are ignored.
    pub(crate) fn page<I: IntoIterator>(
        &self,
        list: I,
    ) -> Result<impl Iterator<Item = I::Item> + use<I>, Failure> {
        let number = |name: &str| match self.parameter(name).map(|it| it.parse::<i64>()) {
            None => Ok(None),
            Some(Ok(number)) => Ok(usize::try_from(number).ok()),
            Some(Err(_)) => Err(Failure::new(400, format!("{name} must be an integer"))),
        };
        let (offset, limit) = (number("offset")?, number("limit")?);
        Ok(list.into_iter().skip(offset.unwrap_or(0)).take(limit.unwrap_or(usize::MAX)))
    }

    pub(crate) fn reply(&self, value: &impl Serialize) -> Reply {
        let bytes = serde_json::to_vec(value).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
        self.reply_with(bytes)
    }

    /// Charges a response to the connection until it is sent.
    pub(crate) fn reply_with(&self, bytes: Vec<u8>) -> Reply {
        let charge = self.account.take_now(bytes.len()).ok_or_else(no_memory)?;
        Ok(respond(StatusCode::OK, charged(bytes.into(), charge)))
    }
}

pub(crate) fn respond(status: StatusCode, body: Bytes) -> Response<Body> {
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    let kind = HeaderValue::from_static("application/vnd.schemaregistry.v1+json");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    // Schemas are written by clients, so a browser must never treat one as a page or a script.
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Reads a body within the limits for size, time and memory.
pub(crate) async fn read_body(
    body: Body,
    bytes_max: usize,
    account: &Account,
) -> Result<Bytes, Failure> {
    http1::read_body(body, bytes_max, account).await.map_err(|error| match error {
        RequestError::NoMemory => no_memory(),
        RequestError::Incomplete => StatusCode::BAD_REQUEST.into(),
        error => Failure::new(error.status().as_u16(), error.to_string()),
    })
}

pub(crate) fn no_memory() -> Failure {
    Failure::new(503, "the memory for clients is in use: try again")
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse as _;
    use duramen_net::ClientMemory;

    use super::*;
    use crate::limits;

    async fn read(body: Body, memory: usize) -> Result<usize, u16> {
        let account = Account::open(&ClientMemory::new(memory));
        let read = read_body(body, limits::BODY_BYTES_MAX, &account).await;
        read.map(|bytes| bytes.len()).map_err(|it| it.into_response().status().as_u16())
    }

    #[tokio::test(start_paused = true)]
    async fn body_is_limited_in_size_memory_and_time() {
        let (body, most) = (|bytes| Body::from(vec![0; bytes]), limits::BODY_BYTES_MAX);
        assert_eq!(read(body(most), usize::MAX).await, Ok(most));
        assert_eq!(read(body(most + 1), usize::MAX).await, Err(413));
        assert_eq!(read(body(most), most).await, Err(503));
        let (account, most) =
            (Account::open(&ClientMemory::new(usize::MAX)), limits::LOGIN_BYTES_MAX);
        assert!(read_body(body(most), most, &account).await.is_ok());
        assert!(read_body(body(most + 1), most, &account).await.is_err());
        let stalled = futures::stream::pending::<std::io::Result<Bytes>>();
        assert_eq!(read(Body::from_stream(stalled), usize::MAX).await, Err(408));
    }
}
