//! Plans the topic of the schema registry.

use std::collections::BTreeSet;

use duramen_types::{FeatureLevel, NodeId, Timestamp};

use crate::command::Command;
use crate::error::PlanError;
use crate::limits::SCHEMAS_TOPIC;
use crate::plan::{TopicRequest, plan_create_topic, plan_topic};
use crate::state::State;

/// The registry must never lose a record because of its age.
const SETTINGS: &[(&str, &str)] =
    &[("cleanup.policy", "compact"), ("retention.ms", "unlimited"), ("segment.bytes", "16MiB")];

/// Plans the creation of the registry's topic, which has one partition.
///
/// # Errors
/// [`PlanError::TopicExists`] if the topic exists, and [`PlanError::LevelTooLow`] below level 5.
pub fn plan_create_schemas_topic(
    state: &State,
    avoid: BTreeSet<NodeId>,
    created_at: Timestamp,
    random: &mut dyn FnMut() -> u64,
) -> Result<Command, PlanError> {
    state.require(FeatureLevel::FIVE)?;
    let settings = SETTINGS.iter().map(|&(key, value)| (key.into(), value.into())).collect();
    let name = SCHEMAS_TOPIC.to_owned();
    let request = TopicRequest { name, settings, avoid, ..TopicRequest::default() };
    plan_topic(state, &request, created_at, random)
}

/// Plans the creation of a topic from a backup. The registry's topic gets its usual settings and
/// number of replicas, and all others those of the request.
///
/// # Errors
/// As [`plan_create_topic`] and [`plan_create_schemas_topic`].
pub fn plan_restore_topic(
    state: &State,
    request: &TopicRequest,
    created_at: Timestamp,
    random: &mut dyn FnMut() -> u64,
) -> Result<Command, PlanError> {
    if request.name == SCHEMAS_TOPIC {
        return plan_create_schemas_topic(state, request.avoid.clone(), created_at, random);
    }
    plan_create_topic(state, request, created_at, random)
}
