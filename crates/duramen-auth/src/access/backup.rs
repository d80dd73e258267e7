//! Copies users, keys, ACLs and quotas to another cluster, as changes that only add.
//!
//! The cluster's secret stays behind, and so do the keys that are derived from it.

use std::collections::BTreeSet;

use super::{Access, Change};
use crate::acl::Permission;
use crate::error::AccessError;
use crate::limits::EXPORTED_ACLS;

impl Access {
    /// Returns the changes that rebuild this state. None of them allows more than the whole state
    /// does, provided that they are applied in order: denials are first.
    pub fn export(&self) -> impl Iterator<Item = Change> {
        let with = |permission| self.acls.iter().filter(move |acl| acl.permission == permission);
        let mut rules = with(Permission::Deny).chain(with(Permission::Allow));
        let acls = std::iter::from_fn(move || {
            let some: BTreeSet<_> = rules.by_ref().take(EXPORTED_ACLS).cloned().collect();
            (!some.is_empty()).then_some(Change::AddAcls(some))
        });
        let users = self.users.iter().map(|(name, user)| Change::CreateUser {
            name: name.clone(),
            user: user.clone(),
            setup_token: None,
        });
        let keys = self.keys.iter().filter(|(_, key)| !key.is_signing);
        let keys = keys.map(|(id, key)| Change::CreateKey(*id, key.clone()));
        let quotas = self.quotas.iter().map(|((kind, entity), rate)| {
            Change::SetQuotas(entity.clone(), [(*kind, Some(*rate))].into())
        });
        acls.chain(users).chain(keys).chain(quotas)
    }

    /// Whether an exported change would replace a different user, key or quota.
    #[must_use]
    pub fn conflicts_with(&self, change: &Change) -> bool {
        match change {
            Change::CreateUser { name, user, .. } => {
                self.users.get(name).is_some_and(|own| own != user)
            }
            Change::CreateKey(id, key) => self.keys.get(id).is_some_and(|own| own != key),
            Change::SetQuotas(entity, rates) => rates.iter().any(|(kind, rate)| {
                self.quotas.get(&(*kind, entity.clone())).is_some_and(|own| Some(*own) != *rate)
            }),
            _ => false,
        }
    }
}

impl Change {
    /// Decodes a change of [`Access::export`].
    ///
    /// # Errors
    /// [`AccessError::Malformed`], also for a change that no export contains.
    pub fn decode_exported(bytes: &[u8]) -> Result<Self, AccessError> {
        let change = Self::decode(bytes)?;
        let is_exported = match &change {
            Self::AddAcls(acls) => (1..=EXPORTED_ACLS).contains(&acls.len()),
            Self::CreateUser { user, setup_token: None, .. } => user
                .verifiers
                .iter()
                .all(|(kind, it)| it.mechanism() == *kind && it.is_well_formed()),
            Self::CreateKey(_, key) => !key.is_signing,
            Self::SetQuotas(_, rates) => rates.len() == 1 && rates.values().all(Option::is_some),
            _ => false,
        };
        is_exported.then_some(change).ok_or(AccessError::Malformed)
    }
}
