//! Routes the dead letters of a queue through its exchange, and checks that their copies may be stored.

use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_metadata::{DeadExchange, Queue};
use duramen_net::Account;
use duramen_node::find_fresh;
use duramen_queue::DeadCause;
use duramen_record::PlainRecord;
use duramen_topology::names;
use duramen_types::Timestamp;

use super::copies::{Copies, Recipient, Target};
use super::{Queues, owners};
use crate::access::session::Session;
use crate::access::work::Work;
use crate::error::BrokerError;
use crate::exchanges::routing::{Routable, Route, is_delay_queue};

/// A message that leaves its queue.
#[derive(Debug)]
pub struct DeadLetter {
    /// Its record.
    pub record: PlainRecord,
    /// Its position, for a record that has no message id.
    pub id: String,
    /// Why it leaves.
    pub cause: DeadCause,
    /// Whether a worker has had it. Otherwise, a rejection is that of the queue itself.
    pub was_delivered: bool,
}

/// Knows how the messages of exchanges are stored. Every node needs it, even without a listener, because
/// any node may lead a partition.
pub trait ExchangeFormat: std::fmt::Debug + Send + Sync {
    /// Returns the work of decoding a record, and the memory of the result.
    fn cost(&self, record: &PlainRecord) -> (usize, usize);

    /// Addresses a dead letter of a queue with a local name, and notes its death.
    fn open_dead(
        &self,
        letter: &DeadLetter,
        queue: &str,
        to: DeadExchange<'_>,
        now: Timestamp,
    ) -> Box<dyn Envelope>;

    /// Decodes a delayed message that is due.
    fn open_due(&self, record: &PlainRecord) -> Box<dyn Envelope>;
}

/// A decoded message on its way.
pub trait Envelope: Send + Sync {
    /// Returns the local names of the exchanges that route it.
    fn exchanges(&self) -> &[String];

    /// Returns what they compare.
    fn message(&self) -> &dyn Routable;

    /// Returns its record, and those of the queues that get a copy.
    ///
    /// # Errors
    /// Why it cannot be published.
    fn seal(self: Box<Self>, routes: Vec<Route>) -> Result<(PlainRecord, Vec<Recipient>), String>;
}

/// A routed dead letter. Without a recipient it is dropped, as in RabbitMQ.
pub(super) struct Parcel {
    pub(super) record: PlainRecord,
    pub(super) recipients: Vec<(Recipient, Target)>,
}

/// Routes one batch of dead letters.
pub(super) struct Addresser<'a> {
    queues: &'a Queues,
    queue: &'a Queue,
    /// The user that needs the permissions.
    writer: &'a Session,
    work: Work<'a>,
    /// Whether this node has all bindings from before the batch.
    is_fresh: bool,
}

impl<'a> Addresser<'a> {
    pub(super) const fn new(
        queues: &'a Queues,
        queue: &'a Queue,
        writer: &'a Session,
        payer: &'a Session,
    ) -> Self {
        Self { queues, queue, writer, work: Work::new(payer), is_fresh: false }
    }

    #[boxed]
    pub(super) async fn address(&mut self, letter: &DeadLetter) -> Result<Parcel, BrokerError> {
        let queues = self.queues;
        let local = queues.gate.local()?;
        let refused = |rule: &str| BrokerError::invalid("dead letter", rule);
        let format =
            queues.formats.exchanges.ok_or_else(|| refused("this node knows no exchanges"))?;
        let to =
            DeadExchange::of(&self.queue.settings).ok_or_else(|| refused("has no exchange"))?;
        if letter.cause == DeadCause::TooLarge {
            return Err(refused("is too large"));
        }
        let (work, bytes) = format.cost(&letter.record);
        let mut _charge = None;
        if bytes > duramen_net::limits::UNCOUNTED_BYTES {
            self.work.spend(work).await;
            _charge = Some(
                Account::open(&queues.client_memory)
                    .take_now(bytes)
                    .ok_or(BrokerError::Overloaded)?,
            );
        }
        let now = local.host.time().now();
        let envelope = if is_delay_queue(&self.queue.name) {
            format.open_due(&letter.record)
        } else {
            if self.queue.owners.dead_exchange.is_some() {
                owners::authorize_reading(local, self.writer, self.queue)?;
            }
            format.open_dead(letter, names::local(&self.queue.name), to, now)
        };
        let mut routes = self.route(&*envelope).await?;
        if routes.is_empty() && !self.is_fresh {
            find_fresh(local, |_| None::<()>).await?;
            self.is_fresh = true;
            routes = self.route(&*envelope).await?;
        }
        let (record, recipients) = envelope.seal(routes).map_err(|rule| refused(&rule))?;
        let mut parcel =
            Parcel { record: PlainRecord { timestamp: now, ..record }, recipients: Vec::new() };
        for recipient in recipients {
            let target = queues.open_target(self.writer, &recipient)?;
            check_fit(&target, &parcel.record)?;
            parcel.recipients.push((recipient, target));
        }
        Ok(parcel)
    }

    async fn route(&mut self, envelope: &dyn Envelope) -> Result<Vec<Route>, BrokerError> {
        let host = names::host(&self.queue.name);
        let routing = self.queues.exchanges.route(
            &host,
            envelope.exchanges(),
            envelope.message(),
            &mut self.work,
        );
        Ok(routing.await?.unwrap_or_default().routes)
    }
}

fn check_fit(target: &Target, record: &PlainRecord) -> Result<(), BrokerError> {
    let Some(topic) = &target.topic else { return Ok(()) };
    let refused = |rule: &str| {
        Err(BrokerError::invalid("dead letter", format!("{rule} topic {:?}", topic.name)))
    };
    if record.memory_bytes() > topic.config().max_message_bytes as usize {
        return refused("exceeds max.message.bytes of the");
    }
    if record.key.is_none() && topic.compaction().is_some() {
        return refused("has no key for the compacted");
    }
    Ok(())
}

impl Queues {
    /// Returns the session of the user who has set the dead-letter exchange of a queue.
    #[must_use]
    pub fn exchange_owner(&self, queue: &Queue) -> Option<Session> {
        Some(self.gate.owner_session(queue.owners.dead_exchange.as_ref()?).self_metered().into())
    }

    /// Publishes messages to the dead-letter exchange of a queue, if it has one. They need the permissions
    /// of the caller and of the setting's owner. The caller pays for those that it has rejected.
    ///
    /// # Errors
    /// [`BrokerError`]. Some copies may be stored.
    #[boxed]
    pub async fn publish_dead_letters(
        &self,
        session: &Session,
        queue: &Arc<Queue>,
        letters: Vec<DeadLetter>,
    ) -> Result<(), BrokerError> {
        if letters.is_empty() || DeadExchange::of(&queue.settings).is_none() {
            return Ok(());
        }
        let owner = self.exchange_owner(queue).unwrap_or_else(|| session.clone());
        let payer =
            if letters.iter().all(|it| it.cause == DeadCause::Rejected) { session } else { &owner };
        let mut addresser = Addresser::new(self, queue, &owner, payer);
        let mut copies = Copies::default();
        let mut bytes = 0;
        for letter in letters {
            let Parcel { record, recipients } = addresser.address(&letter).await?;
            let recipients: Vec<_> = recipients.into_iter().map(|it| it.0).collect();
            bytes += record.memory_bytes() * recipients.len().max(1);
            self.add_copies(session, &mut copies, record, &recipients)?;
        }
        payer.writes().pay(bytes).await;
        self.store_copies(session, &mut copies, &|| {})
            .await
            .pop()
            .map_or(Ok(()), |(error, _)| Err(error))
    }
}
