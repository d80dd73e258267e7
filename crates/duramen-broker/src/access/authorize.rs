//! The authorization point. Every operation is checked here first, so permissions do not depend on
//! the listener.

mod audit;
mod caller;
mod quota;

use std::sync::{Arc, Mutex};

use duramen_auth::limits::NAME_BYTES_MAX;
use duramen_auth::{ANY, Access, Decision, Mode, Proof, Throttle};
use duramen_env::Clock;
use tokio::sync::{Semaphore, watch};

use self::audit::AuditLog;
use self::caller::Scope;
use crate::error::BrokerError;
use crate::limits;

pub use duramen_auth::{Operation, Resource, ResourceKind};

pub(crate) use self::audit::Event;
pub use self::caller::Caller;
pub(crate) use self::caller::Origin;

/// Decides what callers may do, and writes the audit log.
#[derive(Debug)]
pub(crate) struct Guard {
    mode: Mode,
    clock: Arc<dyn Clock>,
    /// The users and permissions in this node's metadata. Reading them needs no metadata lock.
    pub(crate) access: watch::Sender<Arc<Access>>,
    pub(crate) log: AuditLog,
    /// The free memory for the permissions that calls remember.
    grant_bytes: Arc<Semaphore>,
    throttle: Mutex<Throttle>,
}

impl Guard {
    pub(crate) fn new(mode: Mode, clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            mode,
            clock,
            access: watch::Sender::default(),
            log: AuditLog::default(),
            grant_bytes: Arc::new(Semaphore::new(limits::REMEMBERED_BYTES_MAX)),
            throttle: Mutex::default(),
        })
    }

    pub(crate) fn is_off(&self) -> bool {
        self.mode == Mode::Off
    }

    pub(crate) fn is_enforced(&self) -> bool {
        self.mode == Mode::Enforce
    }

    pub(crate) fn access(&self) -> Arc<Access> {
        Arc::clone(&self.access.borrow())
    }

    /// Whether an operation would be authorized. This is for filters, and is not audited.
    pub(crate) fn allows(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        self.mode != Mode::Enforce
            || self.check_identity(caller).is_ok()
                && self.is_permitted(caller, operation, resource, Scope::Name)
    }

    /// Checks that the caller has a valid identity.
    pub(crate) fn authenticate(&self, caller: &Caller) -> Result<(), BrokerError> {
        self.enforce(caller, || self.check_identity(caller))
    }

    /// Authorizes an operation on a resource.
    pub(crate) fn authorize(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), BrokerError> {
        use Operation::{Alter, AlterConfigs, Create, Delete, Read};
        self.authorize_quietly(caller, operation, resource)?;
        match operation {
            Read => self.remember(caller, operation, resource, Scope::Name),
            Create | Delete | Alter | AlterConfigs if !self.is_off() => {
                self.audit(caller, &format!("{operation} {resource}"))
            }
            _ => Ok(()),
        }
    }

    /// Authorizes a short operation. Only a refusal is audited.
    pub(crate) fn authorize_quietly(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), BrokerError> {
        self.enforce(caller, || self.check(caller, operation, resource, Scope::Name))
    }

    /// Audits an authorized change. If this fails, the change must not be made.
    pub(crate) fn audit(&self, caller: &Caller, change: &str) -> Result<(), BrokerError> {
        if self.is_off() { Ok(()) } else { self.log.try_write(Event::Allowed, caller, &change) }
    }

    /// Authorizes an operation on all resources whose names start with `prefix`.
    pub(crate) fn authorize_prefix(
        &self,
        caller: &Caller,
        operation: Operation,
        kind: ResourceKind,
        prefix: &str,
    ) -> Result<(), BrokerError> {
        let prefix = Resource::new(kind, prefix);
        self.enforce(caller, || self.check(caller, operation, prefix, Scope::Prefix))?;
        self.remember(caller, operation, prefix, Scope::Prefix)
    }

    /// Authorizes an operation on at least one resource of a kind.
    pub(crate) fn authorize_any(
        &self,
        caller: &Caller,
        operation: Operation,
        kind: ResourceKind,
    ) -> Result<(), BrokerError> {
        self.enforce(caller, || self.check(caller, operation, Resource::new(kind, ""), Scope::Any))
    }

    /// Authorizes reading or changing users, ACLs and quotas. A permissive node enforces this too,
    /// because such a change would remain when the cluster is secured.
    pub(crate) fn authorize_security(
        &self,
        caller: &Caller,
        operation: Operation,
    ) -> Result<(), BrokerError> {
        if self.is_off() {
            return Err(BrokerError::SecurityDisabled);
        }
        let checked = self.check(caller, operation, Resource::Cluster, Scope::Name);
        checked.inspect_err(|error| self.log.write(Event::Refused, caller, error))
    }

    /// Remembers a checked permission for [`Self::withdrawn`].
    fn remember(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
        scope: Scope,
    ) -> Result<(), BrokerError> {
        if self.mode != Mode::Enforce
            || caller.remember(operation, resource, scope, &self.grant_bytes)
        {
            return Ok(());
        }
        caller.depend_on(&self.access());
        // The permissions may have changed since the check.
        self.check(caller, operation, resource, scope)
    }

    /// Waits until the caller loses its identity, or a permission that its call still uses.
    pub(crate) async fn withdrawn(&self, caller: &Caller) -> BrokerError {
        if self.is_off() || caller.is_anonymous() {
            return std::future::pending().await;
        }
        let mut changes = self.access.subscribe();
        let expires = caller.identity().proof.expires_at().is_some();
        let mut has_changed = true;
        loop {
            // A call that changes its own caller's password has time to answer.
            tokio::time::sleep(limits::RECHECK_INTERVAL).await;
            has_changed |= changes.borrow_and_update().has_changed();
            let mut checked = self.check_identity(caller);
            if checked.is_ok() && has_changed {
                checked = caller.recheck(&self.access(), |operation, resource, scope| {
                    self.check(caller, operation, resource, scope)
                });
            }
            if let Err(error) = checked {
                self.log.write(Event::Refused, caller, &error);
                return error;
            }
            has_changed = !expires && changes.changed().await.is_ok();
        }
    }

    /// Applies the node's mode to a check.
    fn enforce(
        &self,
        caller: &Caller,
        check: impl FnOnce() -> Result<(), BrokerError>,
    ) -> Result<(), BrokerError> {
        if self.is_off() {
            return Ok(());
        }
        let Err(error) = check() else { return Ok(()) };
        let is_missing =
            caller.identity().proof == Proof::None || matches!(error, BrokerError::Denied { .. });
        if self.mode == Mode::Permissive && is_missing {
            self.log.write(Event::Tolerated, caller, &error);
            return Ok(());
        }
        self.log.write(Event::Refused, caller, &error);
        Err(error)
    }

    pub(crate) fn check_identity(&self, caller: &Caller) -> Result<(), BrokerError> {
        let checked = self.access.borrow().check_identity(caller.identity(), self.clock.now());
        checked.map_err(|reason| BrokerError::Unauthenticated { reason })
    }

    fn check(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
        scope: Scope,
    ) -> Result<(), BrokerError> {
        self.check_identity(caller)?;
        if self.is_permitted(caller, operation, resource, scope) {
            return Ok(());
        }
        let (kind, name) = resource.parts();
        let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
        let name = [name, if scope == Scope::Name { "" } else { ANY }].concat();
        Err(BrokerError::Denied { who: caller.name().to_owned(), operation, kind, name })
    }

    fn is_permitted(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
        scope: Scope,
    ) -> bool {
        let (access, user, host) = (self.access.borrow(), caller.name(), caller.address());
        let by_acls = || match scope {
            Scope::Name => access.decide(user, host, operation, resource).is_allowed(),
            Scope::Prefix => access.allows_prefix(user, host, operation, resource),
            Scope::Any => access.allows_any(user, host, operation, resource.parts().0),
        };
        access.decide_by_role(caller.identity()).map_or_else(by_acls, Decision::is_allowed)
    }
}

/// Returns the topic `T` for the subjects `T-key` and `T-value`. For other subjects, returns the
/// topic with the subject's name, which need not exist.
pub(crate) fn topic_of_subject(subject: &str) -> Resource<'_> {
    let topic = subject.strip_suffix("-value").or_else(|| subject.strip_suffix("-key"));
    Resource::Topic(topic.unwrap_or(subject))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use duramen_auth::{Acl, Change, Identity, Pattern, Permission};
    use duramen_env::SimClock;
    use duramen_types::Timestamp;
    use tokio::time::timeout;

    use super::*;

    const ORDERS: Resource<'_> = Resource::Topic("orders");

    fn guard(mode: Mode) -> Arc<Guard> {
        Guard::new(mode, Arc::new(SimClock::new(Timestamp::from_millis(1000))))
    }

    fn alice(expires_at: i64) -> Caller {
        let proof = Proof::Token(Timestamp::from_millis(expires_at));
        Caller::new(Identity { name: "alice".into(), proof }, [10, 0, 0, 1].into())
    }

    fn add_read(guard: &Guard, permission: Permission, name: &str) {
        let acl = Acl {
            user: "alice".into(),
            kind: ResourceKind::Topic,
            name: name.into(),
            pattern: Pattern::Literal,
            operation: Operation::Read,
            host: None,
            permission,
        };
        let change = Change::AddAcls([acl].into());
        guard.access.send_modify(|access| Arc::make_mut(access).apply(&change).unwrap());
    }

    #[test]
    fn permissive_node_tolerates_only_missing_identities_and_permissions() {
        let guard = guard(Mode::Permissive);
        for caller in [Caller::default(), alice(2000)] {
            guard.authorize(&caller, Operation::Read, ORDERS).unwrap();
            guard.authorize_security(&caller, Operation::Alter).unwrap_err();
        }
        guard.authorize(&alice(1000), Operation::Read, ORDERS).unwrap_err();
    }

    #[tokio::test(start_paused = true)]
    async fn call_ends_only_when_a_permission_that_it_uses_is_withdrawn() {
        let (guard, caller) = (guard(Mode::Enforce), alice(2000));
        add_read(&guard, Permission::Allow, ANY);
        guard.authorize(&caller, Operation::Read, ORDERS).unwrap();
        let mut withdrawn = Box::pin(guard.withdrawn(&caller));
        add_read(&guard, Permission::Deny, "other");
        timeout(Duration::from_secs(60), &mut withdrawn).await.unwrap_err();
        add_read(&guard, Permission::Deny, "orders");
        let error = timeout(Duration::from_secs(2), withdrawn).await.unwrap();
        assert!(matches!(error, BrokerError::Denied { name, .. } if name == "orders"));
    }

    #[tokio::test(start_paused = true)]
    async fn call_with_too_many_permissions_to_remember_is_ended() {
        let (guard, caller) = (guard(Mode::Enforce), alice(2000));
        add_read(&guard, Permission::Allow, ANY);
        for number in 0..limits::REMEMBERED_GRANTS_MAX {
            guard
                .authorize(&caller, Operation::Read, Resource::Topic(&number.to_string()))
                .unwrap();
        }
        timeout(Duration::from_secs(60), guard.withdrawn(&caller)).await.unwrap_err();
        guard.authorize(&caller, Operation::Read, ORDERS).unwrap();
        let error = timeout(Duration::from_secs(2), guard.withdrawn(&caller)).await.unwrap();
        assert!(matches!(error, BrokerError::Overloaded));
    }

    #[tokio::test(start_paused = true)]
    async fn call_without_memory_for_its_permissions_is_ended_by_any_change() {
        let (guard, first, second) = (guard(Mode::Enforce), alice(2000), alice(2000));
        let room = limits::GRANT_BYTES + "orders".len();
        guard.grant_bytes.forget_permits(limits::REMEMBERED_BYTES_MAX - room);
        add_read(&guard, Permission::Allow, ANY);
        for caller in [&first, &first, &second] {
            guard.authorize(caller, Operation::Read, ORDERS).unwrap();
            timeout(Duration::from_secs(60), guard.withdrawn(caller)).await.unwrap_err();
        }
        add_read(&guard, Permission::Deny, "other");
        timeout(Duration::from_secs(60), guard.withdrawn(&first)).await.unwrap_err();
        let error = timeout(Duration::from_secs(2), guard.withdrawn(&second)).await.unwrap();
        assert!(matches!(error, BrokerError::Overloaded));
        drop(first);
        assert_eq!(guard.grant_bytes.available_permits(), room);
    }

    #[tokio::test(start_paused = true)]
    async fn operation_that_cannot_be_audited_must_be_retried() {
        let (guard, caller) = (guard(Mode::Permissive), alice(2000));
        let delete = |caller: &Caller, name: &str| {
            guard.authorize(caller, Operation::Delete, Resource::Topic(name))
        };
        for number in 0..limits::AUDIT_USER_ACTS_MAX {
            delete(&caller, &number.to_string()).unwrap();
        }
        assert!(matches!(delete(&caller, "orders"), Err(BrokerError::Throttled(_))));
        delete(&caller, "0").unwrap();
        delete(&Caller::default(), "orders").unwrap();
        tokio::time::advance(limits::AUDIT_WINDOW).await;
        delete(&caller, "orders").unwrap();
    }
}
