//! Passes librdkafka's calls about a group to its coordinator.
//!
//! Its admin client remembers a coordinator for as long as it uses it, even after `NOT_COORDINATOR`.
//! Coordinators move to balance the nodes, so a tool that polls a group would fail until its restart.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf as _, Bytes};
use duramen_broker::{BrokerError, Relay, Session};
use duramen_env::Rope;
use duramen_metadata::PlanError;
use duramen_net::Account;
use duramen_net::limits::UNCOUNTED_BYTES;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use crate::api::Api;
use crate::context::Context;
use crate::format::{self, DecodeError, RequestHeader, Wire};
use crate::{calls, limits};

/// Answers a request of librdkafka that only reads, here or at the group's coordinator. The request is
/// repeated during an election, also if a node loses the group while it answers.
pub(crate) async fn read_at_coordinator<R: Wire, F: Future<Output = R>>(
    context: &Context,
    header: &RequestHeader,
    group: &str,
    request: &(impl Wire + Sync),
    answer_here: impl Fn() -> F,
    lacks_coordinator: fn(&R) -> bool,
) -> R {
    let mut attempts = Attempts::default();
    loop {
        let relayed = send(context, header, group, request).await;
        let is_election =
            matches!(relayed, Err(BrokerError::NoLeader | BrokerError::UnknownOutcome));
        if is_election && attempts.wait_for_next(context, group).await {
            continue;
        }
        // Another node has the group, and cannot be asked. A wait would only delay a consumer's move.
        let is_out_of_reach =
            matches!(relayed, Err(BrokerError::Plan(PlanError::LevelTooLow { .. })));
        // This node can answer some requests without a coordinator, such as for an invalid name.
        let has_found_coordinator = relayed.is_ok();
        let answer = match relayed {
            Ok(Some(answer)) => answer,
            Ok(None) | Err(_) => answer_here().await,
        };
        if !lacks_coordinator(&answer) {
            if has_found_coordinator {
                context.election_wait.note_found(group);
            }
            return answer;
        }
        if is_out_of_reach || !attempts.wait_for_next(context, group).await {
            return answer;
        }
    }
}

/// Returns the response of the group's coordinator to a change, if that is another node. It waits for
/// an election. After `None`, the caller answers as it would for any client.
pub(crate) async fn ask_coordinator<R: Wire>(
    context: &Context,
    header: &RequestHeader,
    group: &str,
    request: &(impl Wire + Sync),
) -> Option<R> {
    try_ask_coordinator(context, header, group, request).await.unwrap_or_default()
}

/// Like [`ask_coordinator`]. After [`BrokerError::UnknownOutcome`] and [`BrokerError::UnexpectedAnswer`],
/// the request may have been executed.
pub(crate) async fn try_ask_coordinator<R: Wire>(
    context: &Context,
    header: &RequestHeader,
    group: &str,
    request: &(impl Wire + Sync),
) -> Result<Option<R>, BrokerError> {
    if !context.is_librdkafka.load(Ordering::Relaxed) && !context.is_relayed {
        return Ok(None);
    }
    let mut attempts = Attempts::default();
    loop {
        let error = match send(context, header, group, request).await {
            Ok(answer) => {
                context.election_wait.note_found(group);
                return Ok(answer);
            }
            Err(error) => error,
        };
        let may_repeat = match error {
            BrokerError::NoLeader => true,
            BrokerError::UnknownOutcome => Api::from_key(header.api) != Some(Api::DeleteGroups),
            _ => false,
        };
        if !may_repeat || !attempts.wait_for_next(context, group).await {
            tracing::debug!(error = error.describe(), "could not ask a coordinator");
            return Err(error);
        }
    }
}

/// Sends a request once. Returns `None` if this node should answer.
async fn send<R: Wire>(
    context: &Context,
    header: &RequestHeader,
    group: &str,
    request: &(impl Wire + Sync),
) -> Result<Option<R>, BrokerError> {
    let session = &context.session;
    let Some(node) = context.broker.groups().other_coordinator(session, group).await? else {
        return Ok(None);
    };
    if context.is_relayed {
        return Ok(None);
    }
    let Some(api) = Api::from_key(header.api) else { return Ok(None) };
    let question = without_length(format::request(header, api, request));
    let frame = context.broker.peers().relay_kafka(session, node, question).await?;
    read(header, api, frame).map(Some).map_err(|error| {
        tracing::debug!(%error, "could not read a coordinator's response");
        BrokerError::UnexpectedAnswer
    })
}

/// The attempts of one request to reach its coordinator.
#[derive(Debug, Default)]
struct Attempts {
    /// The wait counts from here, because the first attempt may have waited for a frozen node.
    first_failure: Option<Instant>,
}

impl Attempts {
    /// Pauses after a failed attempt. Returns `false` at once if the request should give up.
    async fn wait_for_next(&mut self, context: &Context, group: &str) -> bool {
        let now = Instant::now();
        let since = *self.first_failure.get_or_insert(now);
        if context.broker.is_cut_off() || !context.election_wait.continues(group, since, now) {
            return false;
        }
        sleep(limits::ELECTION_RETRY).await;
        true
    }
}

fn read<R: Wire>(header: &RequestHeader, api: Api, frame: Bytes) -> Result<R, DecodeError> {
    R::read(&mut format::read_response(header, api, frame)?)
}

/// Answers the requests that other nodes pass to this one. Changes wait while it loads the group,
/// but none is passed on again.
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
            is_relayed: true,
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
