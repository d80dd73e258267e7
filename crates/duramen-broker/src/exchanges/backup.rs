//! Exports the topology for a backup, and adds what a restore sends.

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_metadata::Refusal;
use duramen_node::catch_up;
use duramen_topology::names::exchange_queue;
use duramen_topology::{Change, TopologyError};

use super::Exchanges;
use crate::access::authorize::{Operation, Resource};
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::limits;

impl Exchanges {
    /// Returns the encoded items that follow one, or the first ones if `after` is empty.
    ///
    /// # Errors
    /// [`BrokerError`]; `Denied` unless the caller may read these exchanges.
    #[boxed]
    pub async fn export(&self, session: &Session, after: &[u8]) -> Result<Vec<Bytes>, BrokerError> {
        let local = self.gate.admit(session, Operation::Describe, Resource::Cluster)?;
        let after = (!after.is_empty()).then(|| decode(after)).transpose()?;
        catch_up(local).await?;
        let topology = local.metadata().state().topology().cloned().unwrap_or_default();
        let (mut page, mut bytes) = (Vec::new(), 0);
        for change in topology.export().skip_while(|it| Some(it) <= after.as_ref()) {
            let exchange = match &change {
                Change::Declare(it) => Some(&it.name),
                Change::Bind(it) => Some(&it.source),
                _ => None,
            };
            if let Some(name) = exchange {
                self.gate.admit(
                    session,
                    Operation::Read,
                    Resource::Queue(&exchange_queue(name)),
                )?;
            }
            let item = change.encode();
            bytes += item.len();
            page.push(item.into());
            if bytes >= limits::TOPOLOGY_PAGE_BYTES {
                break;
            }
        }
        Ok(page)
    }

    /// Adds exported items. A binding that lacks one of its ends is skipped.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn restore(&self, session: &Session, items: &[Bytes]) -> Result<(), BrokerError> {
        self.gate.admit_operator(session, "restore exchanges and bindings")?;
        let changes: Vec<_> = items.iter().map(|item| decode(item)).collect::<Result<_, _>>()?;
        for change in &changes {
            if let Change::SetPolicies(all) = change {
                all.iter().try_for_each(super::policies::check_policy)?;
            }
        }
        self.commit_all(&changes).await?.into_iter().try_for_each(|result| match result {
            Err(BrokerError::Refused(
                Refusal::UnknownQueue
                | Refusal::Topology(TopologyError::UnknownQueue | TopologyError::UnknownExchange),
            )) => Ok(()),
            result => result,
        })
    }
}

fn decode(item: &[u8]) -> Result<Change, BrokerError> {
    Change::decode(item)
        .filter(Change::is_addition)
        .ok_or_else(|| BrokerError::invalid("item", "is not an item of a backup"))
}
