//! The caller of an operation.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use duramen_auth::limits::NAME_BYTES_MAX;
use duramen_auth::{Access, Identity, Operation, Owner, Proof, Resource, ResourceKind};
use duramen_env::panics::lock;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::BrokerError;
use crate::limits::{GRANT_BYTES, REMEMBERED_GRANTS_MAX};

/// The caller of one call or stream. Clones belong to the same call. The default is anonymous.
#[derive(Clone, Debug)]
pub struct Caller {
    origin: Arc<Origin>,
    call: Arc<Call>,
}

/// The part of a caller that nodes forward.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    identity: Identity,
    address: IpAddr,
}

#[derive(Debug, Default)]
struct Call {
    client_id: String,
    /// The permissions that the call continues to use after they were checked.
    grants: Mutex<BTreeMap<Grant, OwnedSemaphorePermit>>,
    /// The permissions of the cluster when a grant first found no memory.
    depends_on: OnceLock<Weak<Access>>,
    /// Keeps the connection counted for the user.
    login: Option<Arc<()>>,
}

type Grant = (Operation, ResourceKind, String, Scope);

/// The resources that a check concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    /// The one with the name.
    Name,
    /// All whose names start with the name.
    Prefix,
    /// At least one of the kind.
    Any,
}

impl Caller {
    pub(crate) fn new(identity: Identity, address: IpAddr) -> Self {
        Self::from(Origin { identity, address })
    }

    /// Returns the caller of another call, which holds the marker of a login.
    pub(crate) fn with_login(self, login: Option<Arc<()>>) -> Self {
        Self { call: Arc::new(Call { login, ..Call::default() }), ..self }
    }

    /// Creates a caller without an identity.
    pub(crate) fn anonymous(address: IpAddr) -> Self {
        Self::new(Identity::default(), address)
    }

    /// Returns a caller with the current permissions and quotas of a setting's owner.
    pub(crate) fn of_owner(owner: &Owner) -> Self {
        Self::new(owner.identity.clone(), owner.address)
    }

    /// Returns the caller as the owner of a setting; `None` if it is anonymous.
    pub(crate) fn as_owner(&self) -> Option<Owner> {
        Owner::of(self.identity(), self.address())
    }

    /// Returns the caller of another call with the same identity. Quotas use the client id.
    pub(crate) fn for_call(&self, client_id: &str) -> Self {
        let client_id = client_id[..client_id.floor_char_boundary(NAME_BYTES_MAX)].to_owned();
        Self {
            origin: Arc::clone(&self.origin),
            call: Arc::new(Call { client_id, login: self.call.login.clone(), ..Call::default() }),
        }
    }

    /// Returns the identity.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.origin.identity
    }

    /// Returns the user's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.identity().name
    }

    /// Whether the caller has no identity.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.identity().proof == Proof::None
    }

    /// Returns the client's address.
    #[must_use]
    pub fn address(&self) -> IpAddr {
        self.origin.address
    }

    /// Returns the name that the client has given itself.
    #[must_use]
    pub fn client_id(&self) -> &str {
        &self.call.client_id
    }

    pub(crate) fn origin(&self) -> Origin {
        Origin::clone(&self.origin)
    }

    /// Returns `false` if there is no memory for the permission.
    pub(super) fn remember(
        &self,
        operation: Operation,
        resource: Resource<'_>,
        scope: Scope,
        memory: &Arc<Semaphore>,
    ) -> bool {
        let (kind, name) = resource.parts();
        // No ACL has a longer name, so the rest cannot change a decision.
        let name = &name[..name.ceil_char_boundary(NAME_BYTES_MAX + 1)];
        let grant = (operation, kind, name.to_owned(), scope);
        let mut grants = lock(&self.call.grants);
        if grants.len() > REMEMBERED_GRANTS_MAX || grants.contains_key(&grant) {
            return true;
        }
        let bytes = u32::try_from(GRANT_BYTES + name.len()).unwrap_or(u32::MAX);
        let Ok(charge) = Arc::clone(memory).try_acquire_many_owned(bytes) else { return false };
        grants.insert(grant, charge);
        true
    }

    /// Makes [`Self::recheck`] fail after any change of these permissions.
    pub(super) fn depend_on(&self, access: &Arc<Access>) {
        self.call.depends_on.get_or_init(|| Arc::downgrade(access));
    }

    /// Checks the remembered permissions again. If there were too many, the client must retry.
    pub(super) fn recheck(
        &self,
        access: &Arc<Access>,
        check: impl Fn(Operation, Resource<'_>, Scope) -> Result<(), BrokerError>,
    ) -> Result<(), BrokerError> {
        let grants = lock(&self.call.grants);
        let is_stale =
            self.call.depends_on.get().is_some_and(|old| !old.ptr_eq(&Arc::downgrade(access)));
        if is_stale || grants.len() > REMEMBERED_GRANTS_MAX {
            return Err(BrokerError::Overloaded);
        }
        grants.keys().try_for_each(|(operation, kind, name, scope)| {
            check(*operation, Resource::new(*kind, name), *scope)
        })
    }
}

impl From<Origin> for Caller {
    fn from(origin: Origin) -> Self {
        Self { origin: Arc::new(origin), call: Arc::default() }
    }
}

impl Default for Caller {
    fn default() -> Self {
        Self::anonymous(Ipv4Addr::UNSPECIFIED.into())
    }
}
