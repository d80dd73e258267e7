//! Serves many fetch streams over one gRPC stream, so that their responses share frames and writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_broker::{BrokerError, SelfMetered};
use duramen_env::Boxed;
use duramen_net::grpc::Charged;
use duramen_net::{Account, Side};
use duramen_proto::v1;
use futures::stream::{self, AbortHandle, BoxStream, SelectAll};
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use tokio::sync::watch;
use tonic::Status;

use crate::error::{of_status, status};
use crate::fetch::error_response;
use crate::service::{ChargedFetch, LogApi, MessageStream};
use crate::translate;

type Answer = Charged<v1::SharedFetchResponse>;

/// What all fetches of a stream have in common.
pub(crate) struct Caller {
    pub(crate) api: Arc<LogApi>,
    pub(crate) is_routed: bool,
    pub(crate) session: SelfMetered,
    pub(crate) client_id: String,
    pub(crate) account: Account,
    pub(crate) side: Side,
}

struct Open {
    /// The credit after that of the first request.
    credit: watch::Sender<u64>,
    abort: AbortHandle,
}

struct Fetches {
    caller: Arc<Caller>,
    /// `None` once the client has ended them, or the node stops.
    requests: Option<MessageStream<v1::SharedFetchRequest>>,
    open: BTreeMap<u64, Open>,
    /// The responses of each fetch. `None` is its last one.
    answers: SelectAll<BoxStream<'static, (u64, Option<ChargedFetch>)>>,
    ended: Boxed<'static, BrokerError>,
    stopping: Boxed<'static>,
}

pub(crate) fn serve(
    caller: Caller,
    requests: MessageStream<v1::SharedFetchRequest>,
) -> MessageStream<Answer> {
    let session = caller.session.clone();
    let broker = Arc::clone(&caller.api.broker);
    let fetches = Fetches {
        caller: Arc::new(caller),
        requests: Some(requests),
        open: BTreeMap::new(),
        answers: SelectAll::new(),
        ended: Box::pin(async move { session.ended().await }),
        stopping: Box::pin(async move { broker.stopping().await }),
    };
    Box::pin(stream::try_unfold(Box::new(fetches), |mut fetches| async move {
        Ok(fetches.next().await?.map(|answer| (answer, fetches)))
    }))
}

impl Fetches {
    async fn next(&mut self) -> Result<Option<Answer>, Status> {
        while self.requests.is_some() || !self.answers.is_empty() {
            let is_open = self.requests.is_some();
            let request = async { self.requests.as_mut()?.next().await };
            tokio::select! {
                biased;
                // First, so that the client starts no fetch again under a login that has ended.
                error = &mut self.ended => return Err(status(&error)),
                () = &mut self.stopping, if is_open => self.end_requests(),
                request = request, if is_open => match request {
                    Some(request) => if let Some(refusal) = self.handle(request?)? {
                        return Ok(Some(refusal));
                    },
                    None => self.end_requests(),
                },
                next = self.answers.next(), if !self.answers.is_empty() => {
                    let Some((id, response)) = next else { continue };
                    if response.is_none() {
                        self.open.remove(&id);
                    }
                    return Ok(Some(answer(id, response)));
                }
            }
        }
        Ok(None)
    }

    /// Each fetch then ends when its credit is used up.
    fn end_requests(&mut self) {
        self.requests = None;
        self.open.clear();
    }

    /// Returns a response if the node has no room for another fetch.
    fn handle(&mut self, request: v1::SharedFetchRequest) -> Result<Option<Answer>, Status> {
        let v1::SharedFetchRequest { id, request } = request;
        let Some(request) = request else {
            if let Some(open) = self.open.remove(&id) {
                open.abort.abort();
            }
            return Ok(None);
        };
        let Some(start) = &request.start else {
            // The fetch may have ended while its credit was under way.
            if let Some(open) = self.open.get(&id) {
                open.credit.send_modify(|sum| *sum = sum.saturating_add(request.credit_bytes));
            }
            return Ok(None);
        };
        if self.open.contains_key(&id) {
            return Err(status(&translate::invalid("id", "must not be that of an open fetch")));
        }
        let permit = Arc::clone(&self.caller.api.shared_fetches).try_acquire_owned();
        let Some(place) = permit.ok().zip(self.caller.account.try_call()) else {
            let refusal = error_response(start.partition, &BrokerError::Overloaded);
            return Ok(Some(answer(id, Some(refusal))));
        };
        let (credit, granted) = watch::channel(0);
        let responses = responses(Arc::clone(&self.caller), request, granted);
        let responses = responses.map(Some).chain(stream::iter([None])).map(move |response| {
            let _place = &place;
            (id, response)
        });
        let (responses, abort) = stream::abortable(responses);
        self.answers.push(responses.boxed());
        self.open.insert(id, Open { credit, abort });
        Ok(None)
    }
}

fn answer(id: u64, response: Option<ChargedFetch>) -> Answer {
    let (response, charge) = response.map(|it| (it.message, it.charge)).unzip();
    Charged { message: v1::SharedFetchResponse { id, response }, charge: charge.flatten() }
}

/// Runs one fetch like a call of `FetchStream`.
fn responses(
    caller: Arc<Caller>,
    first: v1::FetchStreamRequest,
    granted: watch::Receiver<u64>,
) -> impl Stream<Item = ChargedFetch> + Send + use<> {
    let partition = first.start.as_ref().map_or(0, |start| start.partition);
    let credits = stream::unfold((granted, 0), |(mut granted, before)| async move {
        granted.changed().await.ok()?;
        let sum = *granted.borrow_and_update();
        Some((v1::FetchStreamRequest { start: None, credit_bytes: sum - before }, (granted, sum)))
    });
    let requests = Box::pin(stream::iter([first]).chain(credits).map(Ok));
    let opening = caller.side.scope(async move {
        // A permission that is withdrawn ends only the fetches that have used it.
        let session = caller.session.for_call(&caller.client_id).self_metered();
        session.requests().admit(1).await.map_err(|error| status(&error))?;
        let handler = caller.api.stream_handler(caller.is_routed);
        handler.fetch_stream(&session, requests, caller.account.clone()).await
    });
    let responses = Box::pin(stream::once(opening).try_flatten());
    stream::unfold(Some(responses), move |responses| async move {
        let mut responses = responses?;
        match responses.next().await? {
            Ok(response) => Some((response, Some(responses))),
            Err(status) => {
                let data = Some(v1::fetch_response::Data::Error(of_status(&status)?));
                let message = v1::FetchResponse { partition, data, ..v1::FetchResponse::default() };
                Some((Charged { message, charge: None }, None))
            }
        }
    })
}
