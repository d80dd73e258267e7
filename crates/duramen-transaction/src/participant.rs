//! The rules that all participants share: which transactions are open, and which may still begin.

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::ProducerId;
use serde::{Deserialize, Serialize};

use crate::error::TransactionError;
use crate::limits;
use crate::transaction::Transaction;

/// The transactions of one participant. `T` holds the writes of an open transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Participant<T> {
    pub(crate) open: BTreeMap<ProducerId, (Transaction, T)>,
    ended: Ended,
}

impl<T: Default> Participant<T> {
    /// Whether no transaction has ever begun or ended.
    pub(crate) fn is_unused(&self) -> bool {
        self.open.is_empty() && self.ended.numbers.is_empty()
    }

    /// Checks that a transaction is open or may begin.
    pub(crate) fn admit(&self, transaction: &Transaction) -> Result<(), TransactionError> {
        let Transaction { producer, number, .. } = transaction;
        match self.open.get(&producer.id) {
            Some((open, _)) if open == transaction => Ok(()),
            Some((open, _)) if open.number < *number => Err(TransactionError::Busy),
            Some(_) => Err(TransactionError::NotOpen),
            None if self.ended.numbers.get(&producer.id).is_some_and(|it| it.0 >= *number) => {
                Err(TransactionError::NotOpen)
            }
            None if self.open.len() >= limits::OPEN_MAX => Err(TransactionError::Full),
            None => Ok(()),
        }
    }

    /// Begins a transaction unless it is open, and returns its writes.
    pub(crate) fn begin(&mut self, transaction: &Transaction) -> Result<&mut T, TransactionError> {
        self.admit(transaction)?;
        let entry = self.open.entry(transaction.producer.id);
        Ok(&mut entry.or_insert_with(|| (transaction.clone(), T::default())).1)
    }

    /// Returns the writes of a transaction if it is open.
    pub(crate) fn writes(&self, transaction: &Transaction) -> Option<&T> {
        let open = self.open.get(&transaction.producer.id);
        open.filter(|(open, _)| open == transaction).map(|(_, writes)| writes)
    }

    /// Ends a transaction, so that it cannot begin later. Returns its writes if it was open.
    pub(crate) fn end(&mut self, transaction: &Transaction) -> Option<T> {
        self.ended.insert(transaction.producer.id, transaction.number);
        self.writes(transaction)?;
        self.open.remove(&transaction.producer.id).map(|(_, writes)| writes)
    }
}

/// The highest ended number of the producers that have ended a transaction most recently.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "BTreeMap<ProducerId, (u64, u64)>")]
struct Ended {
    /// The number and the position in `order`.
    numbers: BTreeMap<ProducerId, (u64, u64)>,
    order: BTreeSet<(u64, ProducerId)>,
}

impl Ended {
    fn insert(&mut self, producer: ProducerId, mut number: u64) {
        let position = self.order.last().map_or(0, |(last, _)| last.saturating_add(1));
        if let Some((known, position)) = self.numbers.get(&producer) {
            number = number.max(*known);
            self.order.remove(&(*position, producer));
        }
        self.numbers.insert(producer, (number, position));
        self.order.insert((position, producer));
        if self.numbers.len() > limits::ENDED_MAX
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.numbers.remove(&oldest);
        }
    }
}

impl Serialize for Ended {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.numbers.serialize(to)
    }
}

impl From<BTreeMap<ProducerId, (u64, u64)>> for Ended {
    fn from(numbers: BTreeMap<ProducerId, (u64, u64)>) -> Self {
        let order =
            numbers.iter().map(|(producer, (_, position))| (*position, *producer)).collect();
        Self { numbers, order }
    }
}
