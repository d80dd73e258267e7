//! Passes librdkafka's calls about a group to its coordinator.
//!
//! Its admin client remembers a coordinator for as long as it uses it, even after `NOT_COORDINATOR`.
//! Coordinators move to balance the nodes, so a tool that polls a group would fail until its restart.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf as _, Bytes};
use duramen_broker::{Relay, Session};
use duramen_env::Rope;
use duramen_net::Account;
use duramen_net::limits::UNCOUNTED_BYTES;
use duramen_types::FeatureLevel;
use futures::future::BoxFuture;

use crate::api::Api;
use crate::calls;
use crate::context::Context;
use crate::format::{self, DecodeError, RequestHeader, Wire};

/// Whether this node can pass the client's calls to another.
pub(crate) fn can_relay(context: &Context) -> bool {
    context.is_librdkafka.load(Ordering::Relaxed)
        && context.broker.metadata().level() >= FeatureLevel::FOURTEEN
        && !context.broker.is_cut_off()
}

/// Returns the response of the group's coordinator, if that is another node. After `None`, the
/// caller answers as it would for any client.
pub(crate) async fn ask_coordinator<R: Wire>(
    context: &Context,
    header: &RequestHeader,
    group: &str,
    request: &(impl Wire + Sync),
) -> Option<R> {
    if !can_relay(context) {
        return None;
    }
    let api = Api::from_key(header.api)?;
    let node = context.broker.groups().other_coordinator(&context.session, group).await?;
    let question = without_length(format::request(header, api, request));
    let answer = context.broker.peers().relay_kafka(&context.session, node, question).await;
    let response = match answer {
        Ok(frame) => read(header, api, frame).map_err(|error| error.to_string()),
        Err(error) => Err(error.describe()),
    };
    response.inspect_err(|error| tracing::debug!(%node, error, "could not ask a coordinator")).ok()
}

fn read<R: Wire>(header: &RequestHeader, api: Api, frame: Bytes) -> Result<R, DecodeError> {
    R::read(&mut format::read_response(header, api, frame)?)
}

/// Answers the requests that other nodes pass to this one. Its context is not that of librdkafka, so
/// none is passed on again.
#[derive(Debug)]
pub(crate) struct Relayed(Context);

impl Relayed {
    /// Starts to answer other nodes, until the result is dropped.
    pub(crate) fn start(context: Context) -> Arc<Self> {
        let this = Arc::new(Self(context));
        this.0.broker.peers().set_kafka_relay(Arc::<Self>::downgrade(&this));
        this
    }

    async fn respond(&self, session: &Session, question: Bytes) -> Option<Rope> {
        let (header, message) = RequestHeader::read(question).ok()?;
        // The other node may have a later program.
        let api = Api::from_key(header.api).filter(|it| it.versions().contains(&header.version))?;
        let requests = Account::open(self.0.broker.client_memory());
        let bytes = message.memory();
        let _charge = if bytes > UNCOUNTED_BYTES { Some(requests.charge(bytes)?) } else { None };
        let client_id = header.client_id.as_deref().unwrap_or_default();
        let context = Context {
            session: session.for_call(client_id).self_metered(),
            account: Account::open(self.0.broker.client_memory()),
            ..self.0.clone()
        };
        calls::answer(&context, api, &header, message).await.ok()?
    }
}

impl Relay for Relayed {
    /// The answer is empty if there is no response, such as for lack of memory.
    fn answer(&self, session: Session, question: Bytes) -> BoxFuture<'_, Bytes> {
        Box::pin(async move {
            self.respond(&session, question).await.map(without_length).unwrap_or_default()
        })
    }
}

fn without_length(mut frame: Rope) -> Bytes {
    frame.advance(size_of::<i32>());
    frame.copy_to_bytes(frame.len())
}
