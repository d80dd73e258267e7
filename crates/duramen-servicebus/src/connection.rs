//! Serves one connection: reads its frames, and passes them to its links.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use duramen_env::TaskHandle;
use duramen_env::panics::lock;
use duramen_net::Opened;
use duramen_net::limits::AUTHENTICATION_TIMEOUT;
use fe2o3_amqp_types::definitions::Role;
use fe2o3_amqp_types::messaging::DeliveryState;
use fe2o3_amqp_types::performatives::{Attach, Close, Disposition, Performative};
use tokio::io::AsyncRead;
use tokio::sync::watch;
use tokio::task::coop::consume_budget;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use crate::client::Client;
use crate::client::channel::Channel;
use crate::error::{Condition, Failure};
use crate::format::{self, Budget, Frames, Layer};
use crate::link::Inlet;
use crate::login::Grant;
use crate::node::Node;
use crate::settle::{self, lock_lost};
use crate::{handshake, limits, memory};

/// Serves a connection until the client closes it, an error occurs, or the node stops.
pub(crate) async fn serve(
    node: Arc<Node>,
    opened: Opened,
    mut stopping: watch::Receiver<bool>,
) -> Result<(), Failure> {
    let (input, mut output) = tokio::io::split(opened.connection);
    let mut frames = Frames::new(input);
    let opening = timeout(
        AUTHENTICATION_TIMEOUT,
        handshake::run(&node, &opened.remote, opened.start, &mut frames, &mut output),
    );
    let (open, session) = tokio::select! {
        biased;
        _ = stopping.wait_for(|stop| *stop) => return Ok(()),
        agreed = opening => agreed.map_err(std::io::Error::from)??,
    };
    let host = crate::rabbit::host(open.hostname.as_deref());
    let client = Arc::new(Client::new(node, opened.remote, host, open.max_frame_size.0));
    if session.require_identity().is_ok() {
        lock(&client.logins).add(&client.node, "", Grant::unlimited(session))?;
    }
    let patience = open
        .idle_time_out
        .filter(|it| *it > 0)
        .map_or(limits::IDLE_TIME, |it| Duration::from_millis(it.into()));
    drop(open);
    let (writing, heartbeat) = (Arc::clone(&client), limits::HEARTBEAT_MIN.max(patience / 3));
    let writer = client
        .node
        .env
        .tasks
        .request("amqp1-writer", async move { writing.outbox.write(output, heartbeat).await });
    let mut reader = Reader {
        client: &client,
        channels: BTreeMap::new(),
        links: BTreeMap::new(),
        detached: BTreeSet::new(),
        tasks: Vec::new(),
        unpaid: 0,
    };
    let stalled = || Condition::Forced.because("the client uses memory that others need");
    let ended = tokio::select! {
        biased;
        _ = stopping.wait_for(|stop| *stop) => Err(Condition::Forced.because("the node is stopping")),
        reason = client.node.broker.until_clients_should_move() => Err(Condition::Forced.because(reason)),
        () = client.requests.must_close() => Err(stalled()),
        () = client.responses.must_close() => Err(stalled()),
        () = client.decoded.must_close() => Err(stalled()),
        failure = client.outbox.overflowed() => Err(failure),
        failure = logged_out(&client) => Err(failure),
        ended = Box::pin(reader.run(&mut frames)) => ended,
    };
    drop(timeout(limits::CLOSE_WAIT, reader.finish()).await);
    client.outbox.send(0, &Close { error: ended.as_ref().err().map(Failure::to_wire) }, &[]);
    client.outbox.close();
    drop(timeout(limits::WAIT_SLICE, writer.finished()).await);
    // Closing a socket with unread input could destroy the last frames.
    drop(
        timeout(limits::WAIT_SLICE, tokio::io::copy(&mut frames.input, &mut tokio::io::sink()))
            .await,
    );
    ended
}

/// Completes when the last login has ended. Meanwhile, it rolls old transactions back.
async fn logged_out(client: &Client) -> Failure {
    while !lock(&client.logins).have_ended(client.node.env.clock.now()) {
        sleep(limits::CHECK_INTERVAL).await;
        lock(&client.transactions).expire();
    }
    Condition::Forced.because("all tokens of the connection have expired or were withdrawn")
}

fn misplaced(what: &str) -> Failure {
    Condition::NotAllowed.because(format!("{what} is not open, or was opened twice"))
}

struct Reader<'a> {
    client: &'a Arc<Client>,
    channels: BTreeMap<u16, Arc<Channel>>,
    /// By their channel and the client's handle.
    links: BTreeMap<(u16, u32), Inlet>,
    /// The channels and ids of the deliveries that the client's last `detach` has left unsettled.
    detached: BTreeSet<(u16, u32)>,
    /// A link finishes its work after its inlet was dropped.
    tasks: Vec<TaskHandle<()>>,
    /// The work for large performatives since the last slice.
    unpaid: usize,
}

impl Reader<'_> {
    /// Returns successfully when the client closes the connection.
    async fn run(&mut self, frames: &mut Frames<impl AsyncRead + Unpin>) -> Result<(), Failure> {
        loop {
            // Messages stop far earlier, so that a client can always write while it does not read.
            let reading = async {
                self.client.outbox.below(2 * limits::UNWRITTEN_BYTES).await;
                frames.next(Layer::Amqp).await
            };
            let (number, mut body) = timeout(limits::IDLE_TIME, reading)
                .await
                .map_err(|_| Condition::Forced.because("the connection was idle"))??;
            if body.is_empty() {
                continue;
            }
            let is_stranger = self.client.is_stranger();
            let values_max =
                if is_stranger { limits::CONTROL_VALUES_MAX } else { limits::FRAME_VALUES_MAX };
            let mut budget = Budget::new(values_max);
            let performative =
                format::performative(&body.split_to(format::length(&body)?), &mut budget)?;
            let bytes = budget.memory_bytes();
            // The reader may wait with the performative. An ordinary one is smaller than its buffer.
            let is_large = bytes > limits::FRAME_BYTES_MAX as usize;
            let charge = is_large.then(|| self.client.node.charge(bytes)).transpose()?;
            match performative {
                Performative::Close(_) => return Ok(()),
                Performative::Begin(_) if self.channels.len() >= limits::LINKS_MAX.into() => {
                    return Err(Condition::Limit.because("the connection has too many channels"));
                }
                Performative::Begin(begin) if !self.channels.contains_key(&number) => {
                    self.client.check_room(limits::ENTRY_BYTES)?;
                    let charge = self.client.node.charge(limits::ENTRY_BYTES)?;
                    self.channels
                        .insert(number, Channel::begin(self.client, number, &begin, charge));
                }
                performative => self.pass(number, performative, body).await?,
            }
            drop(charge);
            if is_large {
                self.pay(memory::work_of(bytes)).await;
            }
            consume_budget().await;
        }
    }

    async fn pay(&mut self, work: usize) {
        let payer = lock(&self.client.logins).payer();
        match payer {
            Some(payer) => {
                self.unpaid = self.client.node.pay_slices(&payer, self.unpaid + work).await
            }
            None => yield_now().await,
        }
    }

    fn links_max(&self) -> usize {
        if self.client.is_stranger() {
            limits::LINKS_BEFORE_LOGIN
        } else {
            limits::LINKS_MAX.into()
        }
    }

    async fn pass(
        &mut self,
        number: u16,
        performative: Performative,
        payload: Bytes,
    ) -> Result<(), Failure> {
        let channel =
            Arc::clone(self.channels.get(&number).ok_or_else(|| misplaced("the channel"))?);
        match performative {
            Performative::Attach(attach) => self.attach(&channel, attach)?,
            Performative::Flow(flow) => {
                channel.take_window(&flow);
                match flow.handle.as_ref().and_then(|it| self.links.get(&(number, it.0))) {
                    Some(link) => link.flow(&flow),
                    None if flow.echo => channel.flow(None),
                    None => {}
                }
            }
            Performative::Transfer(transfer) => {
                channel.count_incoming();
                self.links
                    .get_mut(&(number, transfer.handle.0))
                    .ok_or_else(|| misplaced("the link"))?
                    .transfer(transfer, &payload)
                    .await?;
            }
            Performative::Disposition(it) if it.role == Role::Receiver => {
                self.dispose(&channel, it).await
            }
            Performative::Disposition(_) => {}
            Performative::Detach(detach) => {
                if let Some(link) = self.links.remove(&(number, detach.handle.0)) {
                    self.detached = link.detach(detach.closed);
                }
            }
            Performative::End(_) => {
                channel.end();
                self.channels.remove(&number);
                self.detached.retain(|(channel, _)| *channel != number);
                self.links.extract_if((number, 0)..=(number, u32::MAX), |_, _| true).for_each(drop);
            }
            Performative::Open(_) | Performative::Begin(_) | Performative::Close(_) => {
                return Err(misplaced("the channel"));
            }
        }
        Ok(())
    }

    fn attach(&mut self, channel: &Arc<Channel>, attach: Attach) -> Result<(), Failure> {
        let key = (channel.number, attach.handle.0);
        if self.links.contains_key(&key) {
            return Err(misplaced("the link"));
        }
        // A search at each attachment would take quadratic time.
        if self.tasks.len() >= self.links_max().min(2 * self.links.len()) {
            self.tasks.retain(|task| !task.is_finished());
        }
        if self.tasks.len().max(self.links.len()) >= self.links_max() {
            return Err(Condition::Limit.because("the connection has too many links"));
        }
        let (inlet, task) = Inlet::attach(channel, attach)?;
        self.links.insert(key, inlet);
        self.tasks.push(task);
        Ok(())
    }

    async fn dispose(&mut self, channel: &Channel, it: Disposition) {
        if !it.settled && it.state.as_ref().is_none_or(|state| state.is_received()) {
            return;
        }
        let (number, last) = (channel.number, it.last.unwrap_or(it.first));
        let ranges = if it.first <= last {
            [Some((it.first, last)), None]
        } else {
            [Some((it.first, u32::MAX)), Some((0, last))]
        };
        let mut found = Vec::new();
        for (first, last) in ranges.into_iter().flatten() {
            found.extend(
                lock(&self.client.unsettled)
                    .extract_if((number, first)..=(number, last), |_, _| true),
            );
        }
        if let Some(DeliveryState::TransactionalState(state)) = &it.state
            && found.len() <= last.wrapping_sub(it.first) as usize
        {
            lock(&self.client.transactions).fail(&state.txn_id, &lock_lost(false));
        }
        // Its lock is still valid. The answer to its `detach` makes the client settle by the lock token.
        if found.is_empty() && self.detached.contains(&(number, it.first)) {
            return;
        }
        if found.is_empty() && !it.settled {
            return channel.send(&Disposition {
                role: Role::Sender,
                settled: true,
                state: Some(lock_lost(false).rejected()),
                ..it
            });
        }
        let outcome =
            settle::outcome(it.state.as_ref(), self.client.has_sent_token.load(Ordering::Relaxed));
        for ((_, id), (handle, receipt)) in found {
            if let Some(link) = self.links.get(&(number, handle)) {
                link.dispose(
                    (!it.settled).then_some(id),
                    receipt,
                    outcome.clone(),
                    it.state.as_ref(),
                )
                .await;
            }
            if outcome.bytes() > limits::ENTRY_BYTES {
                self.pay(outcome.bytes()).await;
            }
            consume_budget().await;
        }
    }

    /// Waits until the links have stored, settled and released what they have.
    async fn finish(self) {
        drop(self.links);
        for task in self.tasks {
            drop(task.finished().await);
        }
    }
}
