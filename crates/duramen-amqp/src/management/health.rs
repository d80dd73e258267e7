//! The nodes, and the checks that health probes call.

use duramen_broker::{NodeDescription, Operation, Resource};
use duramen_types::{MetadataIndex, NodeId};
use serde_json::{Value, json};

use super::{Answer, Call, Reply};
use crate::error::Failure;

impl Call {
    /// A node that is not ready fails every check.
    pub(super) async fn check_health(&self, check: &[&str]) -> Answer {
        if let Err(reason) = self.node.broker.ready() {
            return Ok(Reply::Unhealthy(reason));
        }
        let own = self.node.broker.peers().node_id();
        let mut alarms = self.describe_nodes().await?;
        alarms.retain(|it| it.disk_full);
        match check {
            ["alarms"] => {}
            ["local-alarms"] => alarms.retain(|it| it.node.id == own),
            ["node" | "virtual-hosts" | "is-in-service" | "ready-to-serve-clients"]
            | ["metadata-store", "initialized"]
            | ["protocol-listener", "amqp" | "amqp091" | "http"] => alarms.clear(),
            _ => return Err(self.unknown()),
        }
        Ok(match alarms.first() {
            Some(full) => {
                Reply::Unhealthy(format!("the disk of {} is nearly full", node_name(full.node.id)))
            }
            None => Reply::Json(json!({"status": "ok"})),
        })
    }

    pub(super) async fn nodes(&self) -> Result<Vec<Value>, Failure> {
        self.request.session.authorize(Operation::Describe, Resource::Cluster)?;
        Ok(self.describe_nodes().await?.iter().map(of_node).collect())
    }

    async fn describe_nodes(&self) -> Result<Vec<NodeDescription>, Failure> {
        let admin = self.node.broker.admin();
        Ok(admin.describe_cluster(&self.request.session, MetadataIndex::ZERO).await?.nodes)
    }
}

pub(super) fn node_name(id: NodeId) -> String {
    format!("duramen@{id}")
}

fn of_node(it: &NodeDescription) -> Value {
    json!({
        "name": node_name(it.node.id),
        "type": "disc",
        "running": it.alive,
        "being_drained": it.leaving || it.sickness.is_some(),
        "disk_free_alarm": it.disk_full,
        "mem_alarm": false,
        "partitions": [],
    })
}
