//! The routes of policies.

use duramen_broker::labels::amqp::DELIVERY_LIMIT;
use duramen_broker::labels::policy::{Definition, is_spared};
use duramen_broker::{Applied, Operation, Resource, check_policy, follows_policies};
use duramen_topology::{ApplyTo, Change, Policy, PolicyId, PolicyRole};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Answer, Call, Reply};
use crate::error::{Code, Failure};
use crate::labels::{Declared, QueueType};
use crate::node::with_retries;

/// A policy in a request.
#[derive(Debug, Deserialize)]
pub(crate) struct Body {
    pattern: String,
    #[serde(rename = "apply-to")]
    target: Option<ApplyTo>,
    #[serde(default)]
    priority: i64,
    definition: Definition,
}

impl Body {
    pub(crate) fn to_policy(&self, id: PolicyId) -> Result<Policy, Failure> {
        let policy = Policy {
            id,
            pattern: self.pattern.clone(),
            target: self.target.unwrap_or_default(),
            priority: self.priority,
            definition: Value::from(self.definition.clone()).to_string(),
        };
        check_policy(&policy)?;
        Ok(policy)
    }
}

pub(super) fn of_policy(it: &Policy) -> Value {
    json!({
        "vhost": it.id.host,
        "name": it.id.name,
        "pattern": it.pattern,
        "apply-to": it.target,
        "priority": it.priority,
        "definition": serde_json::from_str::<Value>(&it.definition).unwrap_or_default(),
    })
}

impl Call {
    pub(super) async fn policies(&self, method: &str, role: PolicyRole, path: &[&str]) -> Answer {
        let [host, name] = *path else {
            let all = self.visible_policies(self.listed(method, path).await?, role)?;
            return self.list(all.iter().map(of_policy).collect());
        };
        let operation = if method == "GET" { Operation::Describe } else { Operation::Alter };
        self.request.session.authorize(operation, Resource::Cluster)?;
        self.scope(&[host]).await?;
        self.node.refresh().await?;
        let id = PolicyId { host: host.to_owned(), role, name: name.to_owned() };
        let found = self.node.broker.exchanges().read(|it| it.policies().get(&id).cloned())?;
        let (change, reply) = match (method, found) {
            ("PUT", found) => {
                let policy = self.body::<Body>()?.to_policy(id)?;
                let reply = if found.is_some() { Reply::Done } else { Reply::Created };
                (Change::SetPolicies(vec![policy]), reply)
            }
            ("GET", Some(policy)) => return Ok(Reply::Json(of_policy(&policy))),
            ("DELETE", Some(_)) => (Change::DeletePolicy(id), Reply::Done),
            ("GET" | "DELETE", None) => {
                return Err(Code::NotFound.because(format!("no policy '{name}'")));
            }
            _ => return Err(self.unknown()),
        };
        self.change_policies(&change).await.map(|()| reply)
    }

    pub(super) async fn change_policies(&self, change: &Change) -> Result<(), Failure> {
        let queues = self.node.broker.queues();
        with_retries(|| queues.change_policies(&self.request.session, change)).await
    }

    /// Returns none unless the caller may describe the cluster.
    pub(super) fn visible_policies(
        &self,
        host: Option<&str>,
        role: PolicyRole,
    ) -> Result<Vec<Policy>, Failure> {
        if !self.request.session.allows(Operation::Describe, Resource::Cluster) {
            return Ok(Vec::new());
        }
        let all = self.node.broker.exchanges().read(|it| it.policies().clone())?;
        let is_listed =
            |it: &&Policy| it.id.role == role && host.is_none_or(|own| own == it.id.host);
        Ok(all.values().filter(is_listed).cloned().collect())
    }

    /// Adds the fields that say what the policies make of a queue.
    pub(super) fn add_policies(&self, queue: &Declared, value: &mut Value) {
        let mut applied = match self.node.broker.exchanges().policies() {
            Ok(all) if follows_policies(&queue.0) => all.of_queue(queue.name(), queue.kind()),
            _ => Applied::default(),
        };
        applied.definition.retain(|key, _| !is_spared(&queue.0.settings, key));
        if queue.kind() == QueueType::Quorum && self.node.has_level_fourteen() {
            // NServiceBus expects the high limit that it has asked for, which counts as none.
            let asked = applied.definition.get("delivery-limit").and_then(Value::as_u64);
            let limit = queue.number::<u64>(DELIVERY_LIMIT).or(asked);
            value["delivery_limit"] = limit.map_or_else(|| "unlimited".into(), Value::from);
        }
        value["policy"] = applied.policy.into();
        value["operator_policy"] = applied.operator_policy.into();
        value["effective_policy_definition"] = applied.definition.into();
    }
}
