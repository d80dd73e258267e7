//! Planning: checks requests against the state and creates the corresponding commands.

use std::collections::BTreeSet;

use duramen_types::{FeatureLevel, NodeId, PartitionId, ReplicaId, Timestamp, TopicId, label};

use crate::command::{Command, NewPartitions, NewTopic, TopicChange};
use crate::config::{
    CompactionConfig, ConfigKey, InertKey, Settings, TierConfig, needs_level_eight,
};
use crate::error::{ConfigError, PlanError};
use crate::limits::{
    GROUP_SHARDS, GROUPS_TOPIC, NAME_BYTES_MAX, PARTITIONS_MAX, REPLICATION_FACTOR_DEFAULT,
    RESERVED_PREFIX,
};
use crate::placement::place;
use crate::restore::is_mark;
use crate::state::State;
use crate::topic::{ExternalAddresses, Node, Partition, Replica, Topic};

/// A request to create a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicRequest {
    /// The topic's name.
    pub name: String,
    /// The number of partitions; 0 means 1.
    pub partitions: u32,
    /// The number of replicas per partition; 0 means 3, or the number of nodes if there are fewer.
    pub replication_factor: u32,
    /// The settings; values may have units.
    pub settings: Settings,
    /// The nodes for each partition. They determine the numbers of partitions and replicas. If
    /// empty, the cluster chooses the nodes.
    pub nodes: Vec<Vec<NodeId>>,
    /// Nodes that seem to be dead. They are used only if there are not enough others.
    pub avoid: BTreeSet<NodeId>,
}

/// A request for more partitions of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionsRequest {
    /// The topic's name.
    pub name: String,
    /// The new total number of partitions.
    pub total: u32,
    /// The nodes for each new partition; empty to let the cluster choose.
    pub nodes: Vec<Vec<NodeId>>,
    /// Nodes that seem to be dead. They are used only if there are not enough others.
    pub avoid: BTreeSet<NodeId>,
}

/// Plans the creation of a topic. The command contains the ids, the placement and the time.
/// `random` must return random 64-bit numbers.
///
/// # Errors
/// Returns an error for the first invalid name, count or setting.
pub fn plan_create_topic(
    state: &State,
    request: &TopicRequest,
    created_at: Timestamp,
    random: &mut dyn FnMut() -> u64,
) -> Result<Command, PlanError> {
    check_name(&request.name)?;
    plan_topic(state, request, created_at, random)
}

/// Plans the creation of the topic whose partitions are the shards of the consumer groups. `None`
/// requests the default number of partitions.
///
/// # Errors
/// Returns [`PlanError::TopicExists`] if the topic already exists.
pub fn plan_create_groups_topic(
    state: &State,
    partitions: Option<u32>,
    avoid: BTreeSet<NodeId>,
    created_at: Timestamp,
    random: &mut dyn FnMut() -> u64,
) -> Result<Command, PlanError> {
    let name = GROUPS_TOPIC.to_owned();
    let partitions = partitions.unwrap_or(GROUP_SHARDS);
    let request = TopicRequest { name, partitions, avoid, ..TopicRequest::default() };
    plan_topic(state, &request, created_at, random)
}

pub(crate) fn plan_topic(
    state: &State,
    request: &TopicRequest,
    created_at: Timestamp,
    random: &mut dyn FnMut() -> u64,
) -> Result<Command, PlanError> {
    state.cluster_id().ok_or(PlanError::NotFormed)?;
    if let Some(topic) = state.topic(&request.name) {
        return Err(PlanError::TopicExists { name: request.name.as_str().into(), topic: topic.id });
    }
    let settings = canonical_settings(&request.settings)?;
    check_settings(state, &settings)?;
    let given = u32::try_from(request.nodes.len()).unwrap_or(u32::MAX);
    let partitions = if given > 0 { given } else { request.partitions.max(1) };
    if partitions > PARTITIONS_MAX {
        return Err(PlanError::TooManyPartitions { asked: partitions });
    }
    let nodes = state.candidates(&request.avoid).len();
    let asked = match request.nodes.first() {
        Some(nodes) => u32::try_from(nodes.len()).unwrap_or(u32::MAX),
        None => request.replication_factor,
    };
    let replication_factor = match asked {
        0 => u32::try_from(nodes).unwrap_or(u32::MAX).clamp(1, REPLICATION_FACTOR_DEFAULT),
        asked => asked,
    };
    if usize::try_from(replication_factor).is_ok_and(|asked| asked > nodes) {
        return Err(PlanError::NotEnoughNodes { asked: replication_factor, nodes });
    }
    let mut id = [0; 16];
    id[..8].copy_from_slice(&random().to_be_bytes());
    id[8..].copy_from_slice(&random().to_be_bytes());
    let partitions = match request.nodes.is_empty() {
        true => {
            let reserved = if request.name == GROUPS_TOPIC { 0 } else { reserved_replicas(state) };
            place_partitions(
                state,
                &request.avoid,
                (partitions, replication_factor),
                reserved,
                random,
            )?
        }
        false => use_nodes(state, &request.nodes, (0, replication_factor), random)?,
    };
    Ok(Command::CreateTopic(NewTopic {
        name: request.name.clone(),
        id: TopicId::from_random(id),
        replication_factor,
        partitions,
        settings,
        created_at,
    }))
}

/// Returns how many replicas each node must keep free for the group shards, which are created when
/// the first consumer group is used.
fn reserved_replicas(state: &State) -> u64 {
    if state.topic(GROUPS_TOPIC).is_some() { 0 } else { GROUP_SHARDS.into() }
}

/// Places a number of partitions with a number of replicas each. Leaves room for `reserved` more
/// replicas on every node.
fn place_partitions(
    state: &State,
    avoid: &BTreeSet<NodeId>,
    (partitions, replication_factor): (u32, u32),
    reserved: u64,
    random: &mut dyn FnMut() -> u64,
) -> Result<Vec<Partition>, PlanError> {
    let mut candidates = state.candidates(avoid);
    for candidate in &mut candidates {
        candidate.replicas += reserved;
    }
    let before = candidates.clone();
    let placed = place(&mut candidates, partitions, replication_factor, random());
    let chosen = candidates.iter().zip(&before).filter(|(now, then)| now.replicas > then.replicas);
    if let Some((full, _)) = chosen.into_iter().find(|(candidate, _)| candidate.is_overfull(0)) {
        let (node, replicas_max) = (full.node, full.replicas_max);
        return Err(PlanError::NodeFull { node, replicas: full.replicas, replicas_max });
    }
    Ok(placed.into_iter().map(|nodes| draw_partition(nodes, random)).collect())
}

/// Creates partitions on the nodes that the client has chosen. `first` is the first partition's
/// number.
fn use_nodes(
    state: &State,
    chosen: &[Vec<NodeId>],
    (first, replication_factor): (u32, u32),
    random: &mut dyn FnMut() -> u64,
) -> Result<Vec<Partition>, PlanError> {
    let mut partitions = Vec::with_capacity(chosen.len());
    for (partition, nodes) in (first..).map(PartitionId::new).zip(chosen) {
        let refused = |reason| Err(PlanError::Nodes { partition, reason });
        if u32::try_from(nodes.len()) != Ok(replication_factor) {
            return refused("all partitions of a topic have the same number of replicas");
        }
        if nodes.iter().collect::<BTreeSet<_>>().len() != nodes.len() {
            return refused("a node can have one replica only");
        }
        if nodes.iter().any(|node| state.node(*node).is_none() || state.is_leaving(*node)) {
            return refused("a node does not exist or is being removed");
        }
        partitions.push(draw_partition(nodes.clone(), random));
    }
    Ok(partitions)
}

/// Plans additional partitions for a topic, up to a total number. Producers then assign some keys
/// to other partitions than before.
///
/// # Errors
/// Returns an error if the topic is unknown or already has this many partitions, or if the name is
/// reserved.
pub fn plan_add_partitions(
    state: &State,
    request: &PartitionsRequest,
    random: &mut dyn FnMut() -> u64,
) -> Result<Command, PlanError> {
    let PartitionsRequest { name, total, nodes, avoid } = request;
    let total = *total;
    let topic = find_own(state, name)?;
    let present = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    if total > PARTITIONS_MAX {
        return Err(PlanError::TooManyPartitions { asked: total });
    }
    let added = total.checked_sub(present).filter(|added| *added > 0);
    let added = added.ok_or(PlanError::PartitionsExist { asked: total, present })?;
    let replicas = topic.replication_factor;
    let partitions = match u32::try_from(nodes.len()) {
        Ok(0) => {
            place_partitions(state, avoid, (added, replicas), reserved_replicas(state), random)?
        }
        Ok(given) if given == added => use_nodes(state, nodes, (present, replicas), random)?,
        _ => {
            let (partition, reason) =
                (PartitionId::new(present), "not all new partitions have nodes");
            return Err(PlanError::Nodes { partition, reason });
        }
    };
    let (name, topic, first) = (name.clone(), topic.id, PartitionId::new(present));
    Ok(Command::AddPartitions(NewPartitions { name, topic, first, partitions }))
}

fn draw_partition(nodes: Vec<NodeId>, random: &mut dyn FnMut() -> u64) -> Partition {
    let mut replicas: Vec<Replica> = Vec::with_capacity(nodes.len());
    for node in nodes {
        let mut id = ReplicaId::new(random());
        while id == ReplicaId::ZERO || replicas.iter().any(|other| other.id == id) {
            id = ReplicaId::new(id.get().wrapping_add(1));
        }
        replicas.push(Replica { node, id, formed: false });
    }
    Partition { replicas, ..Partition::default() }
}

/// A request to change a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicEdit {
    /// The topic's name.
    pub name: String,
    /// Settings to change; values may have units.
    pub set: Settings,
    /// Keys to reset to their default.
    pub unset: Vec<String>,
    /// The new number of replicas per partition; 0 keeps it.
    pub replication_factor: u32,
}

/// Plans a change of a topic's settings and of its number of replicas.
///
/// # Errors
/// Returns an error if the topic, a key or a value is unknown, if there are fewer nodes than
/// replicas, or if the settings of an internal topic would change.
pub fn plan_alter_topic(state: &State, edit: &TopicEdit) -> Result<Command, PlanError> {
    let TopicEdit { name, set, unset, replication_factor } = edit;
    let topic = if set.is_empty() && unset.is_empty() && *replication_factor > 0 {
        find(state, name)?
    } else {
        find_own(state, name)?
    };
    let replication_factor = Some(*replication_factor).filter(|asked| *asked > 0);
    if let Some(asked) = replication_factor {
        check_replicas(state, topic, asked)?;
    }
    let set = canonical_settings(set)?;
    for key in unset {
        // A key that was set by another version can be removed even if this version does not know
        // it.
        if is_mark(key) || !(topic.settings.contains_key(key) || is_free_form(key)) {
            ConfigKey::parse(key)?;
        }
    }
    let mut after = topic.settings.clone();
    for key in unset {
        after.remove(key);
    }
    after.extend(set.clone());
    if TierConfig::lacks_consent(&topic.settings, &after) {
        return Err(ConfigError::TierInUse.into());
    }
    check_settings(state, &after)?;
    let (name, topic, unset) = (name.clone(), topic.id, unset.clone());
    Ok(Command::AlterTopic(TopicChange { name, topic, set, unset, replication_factor }))
}

fn is_free_form(key: &str) -> bool {
    label::is_label(key) || InertKey::find(key).is_some()
}

fn check_replicas(state: &State, topic: &Topic, asked: u32) -> Result<(), PlanError> {
    let nodes = state.staying_nodes();
    if usize::try_from(asked).is_ok_and(|asked| asked > nodes) {
        return Err(PlanError::NotEnoughNodes { asked, nodes });
    }
    let least = internal_replicas(nodes);
    if topic.is_reserved() && asked < least {
        return Err(PlanError::TooFewReplicas { asked, least });
    }
    Ok(())
}

/// Returns the minimum replication factor of internal topics for this number of nodes.
pub(crate) fn internal_replicas(nodes: usize) -> u32 {
    let is_enough = u32::try_from(nodes).is_ok_and(|nodes| nodes >= REPLICATION_FACTOR_DEFAULT);
    if is_enough { REPLICATION_FACTOR_DEFAULT } else { 1 }
}

/// Plans the deletion of a topic. With the nil id, the topic can have any id.
///
/// # Errors
/// Returns an error if the topic is unknown or has a different id, or if the name is reserved.
pub fn plan_delete_topic(state: &State, name: &str, id: TopicId) -> Result<Command, PlanError> {
    // A restore is abandoned by deleting its topics, and one of them may be reserved.
    let topic = match state.topic(name) {
        Some(topic) if topic.is_restoring() => topic,
        _ => find_own(state, name)?,
    };
    if !id.is_nil() && id != topic.id {
        return Err(PlanError::TopicReplaced { name: name.into(), current: topic.id });
    }
    Ok(Command::DeleteTopic { name: name.into(), topic: topic.id })
}

/// Plans the registration of a node. Returns `None` if it is already registered with the same data.
#[must_use]
pub fn plan_register_node(state: &State, node: &Node) -> Option<Command> {
    let mut node = node.clone();
    if state.require(FeatureLevel::ONE).is_err() {
        // Nodes of an earlier version do not store these fields. Without this, the nodes would have
        // different states after an upgrade.
        node.kafka_address.clear();
        node.replicas_max = 0;
    }
    if state.require(FeatureLevel::FOUR).is_err() {
        node.external = ExternalAddresses::default();
    }
    (state.node(node.id) != Some(&node)).then_some(Command::RegisterNode(node))
}

/// Returns a topic that users may change.
fn find_own<'a>(state: &'a State, name: &str) -> Result<&'a Topic, PlanError> {
    if name.starts_with(RESERVED_PREFIX) {
        return Err(PlanError::ReservedName { name: name.into() });
    }
    find(state, name)
}

fn find<'a>(state: &'a State, name: &str) -> Result<&'a Topic, PlanError> {
    let topic = state.topic(name).map(AsRef::as_ref);
    topic.ok_or_else(|| PlanError::UnknownTopic { name: name.into() })
}

/// Returns whether a topic can have this name.
#[must_use]
pub fn is_topic_name(name: &str) -> bool {
    check_name(name).is_ok()
}

fn check_name(name: &str) -> Result<(), PlanError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if !(1..=NAME_BYTES_MAX).contains(&name.len())
        || !name.bytes().all(is_allowed)
        || matches!(name, "." | "..")
    {
        return Err(PlanError::InvalidName { name: name.into() });
    }
    if name.starts_with(RESERVED_PREFIX) {
        return Err(PlanError::ReservedName { name: name.into() });
    }
    Ok(())
}

/// Checks that all settings of a topic fit together, and that the cluster supports them.
fn check_settings(state: &State, settings: &Settings) -> Result<(), PlanError> {
    if needs_level_eight(settings) {
        state.require(FeatureLevel::EIGHT)?;
    }
    match label::bytes(settings) {
        0 => {}
        1..=label::BYTES_MAX => state.require(FeatureLevel::SIX)?,
        _ => return Err(ConfigError::LabelsTooLarge.into()),
    }
    if let Some(tier) = TierConfig::of(settings) {
        state.require(FeatureLevel::THIRTEEN)?;
        tier.check(settings)?;
    }
    if let Some(compaction) = CompactionConfig::of(settings) {
        // An earlier version would apply retention, and delete the last values of keys.
        state.require(FeatureLevel::FIVE)?;
        compaction.check()?;
    }
    Ok(())
}

fn canonical_settings(settings: &Settings) -> Result<Settings, ConfigError> {
    let canonical = |(key, value): (&String, &String)| {
        let value = match InertKey::find(key) {
            Some(inert) => inert.canonical(value)?,
            None if label::is_label(key) => value.clone(),
            None => ConfigKey::parse(key)?.canonical(value)?,
        };
        Ok((key.clone(), value))
    };
    settings.iter().map(canonical).collect()
}

#[cfg(test)]
mod tests;
