//! The JSON API under `/v1`: its routes, and the steps that they share.

mod access;
mod connections;
mod context;
mod error;
mod exchanges;
mod explain;
mod groups;
mod history;
mod list;
mod nodes;
mod offsets;
mod openapi;
mod partitions;
mod peers;
mod problems;
mod produce;
mod queues;
mod records;
mod reset;
mod route;
mod schemas;
mod session;
mod tier;
mod time;
mod topics;
mod trace;
mod transactions;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use duramen_broker::Broker;
use duramen_env::Env;
use duramen_net::{Account, ClientMemory, Remote};
use http::request::Parts;
use http::{Request, Response, StatusCode};
use tower_service::Service as _;

use self::context::{Context, Shared};
pub(crate) use self::error::ApiError;
#[cfg(feature = "fuzz")]
pub use self::records::read_search;
use self::route::{Route, route};
use crate::api::Client;
use crate::call::read_body;
use crate::limits;

/// The only path that needs no identity.
const SESSION: &str = "/v1/session";

#[derive(Debug)]
pub(crate) struct JsonApi {
    router: Router,
    shared: Arc<Shared>,
    login_memory: Arc<ClientMemory>,
}

impl JsonApi {
    pub(crate) fn new(env: &Env) -> Self {
        let router = routes()
            .into_iter()
            .fold(Router::new(), |router, route| route.add_to(router))
            .fallback(async || ApiError::from(StatusCode::NOT_FOUND))
            .method_not_allowed_fallback(async || ApiError::from(StatusCode::METHOD_NOT_ALLOWED));
        let login_memory = ClientMemory::new(limits::LOGIN_MEMORY_BYTES);
        Self { router, shared: Arc::new(Shared::new(env)), login_memory }
    }

    pub(crate) fn answer_other_nodes(broker: &Arc<Broker>) {
        broker.peers().set_relay(Arc::new(peers::Answerer(Arc::downgrade(broker))));
    }

    pub(crate) async fn answer(
        &self,
        broker: &Arc<Broker>,
        (remote, client): (&Arc<Remote>, Client),
        head: Parts,
        body: Body,
    ) -> Result<Response<Body>, ApiError> {
        let mut session = client.session?;
        if session.is_anonymous() {
            session =
                self.shared.sessions.resume(broker, remote, &head.headers)?.unwrap_or(session);
        }
        // Anonymous callers share a quota, so it must not apply to their logins.
        let (account, bytes_max) = if head.uri.path() == SESSION {
            (Account::open(&self.login_memory), limits::LOGIN_BYTES_MAX)
        } else {
            session.require_identity()?;
            session.requests().admit(1).await?;
            (client.account, limits::BODY_BYTES_MAX)
        };
        let context = Context {
            shared: Arc::clone(&self.shared),
            broker: Arc::clone(broker),
            remote: Arc::clone(remote),
            session,
            body: read_body(body, bytes_max, &account).await?,
            account,
            method: head.method.clone(),
            headers: head.headers,
            query: head.uri.query().unwrap_or_default().to_owned(),
            path: Vec::new(),
        };
        let mut request = Request::new(Body::empty());
        (*request.method_mut(), *request.uri_mut()) = (head.method, head.uri);
        request.extensions_mut().insert(context);
        let Ok(response) = self.router.clone().call(request).await;
        Ok(response)
    }
}

#[rustfmt::skip]
fn routes() -> Vec<Route> {
    vec![
        route("GET /v1/openapi.json", openapi::get, "Returns this description"),
        route("GET /v1/session", session::get, "Returns the caller"),
        route("POST /v1/session", session::log_in, "Logs in, and sets a cookie for this node"),
        route("DELETE /v1/session", session::log_out, "Ends the login of the cookie"),
        route("GET /v1/problems", problems::get, "Checks the cluster, as `duramen doctor` does"),
        route("GET /v1/history", history::nodes, "Returns the last hour of each node"),
        route("GET /v1/cluster", nodes::cluster, "Describes the cluster"),
        route("GET /v1/nodes", nodes::list, "Lists the nodes with their own reports"),
        route("DELETE /v1/nodes/{node}", nodes::remove, "Starts the removal of a node"),
        route("POST /v1/nodes/{node}/keep", nodes::keep, "Cancels the removal of a node"),
        route("POST /v1/nodes/{node}/hand-over", nodes::hand_over, "Moves a node's leaderships to others"),
        route("GET /v1/connections", connections::list, "Lists the connections of clients"),
        route("GET /v1/time", time::get, "Says how a time is understood"),
        route("GET /v1/topics", topics::list, "Lists the topics"),
        route("POST /v1/topics", topics::create, "Creates a topic"),
        route("GET /v1/topics/{topic}", topics::get, "Describes a topic"),
        route("PATCH /v1/topics/{topic}", topics::alter, "Changes settings, then adds partitions"),
        route("DELETE /v1/topics/{topic}", topics::delete, "Deletes a topic and its records"),
        route("GET /v1/topics/{topic}/history", history::topic, "Returns the rates of the last hour"),
        route("GET /v1/topics/{topic}/groups", groups::readers::list, "Lists the groups of a topic with their lag in it"),
        route("GET /v1/topics/{topic}/queues", queues::of_topic, "Lists the queues that read a topic"),
        route("GET /v1/topics/{topic}/records", records::read, "Reads, searches or follows records"),
        route("POST /v1/topics/{topic}/records", produce::raw, "Stores the body as the value of a record").guarded(produce::authorize),
        route("POST /v1/topics/{topic}/produce", produce::json, "Stores records").guarded(produce::authorize),
        route("GET /v1/topics/{topic}/partitions/{partition}/records/{offset}", records::one, "Returns a whole record"),
        route("GET /v1/topics/{topic}/partitions/{partition}/records/{offset}/value", records::value, "Returns the bytes of a value"),
        route("POST /v1/topics/{topic}/partitions/{partition}/move", partitions::move_replica, "Moves a replica"),
        route("POST /v1/topics/{topic}/partitions/{partition}/leader", partitions::move_leader, "Moves the leadership"),
        route("GET /v1/partitions", partitions::list, "Lists partitions with the state of their replicas"),
        route("GET /v1/groups", groups::list, "Lists the consumer groups"),
        route("GET /v1/groups/{group}", groups::get, "Describes a group"),
        route("DELETE /v1/groups/{group}", groups::delete, "Deletes a group without members"),
        route("GET /v1/groups/{group}/history", history::group, "Returns the lag of the last hour"),
        route("POST /v1/groups/{group}/reset", reset::post, "Plans or applies a reset of offsets"),
        route("DELETE /v1/groups/{group}/members/{member}", groups::remove_member, "Removes a member"),
        route("GET /v1/explain", explain::get, "Says why a group has not received a record"),
        route("GET /v1/trace", trace::get, "Follows a conversation through all topics and queues"),
        route("GET /v1/queues", queues::list, "Lists the queues"),
        route("GET /v1/queues/{queue}", queues::get, "Describes a queue"),
        route("POST /v1/queues", queues::change::create, "Creates a queue"),
        route("DELETE /v1/queues/{queue}", queues::change::delete, "Deletes a queue, but not its topics"),
        route("POST /v1/queues/{queue}/purge", queues::change::purge, "Removes all messages and dead letters"),
        route("GET /v1/queues/{queue}/history", history::queue, "Returns the counts and rates of the last hour"),
        route("GET /v1/queues/{queue}/bindings", exchanges::of_queue, "Lists the bindings to a queue"),
        route("GET /v1/queues/{queue}/messages", queues::messages::peek, "Shows messages without leasing them"),
        route("GET /v1/queues/{queue}/messages/{topic}/{partition}/{offset}", queues::messages::one, "Shows a whole message"),
        route("GET /v1/queues/{queue}/explain", queues::messages::explain, "Says why a message is not delivered"),
        route("GET /v1/queues/{queue}/sessions", queues::sessions::list, "Shows the states of sessions and sagas"),
        route("POST /v1/queues/{queue}/redrive", queues::jobs::redrive, "Starts to deliver dead letters again"),
        route("POST /v1/queues/{queue}/drop", queues::jobs::drop, "Starts to remove dead letters"),
        route("DELETE /v1/queues/{queue}/job", queues::jobs::stop, "Stops a redrive or a drop"),
        route("GET /v1/exchanges", exchanges::list, "Lists the exchanges and virtual hosts"),
        route("GET /v1/exchanges/{exchange}/bindings", exchanges::of_exchange, "Lists the bindings from and to an exchange"),
        route("GET /v1/schemas", schemas::list, "Lists the subjects of the schema registry"),
        route("GET /v1/schema", schemas::get, "Returns a version of a subject"),
        route("GET /v1/transactions", transactions::list, "Lists the unfinished transactions, oldest first"),
        route("POST /v1/transactions/abort", transactions::abort, "Aborts a transaction, and fences its producer"),
        route("GET /v1/users", access::users, "Lists the users"),
        route("POST /v1/users", access::create_user, "Creates a user"),
        route("DELETE /v1/users/{user}", access::delete_user, "Deletes a user"),
        route("PUT /v1/users/{user}/password", access::set_password, "Replaces a password"),
        route("POST /v1/users/{user}/keys", access::create_key, "Creates an API key"),
        route("DELETE /v1/keys/{key}", access::delete_key, "Deletes an API key"),
        route("GET /v1/acls", access::acls, "Lists the permissions"),
        route("POST /v1/acls", access::add_acls, "Adds permissions"),
        route("POST /v1/acls/remove", access::remove_acls, "Removes exactly these permissions"),
    ]
}
