//! Gives the queue of the detour its dead-letter exchange by a policy, and keeps changing the policies
//! in ways that must cost no message.

use serde_json::{Value, json};
use tokio::time::sleep;

use super::detour::{SOURCE, TARGET};
use super::drawn::Detour;
use super::{Clients, EXCHANGE, RETRY};
use crate::simulation::management;
use crate::simulation::plan::Plan;

/// More than a run sends.
const LENGTH_MIN: u64 = 100_000;

fn put(list: &str, definition: &Value) -> String {
    let policy = json!({ "pattern": format!("^{SOURCE}$"), "definition": definition });
    format!("PUT {list}/%2F/{SOURCE} {policy}")
}

fn policy(detour: Detour, length: u64) -> String {
    let mut definition = json!({
        "dead-letter-exchange": EXCHANGE,
        "dead-letter-routing-key": TARGET,
        "max-length": length,
    });
    if let Detour::Requeued(limit) = detour {
        definition["delivery-limit"] = limit.into();
    }
    put("policies", &definition)
}

impl Clients<'_> {
    /// Repeats a call at random nodes until one has answered it.
    async fn manage(&self, line: &str) {
        while !self.world.is_violated() {
            let node = Plan::node_name(1 + self.env.random.below(self.world.plan.nodes));
            let status = Box::pin(management::call(&self.env, &node, line)).await;
            self.world.note(format_args!("{node} answers {status:?} to {line}"));
            match status {
                Ok(201 | 204) => return,
                Ok(404) if line.starts_with("DELETE") => return,
                Ok(503) | Err(_) => sleep(RETRY).await,
                Ok(status) => self.world.violated(format!("{node} answers {status} to {line}")),
            }
        }
    }

    pub(super) async fn set_policy(&self, detour: Detour) {
        self.manage(&policy(detour, LENGTH_MIN)).await;
    }

    pub(super) async fn change_policies(&self, detour: Detour) {
        while !self.world.is_load_over() {
            let number = LENGTH_MIN + self.next_number();
            let line = match self.env.random.below(3) {
                0 => policy(detour, 2 * number),
                1 => put("operator-policies", &json!({ "max-length": number })),
                _ => format!("DELETE operator-policies/%2F/{SOURCE} "),
            };
            self.manage(&line).await;
            sleep(10 * RETRY).await;
        }
    }
}
