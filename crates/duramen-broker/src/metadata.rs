//! Lets listeners read the metadata, and wait until it is current.

use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_metadata::{Command, State};
use duramen_node::find_fresh;
use duramen_types::{FeatureLevel, label};

use crate::access::authorize::{Operation, Resource};
use crate::access::gate::Gate;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::send::{await_applied, await_queue_known};

/// This node's copy of the metadata.
#[derive(Debug)]
pub struct Metadata {
    gate: Arc<Gate>,
}

impl Metadata {
    pub(crate) const fn new(gate: Arc<Gate>) -> Self {
        Self { gate }
    }

    /// Reads this node's metadata without checking permissions. `read` must not call the broker.
    ///
    /// # Errors
    /// [`BrokerError`] if the node is not ready.
    pub fn read<T>(&self, read: impl FnOnce(&State) -> T) -> Result<T, BrokerError> {
        Ok(read(&self.gate.local()?.metadata().state()))
    }

    /// Checks that this node's copy does not stand still.
    ///
    /// # Errors
    /// [`BrokerError::SteppedAside`] if another node would give a better answer.
    pub fn check_is_current(&self) -> Result<(), BrokerError> {
        Ok(self.gate.local()?.check_metadata_is_current()?)
    }

    /// Checks that this node may say that something does not exist.
    ///
    /// # Errors
    /// [`BrokerError`] if its copy may lack more than the last few seconds.
    pub fn check_is_recent(&self) -> Result<(), BrokerError> {
        Ok(self.gate.local()?.check_metadata_is_recent()?)
    }

    /// Waits until this node may choose the recipients of a message. Read the routes only afterwards.
    ///
    /// # Errors
    /// [`BrokerError`] if other nodes may have confirmed routes that this one lacks.
    pub async fn await_routes(&self) -> Result<(), BrokerError> {
        Ok(self.gate.local()?.await_routes().await?)
    }

    /// Sets a label of the cluster.
    ///
    /// # Errors
    /// [`BrokerError`], also below feature level 10.
    #[boxed]
    pub async fn set_label(
        &self,
        session: &Session,
        key: &'static str,
        value: String,
    ) -> Result<(), BrokerError> {
        let local = self.gate.admit(session, Operation::AlterConfigs, Resource::Cluster)?;
        local.metadata().state().require(FeatureLevel::TEN)?;
        if value.len() > label::BYTES_MAX {
            return Err(BrokerError::invalid(
                "label",
                format!("must have at most {} bytes", label::BYTES_MAX),
            ));
        }
        local.writer.propose(&Command::SetLabel(key.to_owned(), value)).await?;
        Ok(())
    }

    /// Returns the cluster's feature level as this node knows it.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        self.gate.local().map_or(FeatureLevel::BASE, |local| local.metadata().level())
    }

    /// Waits until this node knows every change of the metadata that was committed before the call.
    ///
    /// # Errors
    /// [`BrokerError`] if the metadata group is not available.
    #[boxed]
    pub async fn refresh(&self) -> Result<(), BrokerError> {
        find_fresh(self.gate.local()?, |_| None::<()>).await?;
        Ok(())
    }

    /// Like [`Self::refresh`], without its limit of the rate. A listener calls it after it
    /// has authorized a change, and before it plans the change.
    ///
    /// # Errors
    /// [`BrokerError`] if the metadata group is not available.
    #[boxed]
    pub async fn catch_up(&self) -> Result<(), BrokerError> {
        Ok(duramen_node::catch_up(self.gate.local()?).await?)
    }

    /// Waits for a limited time until all reachable nodes know the metadata that this node knows.
    #[boxed]
    pub async fn spread(&self) {
        if let Ok(local) = self.gate.local() {
            await_applied(local, local.metadata().applied()).await;
        }
    }

    /// Like [`Self::spread`], but only for one queue or stream. Call it before telling a client that it
    /// exists.
    #[boxed]
    pub async fn spread_queue(&self, name: &str) {
        if let Ok(local) = self.gate.local() {
            await_queue_known(local, name).await;
        }
    }
}
