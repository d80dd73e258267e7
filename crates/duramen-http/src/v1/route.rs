//! Connects a handler to the router, and derives its description from its types.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::RawPathParams;
use axum::extract::rejection::RawPathParamsRejection;
use axum::routing::{MethodFilter, on};
use axum::{Extension, Router};
use bytes::Bytes;
use duramen_net::{Account, Charge, charged};
use duramen_schema::JsonSize;
use futures::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Response, StatusCode};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{ApiError, Context};
use crate::limits;

pub(super) type Reply<T> = Result<T, ApiError>;

type Handler = Arc<dyn Fn(Context) -> BoxFuture<'static, Reply<Response<Body>>> + Send + Sync>;

pub(super) struct Route {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    pub(super) summary: &'static str,
    pub(super) query: fn(&mut SchemaGenerator) -> Schema,
    /// Return OpenAPI's `content`.
    pub(super) input: fn(&mut SchemaGenerator) -> Value,
    pub(super) output: fn(&mut SchemaGenerator) -> Value,
    handler: Handler,
}

/// The query or the body of a route that has none.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Nothing {}

/// A body that is not JSON.
pub(super) struct Raw(pub(super) Bytes);

/// The answer to a deletion.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Deleted {
    pub(super) deleted: String,
}

/// The query of a route that can show its effect first.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DryRun {
    /// Changes nothing, and returns what would be done.
    #[serde(default)]
    pub(super) dry_run: bool,
}

/// The body of a request.
pub(super) trait Input: Sized + Send {
    fn read(body: &Bytes) -> Reply<Self>;
    /// Returns an estimate of the memory that the result needs besides its text.
    fn memory(body: &[u8]) -> Reply<usize>;
    fn describe(generator: &mut SchemaGenerator) -> Value;
}

/// The body of a successful response.
pub(super) trait Output {
    fn respond(self, context: &Context) -> Reply<Response<Body>>;
    fn describe(generator: &mut SchemaGenerator) -> Value;
}

/// Creates a route from a line such as `GET /v1/topics`. The handler receives the query and the body.
pub(super) fn route<Q, I, O, F>(
    line: &'static str,
    handler: fn(Context, Q, I) -> F,
    summary: &'static str,
) -> Route
where
    Q: DeserializeOwned + JsonSchema + Send + 'static,
    I: Input + 'static,
    O: Output + 'static,
    F: Future<Output = Reply<O>> + Send + 'static,
{
    let (method, path) = line.split_once(' ').expect("a route has a method and a path");
    let handler: Handler = Arc::new(move |mut context: Context| {
        Box::pin(async move {
            let query = serde_urlencoded::from_str(&context.query)
                .map_err(|error| ApiError::invalid(format_args!("invalid query: {error}")))?;
            let (input, memory) = if context.body.len() <= limits::INLINE_PARSE_BYTES {
                parse::<I>(&context.body, &context.account)?
            } else {
                // The connection's account holds the body, so it has no room for a large result.
                let account = Account::open(context.broker.client_memory());
                let body = context.body.clone();
                let parsing = move || parse::<I>(&body, &account);
                context.shared.env.tasks.compute("http-parse", parsing).await?
            };
            let output = Box::pin(handler(context.clone(), query, input)).await?;
            drop((memory, std::mem::take(&mut context.body)));
            output.respond(&context)
        })
    });
    let (query, input, output) = (Q::json_schema, I::describe, O::describe);
    Route { method, path, summary, query, input, output, handler }
}

impl Route {
    /// Adds a check that runs before the body is parsed.
    pub(super) fn guarded(self, check: fn(&Context) -> Reply<()>) -> Self {
        let inner = self.handler;
        let handler: Handler = Arc::new(move |context| match check(&context) {
            Ok(()) => inner(context),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        });
        Self { handler, ..self }
    }

    pub(super) fn add_to(self, router: Router) -> Router {
        let method = self.method.parse::<Method>().ok();
        let filter = method.and_then(|method| MethodFilter::try_from(method).ok());
        let handler = move |path: Result<RawPathParams, RawPathParamsRejection>,
                            Extension(mut context): Extension<Context>| async move {
            let path = path.map_err(ApiError::invalid)?;
            context.path = path.iter().map(|(name, value)| (name.into(), value.into())).collect();
            (self.handler)(context).await
        };
        router.route(self.path, on(filter.expect("the routes use standard methods"), handler))
    }
}

impl<T: DeserializeOwned + JsonSchema + Send> Input for T {
    fn read(body: &Bytes) -> Reply<Self> {
        serde_json::from_slice(if body.is_empty() { b"{}" } else { body })
            .map_err(|error| ApiError::invalid(format_args!("invalid body: {error}")))
    }

    fn memory(body: &[u8]) -> Reply<usize> {
        json_memory(body)
    }

    fn describe(generator: &mut SchemaGenerator) -> Value {
        if T::schema_name() == Nothing::schema_name() {
            return Value::Null;
        }
        json!({"application/json": {"schema": generator.subschema_for::<T>()}})
    }
}

/// Limits the values of a document, and estimates their memory.
fn json_memory(body: &[u8]) -> Reply<usize> {
    let JsonSize { containers, commas } = JsonSize::of(body);
    let (most, what) = if commas >= limits::JSON_VALUES_MAX {
        (limits::JSON_VALUES_MAX, "values")
    } else if containers > limits::JSON_CONTAINERS_MAX {
        (limits::JSON_CONTAINERS_MAX, "lists and objects")
    } else {
        return Ok(
            (commas + 1) * limits::MEMORY_PER_VALUE + containers * limits::MEMORY_PER_CONTAINER
        );
    };
    Err(ApiError::invalid(format_args!("the body has more than {most} {what}")))
}

/// Parses a body. The charge covers the memory of the result.
fn parse<I: Input>(body: &Bytes, account: &Account) -> Reply<(I, Charge)> {
    // The charge of the body already covers its parsed forms up to this size.
    let covered = body.len() * (duramen_net::limits::HTTP1_MEMORY_PER_BYTE - 1);
    let memory = account.charge(I::memory(body)?.saturating_sub(covered));
    let memory = memory.ok_or_else(ApiError::no_memory)?;
    Ok((I::read(body)?, memory))
}

impl Input for Raw {
    fn read(body: &Bytes) -> Reply<Self> {
        Ok(Self(body.clone()))
    }

    fn memory(_: &[u8]) -> Reply<usize> {
        Ok(0)
    }

    fn describe(_: &mut SchemaGenerator) -> Value {
        json!({"application/octet-stream": {}})
    }
}

impl Output for Raw {
    fn respond(self, context: &Context) -> Reply<Response<Body>> {
        respond(context, "application/octet-stream", self.0)
    }

    fn describe(generator: &mut SchemaGenerator) -> Value {
        <Self as Input>::describe(generator)
    }
}

impl<T: Serialize + JsonSchema> Output for T {
    fn respond(self, context: &Context) -> Reply<Response<Body>> {
        let mut bytes = serde_json::to_vec(&self).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
        bytes.push(b'\n');
        respond(context, "application/json", bytes.into())
    }

    fn describe(generator: &mut SchemaGenerator) -> Value {
        json!({"application/json": {"schema": generator.subschema_for::<T>()}})
    }
}

/// Returns a response that is sent while it is produced.
pub(super) fn streamed(kind: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    // Otherwise, nginx holds the lines back.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

/// Charges a response to the connection until it is sent.
fn respond(context: &Context, kind: &'static str, bytes: Bytes) -> Reply<Response<Body>> {
    let charge = context.account.take_now(bytes.len());
    // An error would tell the client that its change was not made.
    if charge.is_none() && context.method.is_safe() {
        return Err(ApiError::no_memory());
    }
    let mut response = Response::new(Body::from(charged(bytes, charge)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_a_body_are_limited_but_commas_in_text_are_not() {
        let list = |values: usize| serde_json::to_vec(&vec![r#"\",,"#; values]).unwrap();
        assert!(json_memory(&list(limits::JSON_VALUES_MAX)).is_ok());
        assert!(json_memory(&list(limits::JSON_VALUES_MAX + 1)).is_err());
    }

    #[test]
    fn nested_lists_of_a_body_are_limited() {
        let nested = |lists: usize| ["[".repeat(lists), "]".repeat(lists)].concat();
        assert!(json_memory(nested(limits::JSON_CONTAINERS_MAX).as_bytes()).is_ok());
        assert!(json_memory(nested(limits::JSON_CONTAINERS_MAX + 1).as_bytes()).is_err());
    }
}
