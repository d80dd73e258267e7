//! Delays the command that finishes a transaction, so that it shares a round with the first command
//! of the next one. If it is lost, the verdict is sent again.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use duramen_env::panics::lock;
use duramen_transaction::{Action, TransactionalId};

use super::shard::Shard;
use crate::limits;

/// For each id, the transaction whose participants have just stored its verdict.
#[derive(Debug, Default)]
pub(crate) struct Unfinished(Mutex<BTreeMap<TransactionalId, Concluded>>);

#[derive(Clone, Copy, Debug)]
struct Concluded {
    number: u64,
    is_proposed: bool,
}

impl Unfinished {
    pub(crate) fn contains(&self, id: &TransactionalId, number: u64) -> bool {
        lock(&self.0).get(id).is_some_and(|it| it.number == number)
    }

    /// Returns the transaction that must be finished before the next command of an id.
    pub(super) fn due(&self, id: &TransactionalId) -> Option<u64> {
        lock(&self.0).get(id).filter(|it| !it.is_proposed).map(|it| it.number)
    }

    pub(super) fn note_proposed(&self, id: &TransactionalId, number: u64) {
        if let Some(concluded) = lock(&self.0).get_mut(id).filter(|it| it.number == number) {
            concluded.is_proposed = true;
        }
    }

    fn insert(&self, id: &TransactionalId, number: u64) {
        let mut all = lock(&self.0);
        if all.get(id).is_none_or(|it| it.number < number) {
            all.insert(id.clone(), Concluded { number, is_proposed: false });
        }
    }

    fn remove(&self, id: &TransactionalId, number: u64) {
        let mut all = lock(&self.0);
        if all.get(id).is_some_and(|it| it.number == number) {
            all.remove(id);
        }
    }
}

impl Shard {
    /// Finishes a transaction with the next command of its id, or by itself soon.
    pub(crate) fn finish_soon(self: &Arc<Self>, id: &TransactionalId, number: u64) {
        self.unfinished.insert(id, number);
        let shard = Arc::clone(self);
        let id = id.clone();
        let finishing = async move {
            tokio::time::sleep(limits::TRANSACTION_FINISH_DELAY).await;
            if shard.decided(&id) == Some(number) {
                // The sweep repeats it after an error.
                drop(shard.coordinate(&id, Action::Finish(number)).await);
            }
            shard.unfinished.remove(&id, number);
        };
        self.env.tasks.request("transaction-finish", finishing).detach();
    }

    /// Returns the number of an id's transaction if it has a verdict, but has not finished.
    pub(crate) fn decided(&self, id: &TransactionalId) -> Option<u64> {
        let state = self.state();
        let ongoing = state.coordinator().session(id)?.ongoing.as_ref()?;
        ongoing.verdict.map(|_| ongoing.transaction.number)
    }
}
