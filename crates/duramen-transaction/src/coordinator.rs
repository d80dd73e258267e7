//! The replicated state of a coordinator: the producer and the transaction of each transactional id.

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::{ProducerEpoch, ProducerId, Timestamp, TopicPartition};
use serde::{Deserialize, Serialize};

use crate::error::TransactionError;
use crate::limits::{self, RETIRED_EPOCH};
use crate::transaction::{Producer, Transaction, TransactionalId, Verdict};

/// A command for one transactional id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Fences the current producer, aborts its open transaction, and returns the next producer.
    Init {
        /// The timeout of each transaction in milliseconds.
        timeout_ms: u32,
        /// The caller's producer, if it only wants a new epoch (KIP-360).
        expected: Option<Producer>,
        /// An unused producer id.
        spare: ProducerId,
    },
    /// Adds participants, and opens a transaction if there is none.
    Add {
        /// The caller.
        producer: Producer,
        /// Partitions of topics and shards of groups.
        participants: Vec<TopicPartition>,
    },
    /// Stores the verdict of the open transaction.
    End {
        /// The caller.
        producer: Producer,
        /// The verdict.
        verdict: Verdict,
        /// Whether the producer continues with a new epoch (version 2 of KIP-890).
        renews: bool,
        /// An unused producer id; see [`Session::is_last_epoch`].
        spare: Option<ProducerId>,
    },
    /// Aborts the transaction with this number if it is open, and fences its producer.
    Abort(u64),
    /// Records that all participants have stored the verdict of the transaction with this number.
    Finish(u64),
    /// Returns the verdict of a transaction that a participant has begun. This is a command, because
    /// a replaced leader could take a new transaction for a finished one.
    Inquire(Producer, u64),
    /// Starts the next epoch and opens a transaction in it, unless the last one has not finished.
    /// Needs feature level 6.
    Open {
        /// The timeout of the transaction in milliseconds.
        timeout_ms: u32,
        /// An unused producer id; see [`Coordinator::needs_spare`].
        spare: Option<ProducerId>,
        /// All partitions of the transaction.
        participants: Vec<TopicPartition>,
    },
}

/// The result of an [`Action`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The producer with which the caller continues.
    Producer(Producer),
    /// The open transaction.
    Open(Transaction),
    /// The verdict of a transaction.
    Decided(Verdict),
    /// The action has no further result.
    Done,
}

/// A transaction that has not finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ongoing {
    /// The transaction.
    pub transaction: Transaction,
    /// When the first participant was added.
    pub started_at: Timestamp,
    /// Partitions of topics and shards of groups.
    pub participants: BTreeSet<TopicPartition>,
    /// The verdict; `None` while the transaction is open.
    pub verdict: Option<Verdict>,
}

/// The state of one transactional id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The only producer that may open a transaction.
    pub producer: Producer,
    /// The timeout of each transaction in milliseconds.
    pub timeout_ms: u32,
    /// The transaction that has not finished.
    pub ongoing: Option<Ongoing>,
    /// The last transaction with a verdict.
    last: Option<(Producer, u64, Verdict)>,
    /// The producer that may not know yet that `producer` is its successor, and the verdict that
    /// ended its epoch. Its retries get the same reply until the next transaction opens.
    previous: Option<(Producer, Verdict)>,
    used_at: Timestamp,
}

impl Session {
    /// Whether the next epoch needs a new producer id.
    #[must_use]
    pub const fn is_last_epoch(&self) -> bool {
        self.producer.epoch.get() >= RETIRED_EPOCH - 1
    }

    /// The verdict of the last transaction that has one.
    #[must_use]
    pub fn last_verdict(&self) -> Option<Verdict> {
        self.last.map(|(_, _, verdict)| verdict)
    }

    /// Whether the open transaction has exceeded its timeout. A start in the far future was written
    /// with a wrong clock, and counts as well.
    #[must_use]
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.open().is_some_and(|Ongoing { started_at, .. }| {
            now.millis_since(*started_at).max(started_at.millis_since(now)) > self.timeout_ms.into()
        })
    }

    /// The open transaction.
    #[must_use]
    pub fn open(&self) -> Option<&Ongoing> {
        self.ongoing.as_ref().filter(|it| it.verdict.is_none())
    }

    fn check(&self, producer: Producer) -> Result<(), TransactionError> {
        if producer == self.producer && producer.epoch.get() < RETIRED_EPOCH {
            return Ok(());
        }
        let is_known = producer.id == self.producer.id
            || self.previous.is_some_and(|(previous, _)| previous.id == producer.id);
        Err(if is_known { TransactionError::Fenced } else { TransactionError::UnknownId })
    }

    /// Stores the verdict if a transaction is open.
    fn decide(&mut self, verdict: Verdict) {
        if let Some(open) = self.ongoing.as_mut().filter(|it| it.verdict.is_none()) {
            open.verdict = Some(verdict);
            self.last = Some((open.transaction.producer, open.transaction.number, verdict));
        }
    }

    /// Returns the producer after the current one.
    fn successor(&self, spare: Option<ProducerId>) -> Result<Producer, TransactionError> {
        if self.is_last_epoch() {
            let id = spare.ok_or(TransactionError::Busy)?;
            return Ok(Producer { id, epoch: ProducerEpoch::ZERO });
        }
        Ok(Producer { epoch: ProducerEpoch::new(self.producer.epoch.get() + 1), ..self.producer })
    }

    /// Answers the retry of a call that has ended an epoch.
    fn repeat(&mut self, spare: Option<ProducerId>) -> Result<Reply, TransactionError> {
        if self.producer.epoch.get() >= RETIRED_EPOCH {
            self.producer = self.successor(spare)?;
        }
        Ok(Reply::Producer(self.producer))
    }

    fn init(
        &mut self,
        expected: Option<Producer>,
        spare: ProducerId,
    ) -> Result<Reply, TransactionError> {
        if let Some(expected) = expected {
            if self.previous.is_some_and(|(previous, _)| previous == expected) {
                return self.repeat(Some(spare));
            }
            self.check(expected).map_err(|_| TransactionError::Fenced)?;
        }
        self.producer = self.successor(Some(spare))?;
        self.previous = expected.map(|expected| (expected, Verdict::Abort));
        self.decide(Verdict::Abort);
        Ok(Reply::Producer(self.producer))
    }

    fn end(
        &mut self,
        (producer, verdict): (Producer, Verdict),
        renews: bool,
        spare: Option<ProducerId>,
    ) -> Result<Reply, TransactionError> {
        if self.previous == Some((producer, verdict)) {
            return self.repeat(spare);
        }
        self.check(producer)?;
        if self.open().is_none() {
            // Without a new epoch, this may be a retry, which must not contradict the verdict.
            let last = self.last.filter(|(last, ..)| !renews && *last == producer);
            if verdict != last.map_or(Verdict::Abort, |(.., verdict)| verdict) {
                return Err(TransactionError::NotOpen);
            }
        }
        if renews {
            self.producer = self.successor(spare)?;
            self.previous = Some((producer, verdict));
        }
        self.decide(verdict);
        Ok(Reply::Producer(self.producer))
    }

    fn abort(&mut self, number: u64) -> Result<Reply, TransactionError> {
        if self.last.is_some_and(|(_, last, verdict)| (last, verdict) == (number, Verdict::Abort)) {
            return Ok(Reply::Done);
        }
        self.open()
            .filter(|it| it.transaction.number == number)
            .ok_or(TransactionError::NotOpen)?;
        self.previous = Some((self.producer, Verdict::Abort));
        let epoch = self.producer.epoch.get().saturating_add(1).min(RETIRED_EPOCH);
        self.producer.epoch = ProducerEpoch::new(epoch);
        self.decide(Verdict::Abort);
        Ok(Reply::Done)
    }

    fn participants(&self) -> usize {
        self.ongoing.as_ref().map_or(0, |it| it.participants.len())
    }
}

/// The transactional ids of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "(u64, BTreeMap<TransactionalId, Session>)")]
pub struct Coordinator {
    last_number: u64,
    sessions: BTreeMap<TransactionalId, Session>,
    /// The ids with an ongoing transaction.
    active: BTreeSet<TransactionalId>,
    /// All other ids, ordered by their last use.
    idle: BTreeSet<(Timestamp, TransactionalId)>,
    /// The number of participants of all ongoing transactions.
    participants: usize,
}

impl Serialize for Coordinator {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        (self.last_number, &self.sessions).serialize(to)
    }
}

impl From<(u64, BTreeMap<TransactionalId, Session>)> for Coordinator {
    fn from((last_number, sessions): (u64, BTreeMap<TransactionalId, Session>)) -> Self {
        let mut coordinator = Self { last_number, ..Self::default() };
        sessions.into_iter().for_each(|(id, session)| coordinator.insert(id, session));
        coordinator
    }
}

impl Coordinator {
    /// Executes a committed command. `now` is the time in the command.
    ///
    /// # Errors
    /// [`TransactionError`]; the state is unchanged.
    pub fn apply(
        &mut self,
        id: &TransactionalId,
        action: &Action,
        now: Timestamp,
    ) -> Result<Reply, TransactionError> {
        if let Action::Init { timeout_ms, .. } | Action::Open { timeout_ms, .. } = action
            && !(1..=limits::TIMEOUT_MS_MAX).contains(timeout_ms)
        {
            return Err(TransactionError::BadTimeout);
        }
        if let Action::Open { participants, .. } = action {
            self.check_room(participants.len())?;
        }
        let Some(mut session) = self.remove(id) else { return self.create(id, action, now) };
        let reply = match *action {
            Action::Init { timeout_ms, expected, spare } => {
                session.init(expected, spare).inspect(|_| session.timeout_ms = timeout_ms)
            }
            Action::Add { producer, ref participants } => {
                self.add((id, &mut session), producer, participants, now)
            }
            Action::End { producer, verdict, renews, spare } => {
                session.end((producer, verdict), renews, spare)
            }
            Action::Abort(number) => session.abort(number),
            Action::Finish(number) => {
                session
                    .ongoing
                    .take_if(|it| it.transaction.number == number && it.verdict.is_some());
                Ok(Reply::Done)
            }
            Action::Inquire(producer, number) => Ok(inquire(&session, producer, number)),
            Action::Open { .. } if session.ongoing.is_some() => Err(TransactionError::Busy),
            Action::Open { timeout_ms, spare, ref participants } => {
                session.successor(spare).and_then(|producer| {
                    (session.producer, session.timeout_ms) = (producer, timeout_ms);
                    self.add((id, &mut session), producer, participants, now)
                })
            }
        };
        if reply.is_ok() {
            session.used_at = now;
        }
        self.insert(id.clone(), session);
        reply
    }

    /// Executes a command for an unknown id.
    fn create(
        &mut self,
        id: &TransactionalId,
        action: &Action,
        now: Timestamp,
    ) -> Result<Reply, TransactionError> {
        let (timeout_ms, expected, spare) = match *action {
            Action::Init { timeout_ms, expected, spare } => (timeout_ms, expected, spare),
            Action::Open { timeout_ms, spare, .. } => {
                (timeout_ms, None, spare.ok_or(TransactionError::Busy)?)
            }
            Action::Inquire(..) => return Ok(Reply::Decided(Verdict::Abort)),
            _ => return Err(TransactionError::UnknownId),
        };
        // Each new id removes up to two unused ones, so the table shrinks without a timer.
        for _ in 0..2 {
            let is_full = self.sessions.len() >= limits::IDS_MAX;
            let kept_ms = if is_full { limits::TIMEOUT_MS_MAX.into() } else { limits::ID_KEPT_MS };
            let oldest = self.idle.first().filter(|(at, _)| now.millis_since(*at) >= kept_ms);
            if let Some((_, unused)) = oldest.cloned() {
                self.remove(&unused);
            }
        }
        if self.sessions.len() >= limits::IDS_MAX {
            return Err(TransactionError::Full);
        }
        let producer = Producer { id: spare, epoch: ProducerEpoch::ZERO };
        let previous = expected.map(|expected| (expected, Verdict::Abort));
        let session =
            Session { producer, timeout_ms, ongoing: None, last: None, previous, used_at: now };
        self.insert(id.clone(), session);
        match action {
            Action::Open { .. } => self.apply(id, action, now),
            _ => Ok(Reply::Producer(producer)),
        }
    }

    /// Adds participants to a session that is not in the table at the moment.
    fn add(
        &mut self,
        (id, session): (&TransactionalId, &mut Session),
        producer: Producer,
        added: &[TopicPartition],
        now: Timestamp,
    ) -> Result<Reply, TransactionError> {
        session.check(producer)?;
        if session.ongoing.is_some() && session.open().is_none() {
            return Err(TransactionError::Busy);
        }
        let is_new = |it: &_| session.open().is_none_or(|open| !open.participants.contains(it));
        let added: BTreeSet<_> = added.iter().copied().filter(is_new).collect();
        self.check_room(session.participants() + added.len())?;
        session.previous = None;
        let open = session.ongoing.get_or_insert_with(|| {
            self.last_number = self.last_number.saturating_add(1);
            let transaction = Transaction { id: id.clone(), producer, number: self.last_number };
            Ongoing { transaction, started_at: now, participants: BTreeSet::new(), verdict: None }
        });
        open.participants.extend(added);
        Ok(Reply::Open(open.transaction.clone()))
    }

    /// Checks that there is room for another transaction with this many participants.
    const fn check_room(&self, count: usize) -> Result<(), TransactionError> {
        if count > limits::PARTICIPANTS_MAX {
            return Err(TransactionError::TooLarge);
        }
        if self.participants + count > limits::SHARD_PARTICIPANTS_MAX {
            return Err(TransactionError::Full);
        }
        Ok(())
    }

    /// Whether [`Action::Open`] needs an unused producer id.
    #[must_use]
    pub fn needs_spare(&self, id: &TransactionalId) -> bool {
        self.sessions.get(id).is_none_or(Session::is_last_epoch)
    }

    /// Aborts all open transactions and retires all producer ids. After a recovery, participants may
    /// have lost writes, and may know epochs and numbers that the coordinator has lost.
    pub fn fence_all(&mut self) {
        for session in self.sessions.values_mut() {
            session.decide(Verdict::Abort);
            session.producer.epoch = ProducerEpoch::new(RETIRED_EPOCH);
            session.previous = None;
        }
    }

    /// Returns the producer's open transaction if it includes all these participants.
    ///
    /// # Errors
    /// [`TransactionError::NotOpen`] otherwise, or another error if the producer is not current.
    pub fn verify(
        &self,
        id: &TransactionalId,
        producer: Producer,
        participants: &[TopicPartition],
    ) -> Result<&Transaction, TransactionError> {
        let session = self.sessions.get(id).ok_or(TransactionError::UnknownId)?;
        session.check(producer)?;
        let has_all = |it: &&Ongoing| participants.iter().all(|one| it.participants.contains(one));
        session.open().filter(has_all).map(|it| &it.transaction).ok_or(TransactionError::NotOpen)
    }

    /// Returns the state of a transactional id.
    #[must_use]
    pub fn session(&self, id: &TransactionalId) -> Option<&Session> {
        self.sessions.get(id)
    }

    /// Returns all transactional ids in their order.
    pub fn sessions(&self) -> impl ExactSizeIterator<Item = (&TransactionalId, &Session)> {
        self.sessions.iter()
    }

    /// Returns the transactions that have not finished.
    pub fn ongoing(&self) -> impl Iterator<Item = (&Session, &Ongoing)> {
        let sessions = self.active.iter().filter_map(|id| self.sessions.get(id));
        sessions.filter_map(|session| Some((session, session.ongoing.as_ref()?)))
    }

    fn insert(&mut self, id: TransactionalId, session: Session) {
        self.participants += session.participants();
        match session.ongoing {
            Some(_) => self.active.insert(id.clone()),
            None => self.idle.insert((session.used_at, id.clone())),
        };
        self.sessions.insert(id, session);
    }

    fn remove(&mut self, id: &TransactionalId) -> Option<Session> {
        let (id, session) = self.sessions.remove_entry(id)?;
        self.participants -= session.participants();
        self.active.remove(&id);
        self.idle.remove(&(session.used_at, id));
        Some(session)
    }
}

/// A transaction that the coordinator no longer knows has finished in all of its participants. What
/// a participant has begun under that number since then was never committed.
fn inquire(session: &Session, producer: Producer, number: u64) -> Reply {
    let open = session.open().map(|it| &it.transaction);
    if let Some(open) = open.filter(|it| (it.producer, it.number) == (producer, number)) {
        return Reply::Open(open.clone());
    }
    let last = session.last.filter(|last| (last.0, last.1) == (producer, number));
    Reply::Decided(last.map_or(Verdict::Abort, |(.., verdict)| verdict))
}
