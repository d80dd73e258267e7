//! Tests of the checks of requests, and of the commands that they create.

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

fn tier_at(level: FeatureLevel, pairs: &[(&str, &str)]) -> Result<Option<TierConfig>, PlanError> {
    let request = TopicRequest { settings: settings_of(pairs), ..named("a") };
    Ok(TierConfig::of(&create(&cluster_at(level, 1), &request)?.settings))
}

#[test]
fn local_retention_has_units_and_defaults_to_the_total() {
    let pairs = [TIERED, ("local.retention.bytes", "1KiB"), ("remote.log.copy.disable", "true")];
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
        plan_alter_topic(state, &TopicEdit { name: "a".into(), set, unset, replication_factor: 0 })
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
        let request = PartitionsRequest { name: "t".into(), total, nodes, ..Default::default() };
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
