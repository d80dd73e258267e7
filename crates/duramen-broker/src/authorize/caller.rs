//! The caller of an operation.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex};

use duramen_auth::limits::NAME_BYTES_MAX;
use duramen_auth::{Identity, Operation, Proof, Resource, ResourceKind};
use duramen_env::panics::lock;
use serde::{Deserialize, Serialize};

use crate::error::BrokerError;
use crate::limits::REMEMBERED_GRANTS_MAX;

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
    grants: Mutex<BTreeSet<(Operation, ResourceKind, String, Scope)>>,
}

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

    /// Creates a caller without an identity.
    #[must_use]
    pub fn anonymous(address: IpAddr) -> Self {
        Self::new(Identity::default(), address)
    }

    /// Returns the caller of another call with the same identity. Quotas use the client id.
    #[must_use]
    pub fn for_call(&self, client_id: &str) -> Self {
        let client_id = client_id[..client_id.floor_char_boundary(NAME_BYTES_MAX)].to_owned();
        Self {
            origin: Arc::clone(&self.origin),
            call: Arc::new(Call { client_id, ..Call::default() }),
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

    pub(crate) fn client_id(&self) -> &str {
        &self.call.client_id
    }

    pub(crate) fn origin(&self) -> Origin {
        Origin::clone(&self.origin)
    }

    pub(super) fn remember(&self, operation: Operation, resource: Resource<'_>, scope: Scope) {
        let (kind, name) = resource.parts();
        let mut grants = lock(&self.call.grants);
        if grants.len() <= REMEMBERED_GRANTS_MAX {
            // No ACL has a longer name, so the rest cannot change a decision.
            let name = &name[..name.ceil_char_boundary(NAME_BYTES_MAX + 1)];
            grants.insert((operation, kind, name.to_owned(), scope));
        }
    }

    /// Checks the remembered permissions again. If there were too many, the client must retry.
    pub(super) fn recheck(
        &self,
        check: impl Fn(Operation, Resource<'_>, Scope) -> Result<(), BrokerError>,
    ) -> Result<(), BrokerError> {
        let grants = lock(&self.call.grants);
        if grants.len() > REMEMBERED_GRANTS_MAX {
            return Err(BrokerError::Overloaded);
        }
        grants.iter().try_for_each(|(operation, kind, name, scope)| {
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
