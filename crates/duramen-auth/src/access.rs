//! The replicated users, keys, ACLs and quotas, and the decisions that follow from them.

mod backup;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::net::IpAddr;

use duramen_types::Timestamp;
use serde::{Deserialize, Serialize};

use crate::acl::{ANY, Acl, Acls, Operation, Pattern, Permission, Resource, ResourceKind};
use crate::error::AccessError;
use crate::identity::{Identity, Proof, check_user_name};
use crate::key::{ApiKey, KeyId};
use crate::limits::{ACLS_MAX, KEYS_MAX, QUOTAS_MAX, SETUP_TOKENS_MAX, USERS_MAX};
use crate::quota::{QuotaEntity, QuotaKind, Quotas};
use crate::scram::{Mechanism, Verifier};
use crate::secret::{Digest, Secret};

/// A stored user. A name from a certificate or a JWT needs no stored user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// Whether the user may do everything, regardless of the ACLs.
    pub is_admin: bool,
    /// The verifiers of the password; empty if there is none.
    pub verifiers: BTreeMap<Mechanism, Verifier>,
    /// When the user was created.
    pub created_at: Timestamp,
}

/// A command. Repeating one is harmless. The order of the variants is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Sets the cluster's secret if there is none, and adds a setup token if there is no
    /// administrator.
    Prepare {
        /// Random bytes.
        cluster_secret: Digest,
        /// The hash of the token.
        setup_token: Option<Digest>,
    },
    /// Creates a user. The first administrator invalidates all setup tokens.
    CreateUser {
        /// The name.
        name: String,
        /// The user.
        user: User,
        /// The hash of the setup token, if the caller has no other permission.
        setup_token: Option<Digest>,
    },
    /// Replaces or removes verifiers of a user.
    SetVerifiers(String, BTreeMap<Mechanism, Option<Verifier>>),
    /// Deletes a user, its keys and the ACLs that allow it something, so that a later user with
    /// the same name does not inherit them.
    DeleteUser(String),
    /// Adds an API key.
    CreateKey(KeyId, ApiKey),
    /// Deletes an API key.
    DeleteKey(KeyId),
    /// Adds all of these rules, or none.
    AddAcls(BTreeSet<Acl>),
    /// Removes rules.
    RemoveAcls(BTreeSet<Acl>),
    /// Sets or removes the rates of an entity.
    SetQuotas(QuotaEntity, BTreeMap<QuotaKind, Option<u64>>),
}

impl Change {
    /// Describes the change for the audit log, without secrets.
    #[must_use]
    pub fn describe(&self) -> Vec<String> {
        vec![match self {
            Self::Prepare { .. } => "prepare the cluster for users".to_owned(),
            Self::CreateUser { name, user, .. } if user.is_admin => {
                format!("create administrator {name:?}")
            }
            Self::CreateUser { name, .. } => format!("create user {name:?}"),
            Self::SetVerifiers(name, _) => format!("change the password of user {name:?}"),
            Self::DeleteUser(name) => format!("delete user {name:?}"),
            Self::CreateKey(id, key) => format!("create API key {id} of user {:?}", key.user),
            Self::DeleteKey(id) => format!("delete API key {id}"),
            Self::AddAcls(acls) => {
                return acls.iter().map(|acl| format!("add ACL: {acl}")).collect();
            }
            Self::RemoveAcls(acls) => {
                return acls.iter().map(|acl| format!("remove ACL: {acl}")).collect();
            }
            Self::SetQuotas(entity, rates) => {
                let words = |(kind, rate): (&QuotaKind, &Option<u64>)| match rate {
                    Some(rate) => format!("set quota {kind} of {entity} to {rate}"),
                    None => format!("remove quota {kind} of {entity}"),
                };
                return rates.iter().map(words).collect();
            }
        }]
    }
}

/// Why an operation is allowed or denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision<'a> {
    /// The caller is an administrator or a node.
    Administrator,
    /// This rule decides.
    Rule(&'a Acl),
    /// No rule allows the operation.
    NoRule,
}

impl Decision<'_> {
    /// Whether the operation is allowed.
    #[must_use]
    pub const fn is_allowed(self) -> bool {
        matches!(self, Self::Administrator | Self::Rule(Acl { permission: Permission::Allow, .. }))
    }
}

impl fmt::Display for Decision<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Administrator => f.write_str("the user is an administrator"),
            Self::Rule(acl) => write!(f, "this ACL decides: {acl}"),
            Self::NoRule => f.write_str("no ACL allows the operation"),
        }
    }
}

/// The users, permissions and quotas of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    cluster_secret: Option<Digest>,
    setup_tokens: VecDeque<Digest>,
    users: BTreeMap<String, User>,
    keys: BTreeMap<KeyId, ApiKey>,
    acls: Acls,
    quotas: Quotas,
}

impl Access {
    /// Returns the users by name.
    #[must_use]
    pub const fn users(&self) -> &BTreeMap<String, User> {
        &self.users
    }

    /// Returns the API keys.
    #[must_use]
    pub const fn keys(&self) -> &BTreeMap<KeyId, ApiKey> {
        &self.keys
    }

    /// Returns the ACLs.
    #[must_use]
    pub const fn acls(&self) -> &Acls {
        &self.acls
    }

    /// Returns the quotas.
    #[must_use]
    pub const fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    /// Returns the number of administrators.
    #[must_use]
    pub fn administrators(&self) -> usize {
        self.users.values().filter(|user| user.is_admin).count()
    }

    /// Returns the secret of a key that signs requests, once the cluster has a secret.
    #[must_use]
    pub fn signing_secret(&self, id: KeyId) -> Option<Digest> {
        Some(self.cluster_secret?.sign(id.to_string().as_bytes()))
    }

    /// Returns the identity and the whole text of a key that signs requests.
    #[must_use]
    pub fn signing_key(&self, id: KeyId) -> Option<(Identity, Secret)> {
        let key = id.key(self.signing_secret(id)?);
        Some((self.identify_key(key.expose())?, key))
    }

    /// Returns a user's verifier. An unknown user gets one that matches nothing and has the same
    /// salt on every node, so that a login does not reveal which users exist.
    #[must_use]
    pub fn verifier(&self, name: &str, mechanism: Mechanism) -> Verifier {
        let secret = self.cluster_secret.unwrap_or(Digest([0; 32]));
        let salt = secret.sign(format!("salt {} {name}", mechanism.name()).as_bytes());
        let stored = self.users.get(name).and_then(|user| user.verifiers.get(&mechanism));
        stored.cloned().unwrap_or_else(|| Verifier::decoy(mechanism, &salt.0))
    }

    /// Returns the identity of an API key or a setup token.
    #[must_use]
    pub fn identify_key(&self, text: &str) -> Option<Identity> {
        let hash = Digest::of(text.as_bytes());
        if self.setup_tokens.contains(&hash) {
            return Some(Identity { name: "setup:token".to_owned(), proof: Proof::Setup(hash) });
        }
        let id = KeyId::of_key(text)?;
        let key = self.keys.get(&id).filter(|key| key.hash == hash)?;
        Some(Identity { name: key.user.clone(), proof: Proof::Key(id) })
    }

    /// Checks that the credential of an identity is still valid.
    ///
    /// # Errors
    /// Returns the reason if it is not.
    pub fn check_identity(&self, identity: &Identity, now: Timestamp) -> Result<(), &'static str> {
        let (is_valid, reason) = match identity.proof {
            Proof::None => {
                (false, "the call has no password, API key, token or client certificate")
            }
            Proof::Password(fingerprint) => {
                let has =
                    |user: &User| user.verifiers.values().any(|it| it.fingerprint() == fingerprint);
                (
                    self.users.get(&identity.name).is_some_and(has),
                    "the password was changed, or the user was deleted",
                )
            }
            Proof::Key(id) => (self.keys.contains_key(&id), "the API key was deleted"),
            Proof::Token(end) => (now < end, "the token has expired"),
            Proof::Certificate(end) | Proof::Node(end) => {
                (now < end, "the certificate has expired")
            }
            Proof::Setup(hash) => {
                (self.setup_tokens.contains(&hash), "the setup token has been used")
            }
            Proof::Owner | Proof::ExternalOwner => return Ok(()),
        };
        if is_valid { Ok(()) } else { Err(reason) }
    }

    /// Returns the decision for a caller to which ACLs do not apply.
    #[must_use]
    pub fn decide_by_role(&self, identity: &Identity) -> Option<Decision<'static>> {
        match identity.proof {
            Proof::Node(_) => Some(Decision::Administrator),
            Proof::None | Proof::Setup(_) => Some(Decision::NoRule),
            // Other organizations choose these names, and could choose that of an administrator.
            Proof::Token(_) | Proof::Certificate(_) | Proof::ExternalOwner => None,
            // The ACLs for all users do not apply to a deleted one.
            Proof::Owner if !self.users.contains_key(&identity.name) => Some(Decision::NoRule),
            Proof::Password(_) | Proof::Key(_) | Proof::Owner => {
                self.users.get(&identity.name)?.is_admin.then_some(Decision::Administrator)
            }
        }
    }

    /// Decides by the ACLs whether a user at an address may perform an operation.
    #[must_use]
    pub fn decide(
        &self,
        user: &str,
        host: IpAddr,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Decision<'_> {
        let (kind, name) = resource.parts();
        let rules =
            self.acls.matching(user, name).filter(|acl| acl.concerns(host, operation, kind));
        match rules.max_by_key(|acl| acl.permission) {
            Some(acl) => Decision::Rule(acl),
            None if (operation, kind) == (Operation::Create, ResourceKind::Topic) => {
                self.decide(user, host, operation, Resource::Cluster)
            }
            None => Decision::NoRule,
        }
    }

    /// Whether the ACLs allow an operation on all names that start with that of `prefix`.
    #[must_use]
    pub fn allows_prefix(
        &self,
        user: &str,
        host: IpAddr,
        operation: Operation,
        prefix: Resource<'_>,
    ) -> bool {
        let (kind, prefix) = prefix.parts();
        let rules = self.acls.of_user(user).filter(|acl| {
            let denies_some = acl.permission == Permission::Deny && acl.name.starts_with(prefix);
            acl.concerns(host, operation, kind) && (acl.covers_prefix(prefix) || denies_some)
        });
        rules.map(|acl| acl.permission).max() == Some(Permission::Allow)
    }

    /// Whether the ACLs allow an operation on at least one resource of a kind.
    #[must_use]
    pub fn allows_any(
        &self,
        user: &str,
        host: IpAddr,
        operation: Operation,
        kind: ResourceKind,
    ) -> bool {
        let has = |acl: &Acl, permission| {
            acl.permission == permission && acl.concerns(host, operation, kind)
        };
        self.acls.of_user(user).filter(|acl| has(acl, Permission::Allow)).any(|allow| {
            let is_literal = allow.pattern == Pattern::Literal;
            let name = if is_literal && allow.name == ANY { "" } else { &allow.name };
            let is_one_name = is_literal && !name.is_empty();
            let mut denies =
                self.acls.matching(user, name).filter(|acl| has(acl, Permission::Deny));
            !denies.any(|deny| is_one_name || deny.covers_prefix(name))
        })
    }

    /// Checks whether a change would be applied.
    ///
    /// # Errors
    /// [`AccessError`].
    pub fn check(&self, change: &Change) -> Result<(), AccessError> {
        let require = |holds: bool, error| if holds { Ok(()) } else { Err(error) };
        let known = |name| require(self.users.contains_key(name), AccessError::UnknownUser);
        match change {
            Change::Prepare { .. } | Change::DeleteKey(_) | Change::RemoveAcls(_) => Ok(()),
            // This is a retry, and the first attempt was committed.
            Change::CreateUser { name, user, .. } if self.users.get(name) == Some(user) => Ok(()),
            Change::CreateUser { name, setup_token, .. } => {
                check_user_name(name)?;
                require(
                    setup_token.is_none_or(|hash| self.setup_tokens.contains(&hash)),
                    AccessError::SetupDone,
                )?;
                require(!self.users.contains_key(name), AccessError::UserExists)?;
                require(self.users.len() < USERS_MAX, AccessError::Limit)
            }
            Change::SetVerifiers(name, _) => known(name),
            Change::DeleteUser(name) => {
                let is_admin = self.users.get(name).is_some_and(|user| user.is_admin);
                require(!is_admin || self.administrators() > 1, AccessError::LastAdministrator)
            }
            Change::CreateKey(id, key) => {
                known(&key.user)?;
                require(
                    self.keys.len() < KEYS_MAX || self.keys.contains_key(id),
                    AccessError::Limit,
                )
            }
            Change::AddAcls(acls) => {
                acls.iter().try_for_each(Acl::check)?;
                let new = acls.iter().filter(|acl| !self.acls.contains(acl)).count();
                require(self.acls.iter().count() + new <= ACLS_MAX, AccessError::Limit)
            }
            Change::SetQuotas(entity, rates) => {
                entity.check()?;
                require(rates.values().all(|rate| *rate != Some(0)), AccessError::InvalidQuota)?;
                let old =
                    rates.keys().filter(|kind| self.quotas.contains_key(&(**kind, entity.clone())));
                let count = self.quotas.len() - old.count() + rates.values().flatten().count();
                require(count <= QUOTAS_MAX, AccessError::Limit)
            }
        }
    }

    /// Applies a change.
    ///
    /// # Errors
    /// [`AccessError`]; nothing was changed in this case.
    pub fn apply(&mut self, change: &Change) -> Result<(), AccessError> {
        self.check(change)?;
        match change.clone() {
            Change::Prepare { cluster_secret, setup_token } => {
                self.cluster_secret.get_or_insert(cluster_secret);
                let is_needed =
                    |hash: &Digest| self.administrators() == 0 && !self.setup_tokens.contains(hash);
                if let Some(hash) = setup_token.filter(is_needed) {
                    self.setup_tokens.push_front(hash);
                    self.setup_tokens.truncate(SETUP_TOKENS_MAX);
                }
            }
            Change::CreateUser { name, user, .. } => {
                if user.is_admin {
                    self.setup_tokens.clear();
                }
                self.users.insert(name, user);
            }
            Change::SetVerifiers(name, verifiers) => {
                let user = self.users.get_mut(&name).ok_or(AccessError::UnknownUser)?;
                update(&mut user.verifiers, verifiers);
            }
            Change::DeleteUser(name) => {
                if self.users.remove(&name).is_some() {
                    self.keys.retain(|_, key| key.user != name);
                    self.acls.retain(|acl| acl.user != name || acl.permission == Permission::Deny);
                }
            }
            Change::CreateKey(id, key) => update(&mut self.keys, [(id, Some(key))]),
            Change::DeleteKey(id) => update(&mut self.keys, [(id, None)]),
            Change::AddAcls(acls) => acls.into_iter().for_each(|acl| self.acls.insert(acl)),
            Change::RemoveAcls(acls) => self.acls.retain(|acl| !acls.contains(acl)),
            Change::SetQuotas(entity, rates) => {
                let rates = rates.into_iter().map(|(kind, rate)| ((kind, entity.clone()), rate));
                update(&mut self.quotas, rates);
            }
        }
        Ok(())
    }
}

/// Sets the entries that have a value, and removes the others.
fn update<K: Ord, V>(map: &mut BTreeMap<K, V>, changes: impl IntoIterator<Item = (K, Option<V>)>) {
    for (key, value) in changes {
        match value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
    }
}

#[cfg(test)]
mod tests;
