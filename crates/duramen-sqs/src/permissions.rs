//! `AddPermission` and `RemovePermission`, which change a queue's `Policy`.

use serde_json::{Value, json};

use crate::attributes::Queue;
use crate::call::Call;
use crate::error::{Code, Failure, invalid};
use crate::format::{self, NAME_RULE, Parameters, is_name, required};
use crate::limits;
use crate::policies::parse;

/// The actions that `AddPermission` can grant.
const SHARED_ACTIONS: [&str; 9] = [
    "*",
    "ChangeMessageVisibility",
    "DeleteMessage",
    "GetQueueAttributes",
    "GetQueueUrl",
    "ListDeadLetterSourceQueues",
    "PurgeQueue",
    "ReceiveMessage",
    "SendMessage",
];

/// A policy writes a list of one item as that item.
pub(crate) fn one_or_many(items: impl Iterator<Item = String>) -> Value {
    match <[String; 1]>::try_from(Vec::from_iter(items)) {
        Ok([only]) => only.into(),
        Err(all) => all.into(),
    }
}

pub(crate) fn take_statements(policy: &mut Value) -> Vec<Value> {
    match policy["Statement"].take() {
        Value::Array(all) => all,
        Value::Null => Vec::new(),
        only => vec![only],
    }
}

fn check_permission(
    Parameters { label, actions, accounts, .. }: &Parameters,
) -> Result<(), Failure> {
    if !is_name(required("Label", label)?) {
        return Err(invalid(format!("Label {NAME_RULE}")));
    }
    required("Actions", actions.first().map_or("", String::as_str))?;
    if actions.len() > limits::STATEMENT_ACTIONS_MAX {
        return Err(Code::OverLimit.because(format!(
            "a permission has at most {} actions",
            limits::STATEMENT_ACTIONS_MAX
        )));
    }
    if let Some(action) = actions.iter().find(|it| !SHARED_ACTIONS.contains(&it.as_str())) {
        return Err(invalid(format!("the action {action:?} cannot be granted")));
    }
    if accounts.is_empty() {
        return Err(invalid("AWSAccountIds is empty"));
    }
    Ok(())
}

impl Call {
    pub(crate) async fn add_permission(&self, request: &Parameters) -> Result<Value, Failure> {
        check_permission(request)?;
        let queue = self.open_fresh(&request.queue()?).await?;
        let (policy, mut statements) = self.policy_of(&queue);
        if statements.iter().any(|it| it["Sid"] == request.label) {
            return Err(invalid("the policy has a statement with this Label"));
        }
        let accounts =
            one_or_many(request.accounts.iter().map(|it| format!("arn:aws:iam::{it}:root")));
        statements.push(json!({
            "Sid": request.label,
            "Effect": "Allow",
            "Principal": { "AWS": accounts },
            "Action": one_or_many(request.actions.iter().map(|it| format!("SQS:{it}"))),
            "Resource": format::arn(&self.region, &queue.name),
        }));
        self.store_policy(&queue, policy, statements).await
    }

    pub(crate) async fn remove_permission(&self, request: &Parameters) -> Result<Value, Failure> {
        let queue = self.open_fresh(&request.queue()?).await?;
        let (policy, mut statements) = self.policy_of(&queue);
        let place = statements.iter().position(|it| it["Sid"] == request.label);
        statements
            .remove(place.ok_or_else(|| invalid("the policy has no statement with this Label"))?);
        self.store_policy(&queue, policy, statements).await
    }

    /// Returns a queue's policy, and its statements.
    fn policy_of(&self, queue: &Queue) -> (Value, Vec<Value>) {
        let id = format!("{}/SQSDefaultPolicy", format::arn(&self.region, &queue.name));
        let mut policy = queue
            .label("Policy")
            .and_then(parse)
            .unwrap_or_else(|| json!({ "Version": "2012-10-17", "Id": id }));
        let statements = take_statements(&mut policy);
        (policy, statements)
    }

    async fn store_policy(
        &self,
        queue: &Queue,
        mut policy: Value,
        statements: Vec<Value>,
    ) -> Result<Value, Failure> {
        let is_empty = statements.is_empty();
        policy["Statement"] = statements.into();
        let text = if is_empty { String::new() } else { policy.to_string() };
        self.store_attributes(queue, &[("Policy".to_owned(), text)].into()).await
    }
}
