//! Reads and changes users, API keys, ACLs and quotas.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_auth::limits::{PASSWORD_BYTES_MAX, PASSWORD_BYTES_MIN};
use duramen_auth::scram::{Mechanism, Verifier};
use duramen_auth::{
    Access, AccessError, ApiKey, Change, Digest, KeyId, Operation, Proof, Secret, User, setup_token,
};
use duramen_boxed::boxed;
use duramen_metadata::{Command, Outcome, Refusal};
use duramen_node::{catch_up, try_catch_up};
use duramen_types::FeatureLevel;

use crate::access::authorize::{Caller, Event};
use crate::access::gate::Gate;
use crate::access::logins::random_digest;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::send::await_applied;
use crate::limits;

/// Administers users, API keys, ACLs and quotas.
#[derive(Debug)]
pub struct Users {
    gate: Arc<Gate>,
}

impl Users {
    pub(crate) const fn new(gate: Arc<Gate>) -> Self {
        Self { gate }
    }

    /// Returns the users, ACLs and quotas to a caller that may perform `operation` on the cluster.
    /// Reading needs `Describe`, or `DescribeConfigs` for quotas.
    ///
    /// # Errors
    /// [`BrokerError`].
    pub fn access(
        &self,
        session: &Session,
        operation: Operation,
    ) -> Result<Arc<Access>, BrokerError> {
        self.gate.local()?;
        self.gate.guard.authorize_security(session, operation)?;
        Ok(self.gate.guard.access())
    }

    /// Returns the state with all earlier changes, for a caller that plans a change from it.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn access_to_alter(&self, session: &Session) -> Result<Arc<Access>, BrokerError> {
        self.access(session, Operation::Alter)?;
        let local = self.gate.local()?;
        catch_up(local).await?;
        Ok(Arc::clone(local.metadata().state().access()))
    }

    /// Applies a change. Waits a limited time until the other nodes have applied it too.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn change_access(
        &self,
        session: &Session,
        change: Change,
    ) -> Result<(), BrokerError> {
        let is_quota = matches!(change, Change::SetQuotas(..));
        self.access(session, if is_quota { Operation::AlterConfigs } else { Operation::Alter })?;
        self.commit_audited(session, change).await
    }

    /// Creates a user. A setup token may create one administrator with a password.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn create_user(
        &self,
        session: &Session,
        name: &str,
        password: Option<Secret>,
        is_admin: bool,
    ) -> Result<(), BrokerError> {
        let setup_token = match session.identity().proof {
            Proof::Setup(hash) if is_admin && password.is_some() => Some(hash),
            Proof::Setup(_) => {
                return Err(BrokerError::invalid(
                    "user",
                    "the setup token creates only an administrator with a password",
                ));
            }
            _ => self.access(session, Operation::Alter).map(|_| None)?,
        };
        let verifiers = match password {
            Some(password) => self.verifiers(password).await?,
            None => BTreeMap::new(),
        };
        let user = User { is_admin, verifiers, created_at: self.gate.env.clock.now() };
        self.commit_audited(
            session,
            Change::CreateUser { name: name.to_owned(), user, setup_token },
        )
        .await
    }

    /// Replaces a user's password. The calls that use the old one end.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn set_password(
        &self,
        session: &Session,
        name: &str,
        password: Secret,
    ) -> Result<(), BrokerError> {
        self.access(session, Operation::Alter)?;
        let verifiers = self.verifiers(password).await?.into_iter();
        let verifiers =
            verifiers.map(|(mechanism, verifier)| (mechanism, Some(verifier))).collect();
        self.commit_audited(session, Change::SetVerifiers(name.to_owned(), verifiers)).await
    }

    /// Creates an API key of a user. The key cannot be read again.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn create_key(
        &self,
        session: &Session,
        user: &str,
        is_signing: bool,
    ) -> Result<(KeyId, Secret), BrokerError> {
        self.access(session, Operation::Alter)?;
        let id = KeyId(self.gate.env.random.next_u64());
        let secret = if is_signing {
            self.prepare_access(None).await?;
            self.gate.guard.access().signing_secret(id).ok_or(BrokerError::UnexpectedAnswer)?
        } else {
            random_digest(&*self.gate.env.random)
        };
        let key = id.key(secret);
        let (hash, created_at) = (Digest::of(key.expose().as_bytes()), self.gate.env.clock.now());
        let stored = ApiKey { user: user.to_owned(), hash, is_signing, created_at };
        self.commit_audited(session, Change::CreateKey(id, stored)).await?;
        Ok((id, key))
    }

    /// Waits until the cluster can store users. Returns a token that creates the first
    /// administrator, or `None` if there is one, security is off or the node stops.
    #[boxed]
    pub async fn setup_token(&self) -> Option<Secret> {
        let token = setup_token(random_digest(&*self.gate.env.random));
        let hash = Digest::of(token.expose().as_bytes());
        let mut has_warned = false;
        while !self.gate.guard.is_off() && self.gate.guard.access().administrators() == 0 {
            match self.prepare_access(Some(hash)).await {
                Ok(()) => {
                    return self.gate.guard.access().identify_key(token.expose()).map(|_| token);
                }
                Err(BrokerError::ShuttingDown) => break,
                Err(_) => tokio::time::sleep(limits::NO_LEADER_RETRY).await,
            }
            let is_old =
                self.gate.local().is_ok_and(|local| local.metadata().level() < FeatureLevel::THREE);
            if is_old && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(
                    "the cluster cannot store users yet: upgrade all nodes, then run `duramen cluster finalize`"
                );
            }
        }
        None
    }

    /// Waits until the cluster has an administrator. All setup tokens are invalid from then on.
    #[boxed]
    pub async fn await_administrator(&self) {
        let mut changes = self.gate.guard.access.subscribe();
        // The wait cannot fail, because the guard owns the sender.
        drop(changes.wait_for(|access| access.administrators() > 0).await);
    }

    async fn prepare_access(&self, setup_token: Option<Digest>) -> Result<(), BrokerError> {
        let cluster_secret = random_digest(&*self.gate.env.random);
        self.commit_access(Change::Prepare { cluster_secret, setup_token }).await
    }

    async fn verifiers(
        &self,
        password: Secret,
    ) -> Result<BTreeMap<Mechanism, Verifier>, BrokerError> {
        if !(PASSWORD_BYTES_MIN..=PASSWORD_BYTES_MAX).contains(&password.expose().len()) {
            let rule = format!("must have {PASSWORD_BYTES_MIN} to {PASSWORD_BYTES_MAX} bytes");
            return Err(BrokerError::invalid("password", rule));
        }
        let random = Arc::clone(&self.gate.env.random);
        let derive = move |mechanism| {
            (
                mechanism,
                Verifier::from_password(mechanism, password.expose(), &random_digest(&*random).0),
            )
        };
        let slot = self.gate.logins.hashing.reserve().await;
        Ok(slot.run("hash-password", move || Mechanism::ALL.map(derive).into()).await)
    }

    /// The request is audited first, because the change may be applied although the client cancels
    /// the call.
    async fn commit_audited(&self, caller: &Caller, change: Change) -> Result<(), BrokerError> {
        let checked = check(&self.gate.guard.access(), &change);
        if let Err(refusal) = checked {
            let local = self.gate.local()?;
            if matches!(refusal, AccessError::UnknownUser | AccessError::UnknownKey) {
                catch_up(local).await?;
            } else {
                try_catch_up(local).await;
            }
            check(local.metadata().state().access(), &change)?;
        }
        let (acts, log) = (change.describe(), &self.gate.guard.log);
        acts.iter().for_each(|act| log.write(Event::Requested, caller, act));
        let committed = self.commit_access(change).await;
        for act in &acts {
            match &committed {
                Ok(()) => log.write(Event::Changed, caller, act),
                Err(error) => log.write(Event::Unconfirmed, caller, &format!("{act}: {error}")),
            }
        }
        committed
    }

    async fn commit_access(&self, change: Change) -> Result<(), BrokerError> {
        let local = self.gate.local()?;
        match local.writer.propose(&Command::ChangeAccess(change)).await? {
            (_, Outcome::Refused(refusal)) => Err(refusal.into()),
            (index, _) => {
                await_applied(local, index).await;
                Ok(())
            }
        }
    }
}

fn check(access: &Access, change: &Change) -> Result<(), AccessError> {
    // The state machine accepts repeated deletions.
    match change {
        Change::DeleteUser(name) if !access.users().contains_key(name) => {
            Err(AccessError::UnknownUser)
        }
        Change::DeleteKey(id) if !access.keys().contains_key(id) => Err(AccessError::UnknownKey),
        _ => access.check(change),
    }
}

impl From<AccessError> for BrokerError {
    fn from(error: AccessError) -> Self {
        Self::Refused(Refusal::Access(error))
    }
}
