//! Translates the loads of nodes and the moves between them.

use duramen_broker::{BalanceDescription, MoveKind};
use duramen_proto::v1;

pub(crate) fn response(described: BalanceDescription) -> v1::DescribeBalanceResponse {
    let nodes = described.reports.0.iter().map(|(node, report)| {
        let loads = || report.replicas.values();
        v1::NodeLoad {
            node_id: node.get(),
            leaders: loads().map(|load| u64::from(load.leads)).sum(),
            bytes: loads().map(|load| load.bytes).fold(0, u64::saturating_add),
            bytes_per_second: loads().filter_map(|load| load.rate).fold(0, u64::saturating_add),
            free_bytes: report.free_bytes,
        }
    });
    let moves = described.moves.into_iter().map(|(topic, kind, it)| v1::PartitionMove {
        topic,
        partition: it.partition.partition.get(),
        kind: name(kind).to_owned(),
        from: it.from.get(),
        to: it.to.get(),
        bytes: it.bytes,
    });
    v1::DescribeBalanceResponse {
        paused: described.paused,
        nodes: nodes.collect(),
        moves: moves.collect(),
    }
}

const fn name(kind: MoveKind) -> &'static str {
    match kind {
        MoveKind::Leader => "leader",
        MoveKind::Balance => "balance",
        MoveKind::Drain => "drain",
        MoveKind::Resize => "resize",
        MoveKind::Repair => "repair",
        MoveKind::Manual => "manual",
    }
}
