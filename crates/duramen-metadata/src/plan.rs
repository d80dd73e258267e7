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
mod tests {
    use duramen_types::{ClusterId, FeatureLevel, MetadataIndex};

    use super::*;
    use crate::outcome::Outcome;

    fn node(id: u64) -> Node {
        Node {
            id: NodeId::new(id),
            incarnation: ReplicaId::new(100 + id),
            client_address: format!("n{id}:9093"),
            peer_address: format!("n{id}:9094"),
            http_address: String::new(),
            external: Default::default(),
            kafka_address: String::new(),
            rack: String::new(),
            version: "0.1.0".into(),
            replicas_max: 0,
        }
    }

    fn cluster(nodes: u64) -> State {
        cluster_at(FeatureLevel::NEWEST, nodes)
    }

    fn cluster_at(level: FeatureLevel, nodes: u64) -> State {
        let mut state = State::default();
        let cluster = ClusterId::from_bytes([1; 16]);
        let form = Command::FormCluster { cluster, level };
        state.apply(MetadataIndex::new(1), &form);
        for id in 1..=nodes {
            state.apply(MetadataIndex::new(1 + id), &Command::RegisterNode(node(id)));
        }
        state
    }

    fn counter() -> impl FnMut() -> u64 {
        let mut number = 0;
        move || {
            number += 1;
            number
        }
    }

    fn create(state: &State, request: &TopicRequest) -> Result<NewTopic, PlanError> {
        match plan_create_topic(state, request, Timestamp::EPOCH, &mut counter())? {
            Command::CreateTopic(topic) => Ok(topic),
            other => panic!("{other:?}"),
        }
    }

    fn named(name: &str) -> TopicRequest {
        TopicRequest { name: name.into(), ..TopicRequest::default() }
    }

    #[test]
    fn default_is_one_partition_with_three_replicas() {
        let topic = create(&cluster(5), &named("orders")).unwrap();
        assert_eq!((topic.partitions.len(), topic.replication_factor), (1, 3));
        let ids: BTreeSet<_> = topic.partitions[0].replicas.iter().map(|r| r.id).collect();
        assert_eq!(ids.len(), 3);
        assert_eq!(create(&cluster(2), &named("orders")).unwrap().replication_factor, 2);
    }

    #[test]
    fn planned_topic_is_accepted_once() {
        let mut state = cluster(3);
        let request = TopicRequest { partitions: 12, ..named("orders") };
        let topic = create(&state, &request).unwrap();
        let outcome = state.apply(MetadataIndex::new(9), &Command::CreateTopic(topic.clone()));
        assert_eq!(outcome, Outcome::TopicCreated { topic: topic.id });
        let again = create(&state, &request).unwrap_err();
        assert_eq!(again, PlanError::TopicExists { name: "orders".into(), topic: topic.id });
    }

    #[test]
    fn invalid_names_are_rejected() {
        let state = cluster(1);
        for name in ["", ".", "..", "a b", "ä", "a/b", &"x".repeat(250)] {
            let error = create(&state, &named(name)).unwrap_err();
            assert!(matches!(error, PlanError::InvalidName { .. }), "{name}: {error}");
        }
        for name in ["a", "...", "A.b_c-9", "__mine", &"x".repeat(249)] {
            create(&state, &named(name)).unwrap();
        }
        let error = create(&state, &named("__duramen_groups")).unwrap_err();
        assert!(matches!(error, PlanError::ReservedName { .. }));
    }

    #[test]
    fn numbers_of_partitions_and_replicas_are_limited() {
        let state = cluster(2);
        let error = create(&state, &TopicRequest { replication_factor: 3, ..named("a") });
        assert_eq!(error.unwrap_err(), PlanError::NotEnoughNodes { asked: 3, nodes: 2 });
        let error = create(&state, &TopicRequest { partitions: 10_001, ..named("a") });
        assert_eq!(error.unwrap_err(), PlanError::TooManyPartitions { asked: 10_001 });
        let error = create(&cluster(0), &named("a")).unwrap_err();
        assert_eq!(error, PlanError::NotEnoughNodes { asked: 1, nodes: 0 });
        let error = create(&State::default(), &named("a")).unwrap_err();
        assert_eq!(error, PlanError::NotFormed);
    }

    #[test]
    fn topic_with_too_many_replicas_for_a_node_is_rejected() {
        let mut state = cluster(3);
        for (id, replicas_max) in [(1, 26), (2, 26), (3, 0)] {
            let node = Node { replicas_max, ..node(id) };
            state.apply(MetadataIndex::new(9 + id), &Command::RegisterNode(node));
        }
        let wide = |partitions, replication_factor| {
            let request = TopicRequest { partitions, replication_factor, ..named("a") };
            create(&state, &request)
        };
        assert_eq!(wide(10, 3).unwrap().partitions.len(), 10);
        // 16 replicas are reserved for consumer groups.
        let error = wide(11, 3).unwrap_err();
        assert!(matches!(error, PlanError::NodeFull { replicas: 27, replicas_max: 26, .. }));
        assert!(error.to_string().contains("ulimit -n"), "{error}");
        // Replicas for which two of the nodes have no room go to the third.
        assert_eq!(wide(50, 1).unwrap().partitions.len(), 50);
    }

    #[test]
    fn settings_are_stored_in_their_plain_form() {
        let mut request = named("a");
        request.settings.insert("retention.ms".into(), "1d".into());
        let topic = create(&cluster(1), &request).unwrap();
        assert_eq!(topic.settings["retention.ms"], "86400000");
        request.settings.insert("retention.m".into(), "1d".into());
        let error = create(&cluster(1), &request).unwrap_err();
        assert!(error.to_string().ends_with("did you mean retention.ms?"), "{error}");
    }

    const TIERED: (&str, &str) = ("remote.storage.enable", " TRUE ");

    fn settings_of(pairs: &[(&str, &str)]) -> Settings {
        pairs.iter().map(|&(key, value)| (key.into(), value.into())).collect()
    }

    fn tier_at(
        level: FeatureLevel,
        pairs: &[(&str, &str)],
    ) -> Result<Option<TierConfig>, PlanError> {
        let request = TopicRequest { settings: settings_of(pairs), ..named("a") };
        Ok(TierConfig::of(&create(&cluster_at(level, 1), &request)?.settings))
    }

    #[test]
    fn local_retention_has_units_and_defaults_to_the_total() {
        let pairs =
            [TIERED, ("local.retention.bytes", "1KiB"), ("remote.log.copy.disable", "true")];
        let tier = tier_at(FeatureLevel::THIRTEEN, &pairs).unwrap().unwrap();
        assert_eq!(tier.local_retention_ms, Some(604_800_000));
        assert_eq!((tier.local_retention_bytes, tier.is_paused), (Some(1024), true));
        let early = tier_at(FeatureLevel::TWELVE, &pairs);
        assert!(matches!(early, Err(PlanError::LevelTooLow { .. })));
    }

    #[test]
    fn only_a_tiered_topic_rejects_compaction_and_local_retention_above_the_total() {
        for [one, other] in [
            [("cleanup.policy", "compact,delete"), ("local.retention.ms", "-5")],
            [("retention.ms", "1h"), ("local.retention.ms", "2h")],
            [("retention.bytes", "1"), ("local.retention.bytes", "unlimited")],
        ] {
            assert_eq!(tier_at(FeatureLevel::FIVE, &[one, other]).unwrap(), None);
            let tiered = tier_at(FeatureLevel::THIRTEEN, &[TIERED, one, other]);
            assert!(matches!(tiered, Err(PlanError::Config(_))), "{one:?}");
        }
    }

    #[test]
    fn tier_stays_on_without_consent_even_after_a_stale_plan() {
        let mut state = cluster(1);
        let topic = create(&state, &named("a")).unwrap();
        state.apply(MetadataIndex::new(9), &Command::CreateTopic(topic));
        let alter = |state: &State, pairs: &[(&str, &str)]| {
            let set = settings_of(pairs);
            plan_alter_topic(state, &TopicEdit { name: "a".into(), set, ..TopicEdit::default() })
        };
        let off = ("remote.storage.enable", "false");
        let stale = alter(&state, &[off, ("cleanup.policy", "compact")]).unwrap();
        let on = alter(&state, &[TIERED]).unwrap();
        state.apply(MetadataIndex::new(10), &on);
        state.apply(MetadataIndex::new(11), &stale);
        assert_eq!(state.topic("a").unwrap().compaction(), None);
        assert!(matches!(alter(&state, &[off]), Err(PlanError::Config(ConfigError::TierInUse))));
        let wanted = alter(&state, &[off, ("remote.log.delete.on.disable", "true")]).unwrap();
        state.apply(MetadataIndex::new(12), &wanted);
        assert_eq!(state.topic("a").unwrap().tier(), None);
    }

    #[test]
    fn altering_checks_the_resulting_settings() {
        let mut state = cluster_at(FeatureLevel::SEVEN, 1);
        let topic = create(&state, &named("a")).unwrap();
        state.apply(MetadataIndex::new(9), &Command::CreateTopic(topic));
        let set = Settings::from([("segment.bytes".into(), "64KiB".into())]);
        let alter = |state: &State, set: &Settings, unset: &[String]| {
            let (set, unset) = (set.clone(), unset.to_vec());
            plan_alter_topic(
                state,
                &TopicEdit { name: "a".into(), set, unset, replication_factor: 0 },
            )
        };
        let error = alter(&state, &set, &[]).unwrap_err();
        assert!(matches!(error, PlanError::LevelTooLow { .. }));
        let mut set = set;
        set.insert("max.message.bytes".into(), "32KiB".into());
        let command = alter(&state, &set, &[]).unwrap();
        state.apply(MetadataIndex::new(10), &command);
        let unset = ["max.message.bytes".to_owned()];
        alter(&state, &Settings::new(), &unset).unwrap_err();
        let both = unset.into_iter().chain(["segment.bytes".into()]).collect::<Vec<_>>();
        let command = alter(&state, &Settings::new(), &both).unwrap();
        state.apply(MetadataIndex::new(11), &command);
        assert_eq!(state.topic("a").unwrap().settings, Settings::new());
        alter(&state, &Settings::new(), &["no.such".into()]).unwrap_err();
    }

    #[test]
    fn deletion_with_an_old_id_keeps_the_new_topic() {
        let mut state = cluster(1);
        let topic = create(&state, &named("a")).unwrap();
        state.apply(MetadataIndex::new(9), &Command::CreateTopic(topic.clone()));
        let error = plan_delete_topic(&state, "a", TopicId::from_bytes([9; 16])).unwrap_err();
        assert_eq!(error, PlanError::TopicReplaced { name: "a".into(), current: topic.id });
        plan_delete_topic(&state, "a", topic.id).unwrap();
        plan_delete_topic(&state, "a", TopicId::NIL).unwrap();
        plan_delete_topic(&state, "b", TopicId::NIL).unwrap_err();
    }

    #[test]
    fn node_is_registered_only_after_a_change() {
        let state = cluster(1);
        assert_eq!(plan_register_node(&state, &node(1)), None);
        let moved = Node { client_address: "elsewhere:1".into(), ..node(1) };
        assert_eq!(plan_register_node(&state, &moved), Some(Command::RegisterNode(moved)));
    }

    #[test]
    fn new_fields_of_a_node_are_registered_when_all_nodes_store_them() {
        let mut state = State::default();
        let cluster = ClusterId::from_bytes([1; 16]);
        let form = Command::FormCluster { cluster, level: FeatureLevel::BASE };
        state.apply(MetadataIndex::new(1), &form);
        state.apply(MetadataIndex::new(2), &Command::RegisterNode(node(1)));
        let upgraded = Node { kafka_address: "n1:9092".into(), replicas_max: 9, ..node(1) };
        assert_eq!(plan_register_node(&state, &upgraded), None);
        let finalize = Command::FinalizeLevel { level: FeatureLevel::ONE };
        state.apply(MetadataIndex::new(3), &finalize);
        let register = plan_register_node(&state, &upgraded);
        assert_eq!(register, Some(Command::RegisterNode(upgraded)));
    }

    #[test]
    fn clients_can_choose_the_nodes() {
        let (mut state, mut random) = (cluster(3), counter());
        let ids = |nodes: &[u64]| nodes.iter().copied().map(NodeId::new).collect::<Vec<_>>();
        let request = |nodes| TopicRequest { nodes, ..named("t") };
        let topic = create(&state, &request(vec![ids(&[3, 1]), ids(&[2, 3])])).unwrap();
        assert_eq!(topic.replication_factor, 2);
        let placed = |partition: &Partition| -> Vec<_> {
            partition.replicas.iter().map(|replica| replica.node).collect()
        };
        let found: Vec<_> = topic.partitions.iter().map(placed).collect();
        assert_eq!(found, [ids(&[3, 1]), ids(&[2, 3])]);
        state.apply(MetadataIndex::new(900), &Command::CreateTopic(topic));
        let mut add = |total, nodes| {
            let request =
                PartitionsRequest { name: "t".into(), total, nodes, ..Default::default() };
            plan_add_partitions(&state, &request, &mut random)
        };
        add(3, vec![ids(&[1, 2])]).unwrap();
        for nodes in [ids(&[1]), ids(&[1, 1]), ids(&[1, 9])] {
            let error = add(3, vec![nodes.clone()]).unwrap_err();
            assert!(matches!(error, PlanError::Nodes { .. }), "{nodes:?}: {error}");
        }
        assert!(matches!(add(4, vec![ids(&[1, 2])]), Err(PlanError::Nodes { .. })));
    }

    #[test]
    fn partitions_are_added_once_and_never_removed() {
        let (mut state, mut random) = (cluster(3), counter());
        let topic = create(&state, &named("t")).unwrap();
        state.apply(MetadataIndex::new(900), &Command::CreateTopic(topic));
        let mut plan = |state: &State, total| {
            let request = PartitionsRequest { name: "t".into(), total, ..Default::default() };
            plan_add_partitions(state, &request, &mut random)
        };
        let add = plan(&state, 3).unwrap();
        for index in [901, 902] {
            let outcome = state.apply(MetadataIndex::new(index), &add);
            assert!(matches!(outcome, Outcome::TopicAltered { .. }), "{outcome:?}");
            assert_eq!(state.topic("t").unwrap().partitions.len(), 3, "a retry changes nothing");
        }
        assert_eq!(Command::decode(&add.encode()), Ok(add));
        for total in [2, 3] {
            let error = plan(&state, total).unwrap_err();
            assert_eq!(error, PlanError::PartitionsExist { asked: total, present: 3 });
        }
        let other = plan(&cluster(1), 2).unwrap_err();
        assert!(matches!(other, PlanError::UnknownTopic { .. }));
    }

    #[test]
    fn largest_topic_survives_the_log_and_a_snapshot() {
        let mut state = cluster(3);
        let request = TopicRequest { partitions: PARTITIONS_MAX, ..named("a") };
        let command = Command::CreateTopic(create(&state, &request).unwrap());
        state.apply(MetadataIndex::new(9), &Command::decode(&command.encode()).unwrap());
        let restored = State::decode(&state.encode()).unwrap();
        assert_eq!(restored.partitions().count(), PARTITIONS_MAX as usize);
        assert!(restored == state);
    }
}
