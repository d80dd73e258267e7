//! The rates of queues in the whole cluster. Each node knows those of the partitions that it leads.

use duramen_boxed::boxed;
use duramen_types::{FeatureLevel, NodeId};
use futures::future::join_all;
use tokio::time::timeout;

use super::Queues;
use crate::access::serving_node::ServingNode;
use crate::forward::format::{Answer, PeerCall};
use crate::forward::send::send;
use crate::forward::values::Rates;
use crate::limits;
use crate::series::{STEP_MS, now_ms};

impl Queues {
    /// Returns the sums of the nodes that answer, or `None` for a queue that none of them has measured.
    /// This checks no permission.
    #[boxed]
    pub async fn known_rates(&self, names: &[String]) -> Vec<Option<Rates>> {
        let mut sums = vec![None; names.len()];
        let Ok(local) = self.gate.local() else { return sums };
        if local.metadata().level() < FeatureLevel::FOURTEEN {
            return sums;
        }
        let nodes: Vec<NodeId> = local.metadata().state().nodes().map(|it| it.id).collect();
        for shares in join_all(nodes.into_iter().map(|it| self.rates_at(local, it, names))).await {
            for (sum, share) in sums.iter_mut().zip(shares) {
                if let Some(share) = share {
                    let sum: &mut Rates = sum.get_or_insert_default();
                    sum.received += share.received;
                    sum.done += share.done;
                }
            }
        }
        sums
    }

    async fn rates_at(
        &self,
        local: &ServingNode,
        node: NodeId,
        names: &[String],
    ) -> Vec<Option<Rates>> {
        if node == self.gate.options.id {
            return self.own_rates(local, names);
        }
        let asking = send(local, node, PeerCall::Rates(names.to_vec()));
        if local.host.is_node_up(node)
            && let Ok(Ok(Answer::Rates(all))) = timeout(limits::APPLIED_WAIT, asking).await
        {
            return all;
        }
        Vec::new()
    }

    /// Executes [`PeerCall::Rates`].
    pub(crate) fn own_rates(&self, local: &ServingNode, names: &[String]) -> Vec<Option<Rates>> {
        let step = now_ms(local) / STEP_MS;
        names.iter().map(|name| self.history.rates(name, step)).collect()
    }
}
