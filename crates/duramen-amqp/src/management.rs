//! The part of RabbitMQ's management API that programs call. A request acts as a client of its
//! virtual host, so it has the checks and permissions of the same AMQP method.

mod bindings;
pub(crate) mod clients;
mod cluster;
mod definitions;
mod format;
mod health;
mod lists;
mod objects;
pub(crate) mod policies;

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use duramen_broker::ManagementRequest;
use duramen_topology::PolicyRole;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

pub(crate) use self::format::to_value;
use crate::error::{Code, Failure};
use crate::limits;
use crate::node::Node;
use crate::node::client::Client;

enum Reply {
    Json(Value),
    /// JSON with many items, which would need ten times the memory as a tree.
    Text(String),
    /// The reason why a health check has failed.
    Unhealthy(String),
    Created,
    Done,
}

type Answer = Result<Reply, Failure>;

struct Call {
    node: Arc<Node>,
    request: ManagementRequest,
}

/// Returns the status and the body of the response.
pub(crate) async fn answer(node: Arc<Node>, request: ManagementRequest) -> (u16, Bytes) {
    let call = Call { node, request };
    let (status, body) = match Box::pin(call.route()).await {
        Ok(Reply::Json(value)) => (200, value),
        Ok(Reply::Unhealthy(reason)) => (503, json!({"status": "failed", "reason": reason})),
        Ok(Reply::Text(text)) => return (200, text.into()),
        Ok(Reply::Created) => return (201, Bytes::new()),
        Ok(Reply::Done) => return (204, Bytes::new()),
        Err(failure) => {
            let (status, error) = match failure.code {
                Code::NotFound => (404, "Object Not Found"),
                Code::AccessRefused => (401, "not_authorised"),
                Code::ConnectionForced | Code::InternalError => (503, "unavailable"),
                _ => (400, "bad_request"),
            };
            (status, json!({"error": error, "reason": failure.to_string()}))
        }
    };
    (status, body.to_string().into())
}

/// Returns the arguments of a binding as JSON text.
pub(crate) fn arguments(binding: &duramen_topology::Binding) -> String {
    format::of_binding(binding)["arguments"].to_string()
}

impl Call {
    async fn route(&self) -> Answer {
        let parts = self.request.path.trim_end_matches('/').split('/');
        let parts: Vec<_> =
            parts.map(|part| percent_decode_str(part).decode_utf8_lossy()).collect();
        let parts: Vec<_> = parts.iter().map(AsRef::as_ref).collect();
        let method = self.request.method.as_str();
        match parts[..] {
            ["queues", ref rest @ ..] => Box::pin(self.queues(method, rest)).await,
            ["exchanges", ref rest @ ..] => Box::pin(self.exchanges(method, rest)).await,
            ["bindings", ref rest @ ..] => Box::pin(self.bindings(method, rest)).await,
            ["definitions", ref rest @ ..] => Box::pin(self.definitions(method, rest)).await,
            ["policies", ref rest @ ..] => {
                Box::pin(self.policies(method, PolicyRole::User, rest)).await
            }
            ["operator-policies", ref rest @ ..] => {
                Box::pin(self.policies(method, PolicyRole::Operator, rest)).await
            }
            ["connections" | "channels" | "consumers", ..]
            | ["vhosts", _, "connections" | "channels"] => {
                Box::pin(self.clients(method, &parts)).await
            }
            _ => Box::pin(self.cluster(method, &parts)).await,
        }
    }

    fn list(&self, items: Vec<Value>) -> Answer {
        Ok(Reply::Json(self.selection()?.apply(items)))
    }

    fn unknown(&self) -> Failure {
        Code::NotFound.because(format!(
            "Duramen has no route {} /api/{}",
            self.request.method, self.request.path
        ))
    }

    /// Returns a client without a connection.
    async fn client(&self, host: &str) -> Result<Client, Failure> {
        self.scope(&[host]).await?;
        let session = self.request.session.clone();
        Ok(Client::without_connection(Arc::clone(&self.node), session, host.to_owned()))
    }

    /// Returns the virtual host with which a path ends, or `None` for all.
    async fn scope<'a>(&self, path: &[&'a str]) -> Result<Option<&'a str>, Failure> {
        match *path {
            [] => Ok(None),
            [host] if self.node.has_host(host).await? => Ok(Some(host)),
            [host] => Err(Code::NotFound.because(format!("no virtual host '{host}'"))),
            _ => Err(self.unknown()),
        }
    }

    fn parameter(&self, name: &str) -> Option<Cow<'_, str>> {
        form_urlencoded::parse(self.request.query.as_bytes()).find(|it| it.0 == name).map(|it| it.1)
    }

    /// Returns whether a parameter is true. A mistyped or empty `if-empty` must not delete messages.
    fn flag(&self, name: &str) -> Result<bool, Failure> {
        let Some(text) = self.parameter(name) else { return Ok(false) };
        match text.to_ascii_lowercase().as_str() {
            "true" => Ok(true),
            "false" => Ok(false),
            "" if !name.starts_with("if-") => Ok(false),
            _ => Err(Code::PreconditionFailed.because(format!("{name} must be true or false"))),
        }
    }

    /// Decodes a body that stands for one AMQP method.
    fn body<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        match &self.request.body[..] {
            [] => format::decode(b"{}"),
            body if body.len() <= limits::METHOD_BYTES_MAX => format::decode(body),
            _ => Err(Code::PreconditionFailed
                .because(format!("the body may have {} bytes", limits::METHOD_BYTES_MAX))),
        }
    }
}
