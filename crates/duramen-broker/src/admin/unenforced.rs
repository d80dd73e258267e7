//! Finds the settings of other systems that are stored but not enforced.

use duramen_metadata::{Settings, State};
use duramen_types::label;

use crate::access::authorize::{Caller, Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::limits;

/// The labels, and what their users call them.
const LABELS: [(&str, &str); 5] = [
    ("label.sqs.Policy", "Policy"),
    ("label.sqs.KmsMasterKeyId", "KmsMasterKeyId"),
    ("label.sqs.SqsManagedSseEnabled", "SqsManagedSseEnabled"),
    (label::IAM_POLICY, "IAM policy"),
    (label::EXPIRATION, "expiration_policy"),
];

/// Returns a line for each of the first topics and queues that have such settings.
pub(super) fn report(local: &ServingNode, state: &State, caller: &Caller) -> Vec<String> {
    let queues = state.queues().iter().filter_map(|it| {
        line("queue", &it.name, &it.settings)
            .filter(|_| local.guard.allows(caller, Operation::Describe, Resource::Queue(&it.name)))
    });
    let topics = state.topics().filter_map(|it| {
        line("topic", &it.name, &it.settings).filter(|_| {
            local.guard.allows(caller, Operation::DescribeConfigs, Resource::Topic(&it.name))
        })
    });
    let is_active = |text: &&str| text.contains(">true<") || text.contains("<CorsRule>");
    let azure = state
        .label(label::AZURE_PROPERTIES)
        .filter(is_active)
        .map(|_| "Azure's service properties".to_owned());
    azure.into_iter().chain(queues).chain(topics).take(limits::REPORTED_SETTINGS).collect()
}

fn line(kind: &str, name: &str, settings: &Settings) -> Option<String> {
    let is_set =
        |key: &str| settings.get(key).is_some_and(|value| !matches!(value.as_str(), "" | "false"));
    let found: Vec<_> =
        LABELS.iter().filter(|(key, _)| is_set(key)).map(|(_, name)| *name).collect();
    (!found.is_empty()).then(|| format!("{kind} {name}: {}", found.join(", ")))
}
