//! The messages between `dev` and a node. Each is a line of JSON.

use serde::{Deserialize, Serialize};

use super::kind::Action;

/// An order for a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// A fault starts.
    Begin {
        /// The id of the fault's occurrence.
        id: u64,
        /// Its effect.
        action: Action,
    },
    /// A fault ends.
    End {
        /// The id of the fault's occurrence.
        id: u64,
    },
    /// Transfer the leadership of a partition, or of all partitions that the node leads.
    HandOver {
        /// The id of the fault's occurrence.
        id: u64,
        /// The topic and partition; `None` = all.
        partition: Option<(String, u32)>,
    },
}

/// A node's report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Report {
    /// A fault affected operations.
    Hit {
        /// The id of the fault's occurrence.
        id: u64,
        /// The number of affected operations since the last report.
        count: u64,
        /// Details of the last affected operation, such as partition, call or delay.
        detail: String,
    },
    /// The result of a leadership transfer.
    Moved {
        /// The id of the fault's occurrence.
        id: u64,
        /// The number of partitions to transfer that the node was leading.
        led: u64,
        /// The number of these partitions that have another leader now.
        moved: u64,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_lines() {
        let order = Order::HandOver { id: 3, partition: Some(("orders".into(), 1)) };
        let line = serde_json::to_string(&order).unwrap();
        assert_eq!(line, r#"{"hand_over":{"id":3,"partition":["orders",1]}}"#);
        assert_eq!(serde_json::from_str::<Order>(&line).unwrap(), order);
        let report = Report::Hit { id: 3, count: 2, detail: "a\nb".into() };
        let line = serde_json::to_string(&report).unwrap();
        assert!(!line.contains('\n'));
        assert_eq!(serde_json::from_str::<Report>(&line).unwrap(), report);
    }
}
