//! Admits a call if the node is serving and the caller has the permission.

use std::any::Any;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use duramen_auth::Mode;
use duramen_env::{DirLock, Env};
use duramen_metadata::Topic;
use duramen_net::Acceptor;
use duramen_node::{FailedWait, Lifecycle, LocalNode, NodeError, NodeOptions, find_fresh};
use duramen_types::{FeatureLevel, MetadataIndex, Timestamp};
use tokio::time::{Instant, sleep};

use super::authorize::{Caller, Guard, Operation, Resource};
use super::logins::Logins;
use super::serving_node::{ServingNode, shown};
use super::turns::Turns;
use crate::error::BrokerError;
use crate::limits;

/// Admits the calls of all listeners.
#[derive(Debug)]
pub struct Gate {
    pub(crate) env: Env,
    pub(crate) options: NodeOptions,
    pub(crate) guard: Arc<Guard>,
    pub(crate) logins: Logins,
    pub(super) turns: Turns,
    pub(crate) lifecycle: Lifecycle,
    /// When a call last waited for the clocks in vain.
    failed_agreement: FailedWait,
    /// An `Arc<ServingNode>`, whose type is hidden for the same reason as in [`Lifecycle`].
    serving: OnceLock<Box<dyn Any + Send + Sync>>,
}

impl Gate {
    /// Opens and locks the node's data directory: see [`Lifecycle::open`].
    pub(crate) fn open(
        env: &Env,
        options: NodeOptions,
    ) -> Result<(Arc<Self>, Box<dyn DirLock>), NodeError> {
        let guard = Guard::new(options.security.mode, Arc::clone(&env.clock));
        let (lifecycle, lock) = Lifecycle::open(env, options.clone(), guard.access.clone())?;
        let gate = Self {
            env: env.clone(),
            options,
            guard,
            logins: Logins::new(env),
            turns: Turns::default(),
            lifecycle,
            failed_agreement: FailedWait::default(),
            serving: OnceLock::new(),
        };
        Ok((Arc::new(gate), lock))
    }

    /// Returns how strictly this node checks its callers.
    #[must_use]
    pub const fn security_mode(&self) -> Mode {
        self.options.security.mode
    }

    /// Returns the acceptor for the connections of clients.
    #[must_use]
    pub const fn acceptor(&self) -> &Acceptor {
        &self.options.security.clients
    }

    /// Starts admitting calls. The node has opened its metadata.
    pub(crate) fn serve(&self, node: &Arc<LocalNode>) -> Arc<ServingNode> {
        let guard = Arc::clone(&self.guard);
        let awaited_index = AtomicU64::new(0);
        let serving = Arc::new(ServingNode { node: Arc::clone(node), guard, awaited_index });
        self.serving.get_or_init(|| Box::new(Arc::clone(&serving)));
        serving
    }

    /// Returns the node's state as a member of a running cluster.
    ///
    /// # Errors
    /// Returns [`BrokerError::Starting`] until the node is a member, and
    /// [`BrokerError::ShuttingDown`] after it was stopped.
    pub(crate) fn local(&self) -> Result<&Arc<ServingNode>, BrokerError> {
        self.lifecycle.check_serving()?;
        let serving = self.serving.get().and_then(|serving| serving.downcast_ref());
        Ok(serving.expect("a node starts its services before it registers"))
    }

    /// Returns the cluster's time, or that of this node's clock while the node does not serve.
    pub(crate) fn now(&self) -> Timestamp {
        match self.local() {
            Ok(local) => local.host.time().now(),
            Err(_) => self.env.clock.now(),
        }
    }

    /// Returns the cluster's time, if a majority of the clocks has agreed since this node's start.
    pub(crate) fn try_agreed_now(&self) -> Option<Timestamp> {
        let local = self.local().ok()?;
        // The nodes of the first release do not tell their time.
        let may_agree = local.metadata().level() > FeatureLevel::BASE;
        if may_agree && !local.host.time().is_known() {
            return None;
        }
        Some(local.host.time().now())
    }

    /// Waits for a limited time until the cluster's time is known, and returns it.
    pub(crate) async fn agreed_now(&self) -> Result<Timestamp, BrokerError> {
        let deadline = Instant::now() + limits::CLOCK_AGREEMENT_WAIT;
        loop {
            self.local()?;
            if let Some(now) = self.try_agreed_now() {
                return Ok(now);
            }
            // A batch of messages must not wait for each of them.
            if self.failed_agreement.is_within(limits::CLOCK_AGREEMENT_WAIT) {
                return Err(BrokerError::TimeUnknown);
            }
            if Instant::now() >= deadline {
                self.failed_agreement.note();
                return Err(BrokerError::TimeUnknown);
            }
            sleep(limits::FORWARD_RETRY).await;
        }
    }

    /// Authorizes a call and returns the state that serves it. Every operation calls this first.
    pub(crate) fn admit(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<&Arc<ServingNode>, BrokerError> {
        // A starting node does not know the permissions, and clients do not retry a refusal.
        let local = self.local()?;
        self.guard.authorize(caller, operation, resource)?;
        Ok(local)
    }

    /// Like [`Self::admit`], and names the act in the audit log.
    pub(crate) fn admit_act(
        &self,
        caller: &Caller,
        (operation, resource): (Operation, Resource<'_>),
        act: &str,
    ) -> Result<&Arc<ServingNode>, BrokerError> {
        let local = self.local()?;
        self.guard.authorize_quietly(caller, operation, resource)?;
        self.guard.audit(caller, act)?;
        Ok(local)
    }

    /// Like [`Self::admit_act`], for acts that need Alter on the cluster.
    pub(crate) fn admit_operator(
        &self,
        caller: &Caller,
        act: &str,
    ) -> Result<&Arc<ServingNode>, BrokerError> {
        self.admit_act(caller, (Operation::Alter, Resource::Cluster), act)
    }

    /// Catches up with the metadata for a caller that may make a change. The change itself is audited.
    pub(crate) async fn catch_up_for(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), BrokerError> {
        let local = self.local()?;
        self.guard.authorize_quietly(caller, operation, resource)?;
        Ok(duramen_node::catch_up(local).await?)
    }

    /// Like [`Self::admit`], for calls that every authenticated caller may make.
    pub(crate) fn admit_user(&self, caller: &Caller) -> Result<&Arc<ServingNode>, BrokerError> {
        self.guard.authenticate(caller)?;
        self.local()
    }

    /// Like [`Self::admit`], but also waits until this node knows the metadata up to `index`.
    pub(crate) async fn admit_at(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
        index: MetadataIndex,
    ) -> Result<&Arc<ServingNode>, BrokerError> {
        let local = self.admit(caller, operation, resource)?;
        local.metadata().wait_for(index).await?;
        Ok(local)
    }

    /// Authorizes an operation on a topic that a queue reads or writes, and finds the topic.
    pub(crate) async fn open_topic(
        &self,
        caller: &Caller,
        operation: Operation,
        name: &str,
    ) -> Result<Arc<Topic>, BrokerError> {
        let local = self.admit(caller, operation, Resource::Topic(name))?;
        let topic = find_fresh(local, |state| state.topic(name).cloned()).await?;
        let topic = topic.filter(|topic| !topic.is_reserved());
        topic.ok_or_else(|| BrokerError::UnknownTopic { name: shown(name) })
    }
}
