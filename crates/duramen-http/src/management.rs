//! Admits the requests of RabbitMQ's management API, and passes them to the AMQP listener.

use axum::body::Body;
use axum::response::IntoResponse as _;
use duramen_broker::{Broker, ManagementRequest};
use duramen_net::charged;
use duramen_schema::JsonSize;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode};

use crate::api::Client;
use crate::call::{Reply, no_memory, read_body, respond};
use crate::error::Failure;
use crate::limits;

pub(crate) const PREFIX: &str = "/api/";

pub(crate) async fn answer(
    broker: &Broker,
    client: Client,
    head: Parts,
    body: Body,
) -> Response<Body> {
    let mut response = Box::pin(try_answer(broker, client, head, body)).await.into_response();
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

async fn try_answer(broker: &Broker, client: Client, head: Parts, body: Body) -> Reply {
    let session = client.session?;
    session.require_identity()?;
    session.requests().admit(1).await?;
    let listener = broker.peers().amqp_listener();
    let listener =
        listener.ok_or_else(|| Failure::new(404, "this API needs a node with --amqp-listen"))?;
    let request = ManagementRequest {
        session,
        method: head.method.to_string(),
        path: head.uri.path().trim_start_matches(PREFIX).to_owned(),
        query: head.uri.query().unwrap_or_default().to_owned(),
        body: read_body(body, limits::DEFINITIONS_BYTES, &client.account).await?,
    };
    if JsonSize::of(&request.body).tree_bytes() > limits::DEFINITIONS_TREE_BYTES {
        return Err(Failure::new(413, "the body has too many lists, objects and values"));
    }
    let (status, body) = listener.manage(request).await;
    let charge = client.account.take_now(body.len()).ok_or_else(no_memory)?;
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    Ok(respond(status, charged(body, charge)))
}
