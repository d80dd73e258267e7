//! The REST API. It has no calls of its own: a request is translated into the message of a gRPC call,
//! and that call's response into JSON.

mod binding;
mod failure;
mod routes;
mod shared_body;

use std::sync::Arc;

use bytes::Bytes;
use duramen_broker::BrokerError;
use duramen_env::Tasks;
use duramen_net::grpc::Encoded;
use duramen_net::http1::{self, RequestError};
use duramen_net::{Account, Charge, Remote, charged};
use duramen_schema::JsonSize;
use futures::future::BoxFuture;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode};
use tonic::body::Body;
use tonic::service::AxumBody;

pub(crate) use self::binding::Binding;
pub(crate) use self::shared_body::SharedBody;
use crate::decode::Shape;
use crate::error::CallError;
use crate::inflate::inflate;
use crate::limits;

/// A request of the REST API and its response.
pub(crate) struct Exchange {
    binding: Binding,
    /// How the client has compressed the body.
    encoding: Option<HeaderValue>,
    tasks: Tasks,
    account: Account,
}

impl Exchange {
    /// Finds the call that a request asks for.
    pub(crate) fn open(head: &Parts, tasks: &Tasks, account: &Account) -> Result<Self, CallError> {
        let remote: &Arc<Remote> = head.extensions.get().expect("the server adds it to requests");
        if http1::is_from_browser(head, remote) {
            return Err(RequestError::FromBrowser.into());
        }
        // Java's HTTP client cannot send PATCH.
        let method = match http1::header(head, "x-http-method-override") {
            Some(method) if head.method == Method::POST => method,
            _ => head.method.as_str(),
        };
        Ok(Self {
            binding: Binding::new(method, &head.uri)?,
            encoding: head.headers.get(CONTENT_ENCODING).filter(|it| *it != "identity").cloned(),
            tasks: tasks.clone(),
            account: account.clone(),
        })
    }

    /// Returns the method of the gRPC call.
    pub(crate) const fn method(&self) -> &'static str {
        self.binding.route.call
    }

    /// Reads the body, and returns the request as gRPC would have sent it.
    pub(crate) async fn read(
        self: &Arc<Self>,
        body: Body,
        shape: Shape,
    ) -> Result<Encoded, CallError> {
        // The copy ends the body's charge, because a connection can have only one large charge.
        let body = http1::read_body(body, json_bytes_max(shape), &self.account).await?.to_vec();
        let charge = self.charge(body.len())?;
        let exchange = Arc::clone(self);
        self.tasks.compute("pubsub-json", move || exchange.translate(body, charge, shape)).await
    }

    fn translate(
        &self,
        mut body: Vec<u8>,
        mut charge: Charge,
        shape: Shape,
    ) -> Result<Encoded, CallError> {
        if let Some(encoding) = &self.encoding {
            body = inflate(encoding.as_bytes(), &body, json_bytes_max(shape), charge)?;
            charge = self.charge(body.len())?;
        }
        if !charge.cover(json_memory(&body, shape)?) {
            return Err(BrokerError::Overloaded.into());
        }
        let encoded = self.binding.request(&body)?;
        if encoded.len() > shape.bytes_max {
            let rule = format_args!("has more than {} bytes", shape.bytes_max);
            return Err(CallError::invalid("request", rule));
        }
        Ok(Encoded(encoded.into()))
    }

    fn charge(&self, bytes: usize) -> Result<Charge, BrokerError> {
        self.account.charge(bytes).ok_or(BrokerError::Overloaded)
    }

    /// Returns the response for an encoded message and its charge.
    pub(crate) fn respond(
        self: Arc<Self>,
        encoded: Vec<u8>,
        charge: Option<Arc<Charge>>,
    ) -> BoxFuture<'static, Result<Response<Body>, CallError>> {
        Box::pin(async move {
            let encoded_bytes = encoded.len();
            let exchange = Arc::clone(&self);
            let writing = move || exchange.binding.response(encoded.into());
            let json = self.tasks.compute("pubsub-json", writing).await?;
            let mut charge =
                charge.and_then(Arc::into_inner).unwrap_or_else(|| self.account.empty());
            // The call has had its effect, so the usual growth by Base64 and names must not fail it.
            if !charge.cover(json.len()) && json.len() > 2 * encoded_bytes {
                return Err(BrokerError::Overloaded.into());
            }
            Ok(json_response(StatusCode::OK, charged(json.into(), charge)))
        })
    }
}

/// Returns the size of the largest body. Base64 adds a third.
const fn json_bytes_max(shape: Shape) -> usize {
    shape.bytes_max / 2 * 3 + limits::JSON_SPARE_BYTES
}

/// Returns the memory for a body, its parsed form and its encoded message.
pub(crate) fn json_memory(body: &[u8], shape: Shape) -> Result<usize, CallError> {
    let size = JsonSize::of(body);
    if size.commas > shape.fields_max + limits::JSON_SPARE_VALUES
        || size.containers > limits::JSON_CONTAINERS_MAX
    {
        return Err(CallError::invalid("request", "has too many values"));
    }
    // A dynamic message takes about twice the memory of a JSON object.
    Ok(3 * body.len() + 2 * size.tree_bytes())
}

/// Returns the response for a call that has failed.
pub(crate) fn failure(error: &CallError, account: &Account) -> Response<Body> {
    let (status, json) = failure::to_json(&error.0);
    // The details can list thousands of ack ids.
    let Some(charge) = account.take_now(json.len()) else {
        return failure(&CallError::from(BrokerError::Overloaded).for_acknowledgement(), account);
    };
    let mut response = json_response(status, charged(json.into(), charge));
    if status == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

fn json_response(status: StatusCode, json: Bytes) -> Response<Body> {
    let mut response = Response::new(Body::new(AxumBody::from(json)));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json; charset=UTF-8"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_measured_before_it_is_parsed() {
        let fits =
            |text: &str, count| json_memory(text.repeat(count).as_bytes(), Shape::SMALL).is_ok();
        let values = Shape::SMALL.fields_max + limits::JSON_SPARE_VALUES;
        assert_eq!([values, values + 1].map(|it| fits("1,", it)), [true, false]);
        let containers = limits::JSON_CONTAINERS_MAX;
        assert_eq!([containers, containers + 1].map(|it| fits("[", it)), [true, false]);
    }

    #[test]
    fn largest_json_fits_the_memory_of_a_node() {
        let mut body = vec![b','; Shape::PUBLISH.fields_max];
        body.extend(vec![b'{'; limits::JSON_CONTAINERS_MAX]);
        body.resize(json_bytes_max(Shape::PUBLISH), b' ');
        let for_requests = duramen_net::limits::CLIENT_BYTES_MIN / 4 * 3;
        assert!(json_memory(&body, Shape::PUBLISH).unwrap() < for_requests);
    }
}
