//! The node's identity, shared between the bootstrap, the peer service and discovery.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use duramen_env::panics::poisoned;
use duramen_env::{Disk, Random, Tasks};
use duramen_types::NodeId;

use super::{Identity, IdentityError, Phase};
use crate::limits;

/// The node's identity. Many parts read it, and one phase change at a time writes it.
#[derive(Debug)]
pub(crate) struct SharedIdentity {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    identity: Mutex<Identity>,
}

impl SharedIdentity {
    pub(crate) fn open(
        env: &duramen_env::Env,
        dir: PathBuf,
        node: NodeId,
    ) -> Result<Arc<Self>, IdentityError> {
        let identity = Identity::open(&*env.disk, &*env.random, &dir, node)?;
        let disk = Arc::clone(&env.disk);
        Ok(Arc::new(Self { disk, dir, identity: Mutex::new(identity) }))
    }

    pub(crate) fn get(&self) -> Identity {
        self.lock().clone()
    }

    /// Enters another phase. This is durable when the function returns.
    pub(crate) fn enter(&self, phase: Phase) -> Result<(), IdentityError> {
        self.lock().enter(&*self.disk, &self.dir, phase)
    }

    /// Waits until the data directory has been replaced by another one.
    pub(crate) async fn exchanged(self: &Arc<Self>, tasks: &Tasks) -> IdentityError {
        let mut interval = tokio::time::interval(limits::DIRECTORY_INTERVAL);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            interval.tick().await;
            let shared = Arc::clone(self);
            let check = move || shared.get().check_place(&*shared.disk, &shared.dir);
            if let Err(error) = tasks.blocking("identity-check", check).await {
                return error;
            }
        }
    }

    /// Restarts in the joining phase with a new incarnation. This is durable when the function
    /// returns.
    pub(crate) fn rejoin_as_new(&self, random: &dyn Random) -> Result<(), IdentityError> {
        self.lock().rejoin_as_new(&*self.disk, random, &self.dir)
    }

    fn lock(&self) -> MutexGuard<'_, Identity> {
        self.identity.lock().unwrap_or_else(poisoned)
    }

    /// Records durably that the cluster has accepted this node.
    pub(crate) fn record_accepted(&self) -> Result<(), IdentityError> {
        let identity = self.get();
        let (Some(cluster), false) =
            (identity.cluster(), matches!(identity.phase(), Phase::Member { .. }))
        else {
            return Ok(());
        };
        let founders = identity.founders().to_vec();
        self.enter(Phase::Member { cluster: cluster.to_string(), founders })
    }
}
