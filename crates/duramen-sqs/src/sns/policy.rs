//! A topic's `Policy`, which is stored but not enforced.

use duramen_broker::Operation;
use serde_json::{Value, json};

use super::query::Request;
use super::topic::{SnsTopic, label};
use crate::call::Call;
use crate::error::{Failure, invalid};
use crate::format::{ACCOUNT, required};
use crate::permissions::{one_or_many, take_statements};
use crate::policies;

/// The actions that a policy can grant.
const ACTIONS: [&str; 8] = [
    "GetTopicAttributes",
    "SetTopicAttributes",
    "AddPermission",
    "RemovePermission",
    "DeleteTopic",
    "Subscribe",
    "ListSubscriptionsByTopic",
    "Publish",
];

/// Returns the policy. Provisioning tools expect that every topic has one.
pub(super) fn text(topic: &SnsTopic, region: &str) -> String {
    if let Some(text) = topic.attribute("Policy") {
        return text.to_owned();
    }
    let statement = json!({
        "Sid": "__default_statement_ID",
        "Effect": "Allow",
        "Principal": { "AWS": "*" },
        "Action": ACTIONS.map(|it| format!("SNS:{it}")),
        "Resource": topic.arn(region),
        "Condition": { "StringEquals": { "AWS:SourceOwner": ACCOUNT } },
    });
    json!({ "Version": "2008-10-17", "Id": "__default_policy_ID", "Statement": [statement] })
        .to_string()
}

pub(super) async fn add_permission(call: &Call, request: &Request) -> Result<Value, Failure> {
    required("Label", &request.label)?;
    required("AWSAccountId", request.accounts.first().map_or("", String::as_str))?;
    required("ActionName", request.action_names.first().map_or("", String::as_str))?;
    if let Some(action) = request.action_names.iter().find(|it| !ACTIONS.contains(&it.as_str())) {
        return Err(invalid(format!("the action {action:?} cannot be granted")));
    }
    edit(call, request, |topic, statements| {
        if statements.iter().any(|it| it["Sid"] == request.label) {
            return Err(invalid("the policy has a statement with this Label"));
        }
        let accounts = request.accounts.iter().map(|it| format!("arn:aws:iam::{it}:root"));
        statements.push(json!({
            "Sid": request.label,
            "Effect": "Allow",
            "Principal": { "AWS": one_or_many(accounts) },
            "Action": one_or_many(request.action_names.iter().map(|it| format!("SNS:{it}"))),
            "Resource": topic.arn(&call.region),
        }));
        Ok(())
    })
    .await
}

pub(super) async fn remove_permission(call: &Call, request: &Request) -> Result<Value, Failure> {
    edit(call, request, |_, statements| {
        statements.retain(|it| it["Sid"] != request.label);
        Ok(())
    })
    .await
}

async fn edit(
    call: &Call,
    request: &Request,
    change: impl FnOnce(&SnsTopic, &mut Vec<Value>) -> Result<(), Failure>,
) -> Result<Value, Failure> {
    let topic = SnsTopic::open(call, &request.topic_arn, Operation::AlterConfigs).await?;
    let policy = policies::parse(&text(&topic, &call.region));
    let mut policy = policy.ok_or_else(|| invalid("the topic's Policy is invalid or too long"))?;
    let mut statements = take_statements(&mut policy);
    change(&topic, &mut statements)?;
    policy["Statement"] = statements.into();
    topic.alter(call, [(label("Policy"), policy.to_string())].into(), Vec::new()).await?;
    Ok(Value::Null)
}
