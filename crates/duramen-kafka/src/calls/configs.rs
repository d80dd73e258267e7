//! `DescribeConfigs`, `AlterConfigs` and `IncrementalAlterConfigs`.

use std::collections::{BTreeMap, BTreeSet};

use duramen_auth::{Operation, Resource};
use duramen_broker::{BrokerError, TopicDescription};
use duramen_metadata::TopicEdit;
use duramen_types::label;
use tokio::task::coop::consume_budget;

use super::{distinct, node_id, share};
use crate::address::address_of;
use crate::context::Context;
use crate::error::{Failure, admin_code, code, error_fields};
use crate::format::RequestHeader;
use crate::limits;
use crate::messages::*;
use crate::settings::{self, Kind, NodeFacts, Setting};

/// Kinds of resources that have settings.
const TOPIC: i8 = 2;
const NODE: i8 = 4;
const GROUP: i8 = 32;

/// Operations of an incremental change.
const SET: i8 = 0;
const RESET: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// Sources of a value.
const OF_THIS_TOPIC: i8 = 1;
const OF_THE_NODE: i8 = 4;
const DEFAULT: i8 = 5;
const OF_THIS_GROUP: i8 = 8;

fn failure(error: &BrokerError) -> Failure {
    (admin_code(error), error.describe())
}

fn source(setting: &Setting, resource_type: i8) -> i8 {
    match (setting.is_explicit, setting.is_fixed) {
        (true, _) if resource_type == GROUP => OF_THIS_GROUP,
        (true, _) => OF_THIS_TOPIC,
        (false, true) => OF_THE_NODE,
        (false, false) => DEFAULT,
    }
}

/// Authorizes access to settings. Unknown types of resources belong to the cluster.
fn authorize(
    context: &Context,
    operation: Operation,
    resource_type: i8,
    name: &str,
) -> Result<(), Failure> {
    let resource = match resource_type {
        TOPIC => Resource::Topic(name),
        GROUP => Resource::Queue(name),
        _ => Resource::Cluster,
    };
    context.authorize(operation, resource).map_err(|error| failure(&error))
}

/// Returns the settings of a new topic for the response to `CreateTopics`.
pub(super) fn described_settings(topic: &TopicDescription) -> Vec<CreatableTopicConfigs> {
    let described = |setting: Setting| CreatableTopicConfigs {
        name: setting.name.to_owned(),
        config_source: source(&setting, TOPIC),
        value: Some(setting.value),
        read_only: setting.is_fixed,
        is_sensitive: false,
    };
    settings::of_topic(topic).into_iter().map(described).collect()
}

pub(super) async fn describe_configs(
    context: &Context,
    _: &RequestHeader,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let resources = distinct(request.resources, |it| (it.resource_type, it.resource_name.clone()));
    let mut results = Vec::with_capacity(resources.len());
    let mut groups = 0;
    for resource in resources {
        consume_budget().await;
        groups += usize::from(resource.resource_type == GROUP);
        let found = if resource.resource_type == GROUP && groups > limits::CONFIG_GROUPS_MAX {
            Err((code::INVALID_REQUEST, "describe fewer groups in one request".to_owned()))
        } else {
            find_settings(context, &resource).await
        };
        let answer = DescribeConfigsResult {
            resource_type: resource.resource_type,
            resource_name: resource.resource_name,
            ..Default::default()
        };
        results.push(match found {
            Ok(mut found) => {
                if let Some(keys) = resource.configuration_keys.as_ref().filter(|it| !it.is_empty())
                {
                    found.retain(|setting| keys.iter().any(|key| key == setting.name));
                }
                let (synonyms, documentation) =
                    (request.include_synonyms, request.include_documentation);
                let described =
                    |it| describe_setting(it, resource.resource_type, synonyms, documentation);
                DescribeConfigsResult {
                    configs: found.into_iter().map(described).collect(),
                    ..answer
                }
            }
            Err((error_code, reason)) => {
                DescribeConfigsResult { error_code, error_message: Some(reason), ..answer }
            }
        });
    }
    DescribeConfigsResponse { results, ..Default::default() }
}

async fn find_settings(
    context: &Context,
    resource: &DescribeConfigsResource,
) -> Result<Vec<Setting>, Failure> {
    let (session, name) = (context.session(), resource.resource_name.as_str());
    authorize(context, Operation::DescribeConfigs, resource.resource_type, name)?;
    match resource.resource_type {
        TOPIC => {
            let found = context.broker.topics().topic_settings(&session, name);
            found.map(|topic| settings::of_topic(&topic)).map_err(|error| failure(&error))
        }
        // An empty name stands for the cluster-wide dynamic settings. There are none.
        NODE if name.is_empty() => Ok(Vec::new()),
        NODE => {
            let cluster = context
                .broker
                .topics()
                .cluster_routes(&session)
                .map_err(|error| failure(&error))?;
            let own = cluster.nodes.iter().find(|node| node.id == cluster.this_node);
            let id = node_id(cluster.this_node);
            if name != id.to_string() {
                let reason = format!("this is node {id}: send the request to node {name}");
                return Err((code::INVALID_REQUEST, reason));
            }
            let retention_minutes = context.broker.groups().group_retention().as_secs() / 60;
            Ok(settings::of_node(&NodeFacts {
                id,
                address: own
                    .map(|node| address_of(node, context.side).to_owned())
                    .unwrap_or_default(),
                rack: own.map(|node| node.rack.clone()).unwrap_or_default(),
                protocol: if context.is_secured() { "SASL_SSL" } else { "PLAINTEXT" },
                nodes: cluster.nodes.len(),
                auto_create_topics: context.options.auto_create_topics,
                partitions: context.options.default_partitions.max(1),
                initial_delay_ms: context.broker.groups().group_initial_delay().as_millis(),
                group_retention_minutes: i32::try_from(retention_minutes).unwrap_or(i32::MAX),
            }))
        }
        GROUP => {
            let queue = context
                .broker
                .queues()
                .look_up_queue(&session, name)
                .map_err(|error| failure(&error))?;
            Ok(settings::of_group(queue.as_deref(), context.broker.queues().available_settings()))
        }
        kind => Err((code::INVALID_REQUEST, format!("resources of type {kind} have no settings"))),
    }
}

fn describe_setting(
    setting: Setting,
    resource_type: i8,
    synonyms: bool,
    documentation: bool,
) -> DescribeConfigsResourceResult {
    let config_source = source(&setting, resource_type);
    let mut known = Vec::new();
    if synonyms {
        let one = |value: &str, source| DescribeConfigsSynonym {
            name: setting.name.to_owned(),
            value: Some(value.to_owned()),
            source,
        };
        if setting.is_explicit {
            known.push(one(&setting.value, config_source));
        }
        known.push(one(
            &setting.default_value,
            if setting.is_fixed { OF_THE_NODE } else { DEFAULT },
        ));
    }
    DescribeConfigsResourceResult {
        name: setting.name.to_owned(),
        value: Some(setting.value),
        read_only: setting.is_fixed,
        config_source,
        is_sensitive: false,
        synonyms: known,
        config_type: setting.kind as i8,
        documentation: documentation.then(|| setting.documentation.to_owned()),
    }
}

/// Changes of settings: new values, and the names of settings to reset.
type Changes = (BTreeMap<String, String>, Vec<String>);

/// Changes the settings of a resource.
async fn alter(
    context: &Context,
    (resource_type, resource_name): (i8, String),
    plan: impl FnOnce(&[Setting]) -> Result<Changes, Failure> + Send,
    validate_only: bool,
) -> AlterConfigsResourceResponse {
    let (session, name) = (context.session(), resource_name.as_str());
    let altered = async {
        authorize(context, Operation::AlterConfigs, resource_type, name)?;
        if resource_type != TOPIC && resource_type != GROUP {
            let reason = "only topics and groups have settings that clients can change";
            return Err((code::INVALID_REQUEST, reason.to_owned()));
        }
        context.broker.metadata().catch_up().await.map_err(|error| failure(&error))?;
        if resource_type == GROUP {
            // No setting of a group is a list, and `AlterConfigs` must not reset the settings of a
            // queue that Kafka's tools do not know. The plan therefore gets no current values.
            return share::admin::configure(context, name, plan(&[])?, validate_only).await;
        }
        let found = context.broker.topics().topic_settings(&session, name);
        let topic = found.map_err(|error| failure(&error))?;
        let known = settings::of_topic(&topic);
        let (set, mut unset) = plan(&known)?;
        // MirrorMaker deletes every key that has its default in the source's version of Kafka.
        unset.retain(|key| label::is_label(key) || known.iter().any(|it| it.name == key));
        let edit = TopicEdit { name: name.to_owned(), set, unset, replication_factor: 0 };
        let altered =
            context.broker.topics().alter_known_topic(&session, &edit, validate_only).await;
        altered.map(drop).map_err(|error| failure(&error))
    };
    let (error_code, error_message) = error_fields(&altered.await);
    AlterConfigsResourceResponse { error_code, error_message, resource_type, resource_name }
}

pub(super) async fn alter_configs(
    context: &Context,
    _: &RequestHeader,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let mut responses = Vec::with_capacity(request.resources.len());
    for AlterConfigsResource { resource_type, resource_name, configs } in request.resources {
        consume_budget().await;
        // All other settings are reset.
        let plan = |now: &[Setting]| {
            let set = configs.into_iter().filter_map(|it| Some((it.name, it.value?)));
            let set: BTreeMap<String, String> = set.collect();
            let explicit = now.iter().filter(|setting| setting.is_explicit);
            let unset = explicit.filter(|setting| !set.contains_key(setting.name));
            let unset = unset.map(|setting| setting.name.to_owned()).collect();
            Ok((set, unset))
        };
        let resource = (resource_type, resource_name);
        responses.push(alter(context, resource, plan, request.validate_only).await);
    }
    AlterConfigsResponse { responses, ..Default::default() }
}

pub(super) async fn incremental_alter_configs(
    context: &Context,
    _: &RequestHeader,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let mut responses = Vec::with_capacity(request.resources.len());
    for IncrementalResource { resource_type, resource_name, configs } in request.resources {
        consume_budget().await;
        if resource_type == NODE && configs.iter().all(is_ignored_for_a_node) {
            // A node's settings cannot be changed, so there is nothing to reset. Tools that move
            // partitions reset settings that they have never set.
            let (error_code, error_message) =
                error_fields(&authorize(context, Operation::AlterConfigs, NODE, ""));
            responses.push(AlterConfigsResourceResponse {
                error_code,
                error_message,
                resource_type,
                resource_name,
            });
            continue;
        }
        let plan = |now: &[Setting]| plan_increments(configs, now);
        let resource = (resource_type, resource_name);
        responses.push(alter(context, resource, plan, request.validate_only).await);
    }
    IncrementalAlterConfigsResponse { responses, ..Default::default() }
}

fn plan_increments(configs: Vec<IncrementalConfig>, now: &[Setting]) -> Result<Changes, Failure> {
    let (mut set, mut unset) = (BTreeMap::new(), Vec::new());
    for IncrementalConfig { name, config_operation, value } in configs {
        if value.is_none() && config_operation != RESET {
            return Err((code::INVALID_REQUEST, "only a deletion may lack a value".to_owned()));
        }
        let value = value.unwrap_or_default();
        let current = now.iter().find(|setting| setting.name == name);
        match (config_operation, current) {
            (SET, _) => drop(set.insert(name, value)),
            (RESET, _) => unset.push(name),
            (APPEND | SUBTRACT, Some(current)) if current.kind == Kind::List => {
                let mut items: Vec<&str> =
                    current.value.split(',').filter(|item| !item.is_empty()).collect();
                let given: Vec<&str> = value.split(',').collect();
                if config_operation == APPEND {
                    items = distinct([items, given].concat(), |it| *it);
                } else {
                    let given = BTreeSet::from_iter(given);
                    items.retain(|item| !given.contains(item));
                }
                set.insert(name, items.join(","));
            }
            (APPEND | SUBTRACT, _) => {
                return Err((code::INVALID_CONFIG, format!("{name} is not a list")));
            }
            (other, _) => {
                return Err((code::INVALID_REQUEST, format!("unknown operation {other}")));
            }
        }
    }
    Ok((set, unset))
}

/// Kafka's tool for moving partitions sets throttles, and resets them afterwards. They have no effect.
fn is_ignored_for_a_node(config: &IncrementalConfig) -> bool {
    const THROTTLES: [&str; 3] = [
        "leader.replication.throttled.rate",
        "follower.replication.throttled.rate",
        "replica.alter.log.dirs.io.max.bytes.per.second",
    ];
    config.config_operation == RESET || THROTTLES.contains(&&*config.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_added_to_lists_and_removed_from_them() {
        let list = Setting {
            name: "cleanup.policy",
            value: "delete".into(),
            default_value: "delete".into(),
            is_explicit: false,
            is_fixed: false,
            kind: Kind::List,
            documentation: "",
        };
        let number = Setting { name: "retention.ms", kind: Kind::Long, ..list.clone() };
        let now = [list, number];
        let change = |name: &str, config_operation: i8, value: &str| {
            let value = Some(value.to_owned());
            plan_increments(
                vec![IncrementalConfig { name: name.into(), config_operation, value }],
                &now,
            )
        };
        let value = |changes: Result<Changes, Failure>| changes.unwrap().0.into_values().next();
        assert_eq!(
            value(change("cleanup.policy", APPEND, "compact")).as_deref(),
            Some("delete,compact")
        );
        assert_eq!(value(change("cleanup.policy", APPEND, "delete")).as_deref(), Some("delete"));
        assert_eq!(value(change("cleanup.policy", SUBTRACT, "delete")).as_deref(), Some(""));
        assert_eq!(change("retention.ms", RESET, "").unwrap().1, ["retention.ms"]);
        assert_eq!(change("retention.ms", APPEND, "1").unwrap_err().0, code::INVALID_CONFIG);
    }
}
