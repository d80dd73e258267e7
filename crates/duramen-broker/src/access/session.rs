//! What a listener gets from a login. Every call that needs a permission takes one.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Deref;
use std::sync::Arc;

use duramen_auth::{Identity, Mode, Owner, Proof, QuotaKind};
use duramen_boxed::boxed;
use duramen_types::Timestamp;

use super::authorize::{Caller, Operation, Resource};
use super::gate::Gate;
use super::meter::Meter;
use crate::error::BrokerError;

/// A caller that has passed the gate, for one call or stream. Clones belong to the same call.
///
/// The calls that write or read messages count them against the caller's quotas, delay or reject a
/// caller that exceeds them, and end their waits if it loses a permission or the node stops. These
/// are `publish`, `produce_anywhere`, `fetch_anywhere`, `receive`, `poll_queue`, `peek` and
/// `settle`. The calls for raw batches and streams take a [`SelfMetered`] instead.
#[derive(Clone)]
pub struct Session {
    gate: Arc<Gate>,
    caller: Caller,
    is_self_metered: bool,
}

/// A session whose calls are neither counted nor guarded. It is for protocols that count bytes on
/// the wire or slow their clients down in their own way. The listener must use
/// [`Session::writes`], [`Session::reads`] and [`Session::until_ended`].
#[derive(Clone, Debug)]
pub struct SelfMetered(Session);

impl SelfMetered {
    /// See [`Session::for_call`].
    #[must_use]
    pub fn for_call(&self, client_id: &str) -> Self {
        Self(self.0.for_call(client_id))
    }
}

/// The result stays uncounted, but cannot make the calls for raw batches.
impl From<SelfMetered> for Session {
    fn from(session: SelfMetered) -> Self {
        session.0
    }
}

impl Deref for SelfMetered {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.0
    }
}

impl Gate {
    pub(crate) fn session(self: &Arc<Self>, caller: Caller) -> Session {
        Session { gate: Arc::clone(self), caller, is_self_metered: false }
    }

    /// Returns a session with the current permissions and quotas of a setting's owner.
    #[must_use]
    pub fn owner_session(self: &Arc<Self>, owner: &Owner) -> Session {
        self.session(Caller::of_owner(owner))
    }

    /// Returns the session of this node, which has all permissions. A listener must not use it to do for a
    /// client what the client may not do itself.
    #[must_use]
    pub fn own_session(self: &Arc<Self>) -> Session {
        let name = format!("node:{}", self.options.id);
        let proof = Proof::Node(Timestamp::from_millis(i64::MAX));
        self.session(Caller::new(Identity { name, proof }, Ipv4Addr::LOCALHOST.into()))
    }

    /// Returns the session of a client that has no identity.
    #[must_use]
    pub fn anonymous(self: &Arc<Self>, address: IpAddr) -> Session {
        self.session(Caller::anonymous(address))
    }
}

impl Session {
    /// Returns the session of another call with the same identity. Quotas use the client id.
    #[must_use]
    pub fn for_call(&self, client_id: &str) -> Self {
        let (gate, caller) = (Arc::clone(&self.gate), self.caller.for_call(client_id));
        Self { gate, caller, is_self_metered: self.is_self_metered }
    }

    /// Takes over the counting and guarding of this session's calls.
    #[must_use]
    pub fn self_metered(&self) -> SelfMetered {
        SelfMetered(Self { is_self_metered: true, ..self.clone() })
    }

    /// Returns the identity, which a later connection can resume.
    #[must_use]
    pub const fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Whether an operation would be authorized. This is for filters, and is not audited.
    #[must_use]
    pub fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.gate.guard.allows(self, operation, resource)
    }

    /// Whether the caller may do everything, regardless of the ACLs.
    #[must_use]
    pub fn is_admin(&self) -> bool {
        let access = self.gate.guard.access();
        access.decide_by_role(self.identity()).is_some_and(|it| it.is_allowed())
    }

    /// Checks that the caller has a valid identity, if this node requires one.
    ///
    /// # Errors
    /// [`BrokerError::Unauthenticated`].
    pub fn require_identity(&self) -> Result<(), BrokerError> {
        self.gate.guard.authenticate(self)
    }

    /// Authorizes an operation that a listener answers itself.
    ///
    /// # Errors
    /// [`BrokerError::Denied`] or [`BrokerError::Unauthenticated`], or [`BrokerError::Starting`]
    /// while the node does not know the permissions.
    pub fn authorize(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), BrokerError> {
        if self.gate.security_mode() == Mode::Enforce
            && !matches!(self.identity().proof, Proof::Node(_) | Proof::None)
        {
            self.gate.local()?;
        }
        self.gate.guard.authorize(self, operation, resource)
    }

    /// Returns the meter of the caller's requests.
    #[must_use]
    pub fn requests(&self) -> Meter<'_> {
        Meter::new(&self.gate.guard, self, QuotaKind::Requests)
    }

    /// Pays a request for each slice of long work, and lets other tasks run. The tasks of one user take
    /// turns, so more of them do not get more of a thread.
    pub async fn pay_slices(&self, slices: usize) {
        if slices > 0 {
            self.requests().pay(slices).await;
            self.gate.turns.wait(self.name()).await;
        }
    }

    /// Returns the meter of the bytes that the caller writes.
    #[must_use]
    pub fn writes(&self) -> Meter<'_> {
        Meter::new(&self.gate.guard, self, QuotaKind::ProduceBytes)
    }

    /// Returns the meter of the bytes that the caller reads.
    #[must_use]
    pub fn reads(&self) -> Meter<'_> {
        Meter::new(&self.gate.guard, self, QuotaKind::FetchBytes)
    }

    /// Completes when the caller loses its identity, or a permission to read that its call uses.
    /// This takes at least a second, and restarts if cancelled.
    #[boxed]
    pub async fn ended(&self) -> BrokerError {
        self.gate.guard.withdrawn(self).await
    }

    /// Runs work until the session has [ended](Self::ended).
    ///
    /// # Errors
    /// The reason why it has ended.
    pub async fn until_ended<T>(
        &self,
        work: impl Future<Output = T> + Unpin,
    ) -> Result<T, BrokerError> {
        tokio::select! {
            biased;
            error = self.ended() => Err(error),
            done = work => Ok(done),
        }
    }

    /// Admits the bytes of a write, unless the listener does that.
    pub(crate) async fn admit_write(
        &self,
        bytes: impl FnOnce() -> usize,
    ) -> Result<(), BrokerError> {
        if self.is_self_metered { Ok(()) } else { self.writes().admit(bytes()).await }
    }

    /// Counts a write that must not be delayed, unless the listener does that.
    pub(crate) fn count_write(&self, bytes: usize) {
        if !self.is_self_metered {
            self.writes().count(bytes);
        }
    }

    /// Admits, guards and counts a read, unless the listener does that. `None` if the node stops.
    pub(crate) async fn read<T>(
        &self,
        reading: impl Future<Output = Result<T, BrokerError>> + Unpin,
        bytes: impl FnOnce(&T) -> usize,
    ) -> Result<Option<T>, BrokerError> {
        if self.is_self_metered {
            return reading.await.map(Some);
        }
        self.reads().admit_unknown().await?;
        let read = tokio::select! {
            biased;
            read = self.until_ended(reading) => read.flatten()?,
            () = self.gate.lifecycle.stopping() => return Ok(None),
        };
        self.reads().count(bytes(&read));
        Ok(Some(read))
    }
}

impl Deref for Session {
    type Target = Caller;

    fn deref(&self) -> &Caller {
        &self.caller
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("caller", &self.caller).finish_non_exhaustive()
    }
}
