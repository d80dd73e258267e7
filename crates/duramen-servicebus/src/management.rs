//! Answers the requests to `$cbs` and to an entity's `$management`.

mod locks;
mod messages;
mod purge;
mod request;
mod schedule;

use std::sync::atomic::Ordering;

use duramen_broker::Session;
use duramen_env::panics::lock;
use serde_amqp::Value;

pub(crate) use self::request::Request;
use crate::client::Client;
use crate::client::link::Link;
use crate::entity::{Entity, Use, entity_of, path_of};
use crate::error::{Condition, Failure};
use crate::format::{as_integer, as_text, field};
use crate::message::{Body, Message};
use crate::{limits, rules};

/// What a link reaches if it reaches no entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    Tokens,
    Management,
    Transactions,
}

impl Service {
    pub(crate) fn at(path: &str) -> Option<Self> {
        if path == "$cbs" {
            Some(Self::Tokens)
        } else {
            (entity_of(path) != path).then_some(Self::Management)
        }
    }

    /// Checks that a client may attach a link.
    pub(crate) fn admit(self, client: &Client, path: &str) -> Result<(), Failure> {
        match self {
            Self::Management => client.session(path).map(drop),
            // The client for .NET declares a transaction before it sends a token. Its work needs one.
            Self::Tokens | Self::Transactions => Ok(()),
        }
    }
}

/// The body of a reply; `None` for "no content".
type Answer = Result<Option<Value>, Failure>;

const DONE: Answer = Ok(Some(Value::Null));

/// Executes a request, and returns the encoded reply.
pub(crate) async fn reply(
    link: &Link,
    service: Service,
    request: &Request,
    transaction: Option<&[u8]>,
) -> Vec<u8> {
    let client = link.client();
    let (answer, [code, description]) = match service {
        Service::Tokens => {
            (put_token(client, &request.message).await, ["status-code", "status-description"])
        }
        _ => (manage(link, request, transaction).await, ["statusCode", "statusDescription"]),
    };
    let mut reply = Message::default();
    reply.properties.correlation_id = request.message.properties.message_id.clone();
    let (status, text, body) = match answer {
        Ok(body) => (if body.is_some() { 200 } else { 204 }, "OK".to_owned(), body),
        Err(failure) => {
            if let Some(id) = transaction {
                lock(&client.transactions).fail(id, &failure);
            }
            let (symbol, status) = failure.condition.wire();
            reply.application.insert("errorCondition".to_owned(), Value::Symbol(symbol.into()));
            (status, failure.text, None)
        }
    };
    reply.application.insert(code.to_owned(), Value::Int(status.into()));
    reply.application.insert(description.to_owned(), text.into());
    reply.body = Body::of_value(&body.unwrap_or_default());
    reply.encode()
}

fn property<'a>(request: &'a Message, name: &str) -> &'a str {
    request.application.get(name).and_then(as_text).unwrap_or_default()
}

fn operation(request: &Message) -> &str {
    property(request, "operation").trim_start_matches("com.microsoft:")
}

fn unknown(operation: &str) -> Failure {
    Condition::NotImplemented.because(format!("the operation '{operation}' is not supported"))
}

async fn put_token(client: &Client, request: &Message) -> Answer {
    let ("put-token", Body::Text(token)) = (property(request, "operation"), &request.body) else {
        return Err(unknown(property(request, "operation")));
    };
    let grant = client.node.log_in(&client.remote, &String::from_utf8_lossy(token)).await?;
    grant.session.requests().pay(1).await;
    lock(&client.logins).add(&client.node, &path_of(property(request, "name")), grant)?;
    client.has_sent_token.store(true, Ordering::Relaxed);
    DONE
}

async fn manage(link: &Link, request: &Request, transaction: Option<&[u8]>) -> Answer {
    let client = link.client();
    let path = &link.path;
    let user = client.session(path)?;
    user.requests().admit(1).await?;
    let body = request.body.as_ref().map_err(Failure::clone)?;
    let call = Call { link, client, user, path, body };
    let operation = operation(&request.message);
    if let Some(id) = transaction {
        let answer = match operation {
            "update-disposition" => call.update_disposition(Some(id)).await,
            "set-session-state" => call.set_session_state(Some(id)).await,
            "schedule-message" => call.schedule_at_commit(id).await,
            _ => Err(Condition::NotImplemented
                .because(format!("the operation '{operation}' cannot be part of a transaction"))),
        }?;
        lock(&client.transactions).count_requests(id, -1)?;
        return Ok(answer);
    }
    match operation {
        "update-disposition" => call.update_disposition(None).await,
        "renew-lock" => call.renew_locks().await,
        "renew-session-lock" => call.renew_session().await,
        "get-session-state" => call.session_state().await,
        "set-session-state" => call.set_session_state(None).await,
        "get-message-sessions" => call.list_sessions().await,
        "peek-message" => call.peek().await,
        "receive-by-sequence-number" => call.recall().await,
        "batch-delete-messages" => call.delete_batch().await,
        "schedule-message" => call.schedule().await,
        "cancel-scheduled-message" => call.unschedule().await,
        operation @ ("add-rule" | "remove-rule" | "enumerate-rules") => {
            let entity = call.entity().await?;
            Box::pin(rules::manage(&client.node.broker, &call.user, entity.name(), operation, body))
                .await
                .map(Some)
        }
        operation => Err(unknown(operation)),
    }
}

/// A request to an entity.
struct Call<'a> {
    link: &'a Link,
    client: &'a Client,
    user: Session,
    path: &'a str,
    body: &'a Value,
}

fn invalid(name: &str) -> Failure {
    Condition::Argument.because(format!("'{name}' is missing or invalid"))
}

impl Call<'_> {
    async fn entity(&self) -> Result<Entity, Failure> {
        Entity::open(&self.client.node, &self.user, entity_of(self.path), Use::Manage).await
    }

    fn queues(&self) -> &duramen_broker::Queues {
        self.client.node.broker.queues()
    }

    fn text(&self, name: &str) -> Option<&str> {
        field(self.body, name).and_then(as_text)
    }

    fn number<T: TryFrom<i64>>(&self, name: &str) -> Result<T, Failure> {
        field(self.body, name)
            .and_then(|it| as_integer(it)?.try_into().ok())
            .ok_or_else(|| invalid(name))
    }

    fn list<T>(&self, name: &str, read: impl Fn(&Value) -> Option<T>) -> Result<Vec<T>, Failure> {
        let items = match field(self.body, name) {
            Some(Value::Array(it)) => &it.0,
            Some(Value::List(it)) => it,
            _ => return Err(invalid(name)),
        };
        if items.len() > limits::BATCH_MESSAGES_MAX {
            return Err(Condition::OutOfRange
                .because(format!("'{name}' may have {} items", limits::BATCH_MESSAGES_MAX)));
        }
        items.iter().map(read).collect::<Option<_>>().ok_or_else(|| invalid(name))
    }
}
