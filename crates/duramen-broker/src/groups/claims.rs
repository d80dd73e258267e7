//! The work for a transactional id that only one call may do at a time, such as a commit with outputs.

use std::collections::BTreeSet;
use std::sync::Mutex;

use duramen_env::panics::lock;
use duramen_transaction::TransactionalId;

/// The transactional ids that running calls use in a shard.
#[derive(Debug, Default)]
pub(crate) struct Claims(Mutex<BTreeSet<TransactionalId>>);

pub(crate) struct Claim<'a>(&'a Claims, &'a TransactionalId);

impl Claims {
    pub(crate) fn claim<'a>(&'a self, id: &'a TransactionalId) -> Option<Claim<'a>> {
        let is_free = lock(&self.0).insert(id.clone());
        is_free.then(|| Claim(self, id))
    }

    /// Whether the id belongs to a group, and no call uses it.
    pub(crate) fn is_abandoned(&self, id: &TransactionalId) -> bool {
        id.group().is_some() && !lock(&self.0).contains(id)
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        lock(&self.0.0).remove(self.1);
    }
}
