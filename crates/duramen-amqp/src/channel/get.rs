//! `basic.get`. A client that polls sends its acknowledgement and its next request without a pause,
//! so both share one commit.

use amq_protocol::protocol::AMQPClass;
use amq_protocol::protocol::basic::{self, AMQPMethod as Basic};
use duramen_broker::{Operation, ReceiveRequest};
use duramen_queue::Outcome;
use futures::FutureExt as _;
use futures::future::join;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::consumer::Keeper;
use super::{Channel, Failed};
use crate::deliveries::ready_messages;
use crate::error::{Code, Failure};
use crate::format::{self, decode_method, method_id, short};
use crate::labels::Declared;
use crate::limits;
use crate::message::Message;
use crate::node::client::Client;
use crate::node::with_retries;
use crate::reader::Command;
use crate::settle::{Answer, Verdict};

impl Channel {
    /// Waits briefly for the command after the acknowledgement of a client that polls.
    pub(super) async fn wait_for_next_get(&mut self, commands: &mut mpsc::Receiver<Command>) {
        self.next = timeout(limits::NEXT_GET_WAIT, commands.recv()).await.unwrap_or(None);
        self.is_polling = self.next_get().is_some();
    }

    /// Returns the next command if it is `basic.get`.
    fn next_get(&self) -> Option<basic::Get> {
        let next = self.next.as_ref()?;
        if method_id(&next.method) != format::GET {
            return None;
        }
        match decode_method(&next.method) {
            Ok(AMQPClass::Basic(Basic::Get(get))) => Some(get),
            _ => None,
        }
    }

    /// Records answers. If they only acknowledge and `basic.get` follows, executes it at the same time.
    pub(super) async fn settle_and_get(
        &mut self,
        answers: Vec<Answer>,
        id: format::MethodId,
    ) -> Result<(), Failed> {
        let is_done = !answers.is_empty() && answers.iter().all(|it| it.verdict == Verdict::Done);
        let get = if is_done { self.next_get() } else { None };
        let Some(get) = get else {
            return self.deliveries.settle(answers).await.map_err(|failure| (failure, id));
        };
        let mut answered = Vec::new();
        let marked = self.deliveries.mark(&answers, &mut answered);
        let recording = self.deliveries.complete(answered).boxed().shared();
        if let Err(failure) = marked {
            return recording.await.and(Err(failure)).map_err(|failure| (failure, id));
        }
        let name = self.queue_name(get.queue);
        let getting = async {
            self.client.room().await;
            self.client.session().requests().wait().await;
            if self.client.failure().is_some() {
                return Ok(false);
            }
            self.get(name.as_str(), get.no_ack, recording.clone()).await
        };
        let (recorded, found) = join(recording.clone(), getting).await;
        recorded.map_err(|failure| (failure, id))?;
        // Otherwise it is executed again: the acknowledgements may have released a message.
        if found.map_err(|failure| (failure, format::GET))? {
            self.client.session().requests().count(1);
            self.next = None;
        }
        Ok(())
    }

    /// Sends the next message of a queue, but not before `earlier` has succeeded. Returns `false` if there
    /// is none, or if `earlier` takes long.
    pub(super) async fn get(
        &self,
        name: &str,
        no_ack: bool,
        earlier: impl Future<Output = Result<(), Failure>>,
    ) -> Result<bool, Failure> {
        let (node, session) = (&self.client.node, &self.client.session());
        let queue = self.client.open_queue(Operation::Read, name).await?;
        if queue.is_stream() {
            return Err(Failure::unsupported("basic.get from a stream"));
        }
        if self.deliveries.state.borrow().room() == 0 {
            let reason = format!("the channel holds {} messages", limits::UNACKNOWLEDGED_MAX);
            return Err(Code::PreconditionFailed.because(reason));
        }
        with_retries(|| node.broker.queues().note_use(&queue.0)).await?;
        self.client.session().reads().wait().await;
        let request = ready_messages(session, self.client.owner.connection, 1, None);
        let found = self.deliver_one(&queue, &request, no_ack, earlier).await;
        if queue.has_one_worker() {
            node.broker.queues().leave(session, queue.name(), &request.take.worker).await;
        }
        found
    }

    async fn deliver_one(
        &self,
        queue: &Declared,
        request: &ReceiveRequest,
        no_ack: bool,
        earlier: impl Future<Output = Result<(), Failure>>,
    ) -> Result<bool, Failure> {
        let mut earlier = Some(earlier);
        let (Client { node, account, .. }, session) = (&*self.client, &self.client.session());
        while let Some(taken) = with_retries(|| node.take(session, queue, request, account)).await?
        {
            if taken.messages.is_empty() {
                continue;
            }
            if let Some(earlier) = earlier.take() {
                // Nothing renews the lease before the delivery.
                let waited = timeout(limits::LEASE_RENEWAL, earlier).await;
                if !matches!(waited, Ok(Ok(()))) {
                    let leases = taken.messages.into_iter().map(|it| (it.lease, Outcome::Release));
                    node.settle(session, leases.collect()).await?;
                    return waited.unwrap_or(Ok(())).map(|()| false);
                }
            }
            // The count is only a hint, and a slow partition must not use up the lease.
            let counting = timeout(limits::LEASE_RENEWAL, node.count_messages(session, queue));
            let message_count = match counting.await {
                Ok(Ok(counts)) => counts.ready,
                Ok(Err(_)) | Err(_) => 0,
            };
            let method = |message: &Message, delivery_tag, redelivered| {
                let (exchange, routing_key) =
                    (short(&message.exchange), short(&message.routing_key));
                Basic::GetOk(basic::GetOk {
                    delivery_tag,
                    redelivered,
                    exchange,
                    routing_key,
                    message_count,
                })
            };
            let keeper = if no_ack { Keeper::None } else { Keeper::Channel };
            if self.deliveries.deliver(taken, keeper, method).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
