//! Decoders for the metadata group: commands, outcomes and snapshots.

use duramen_env::fuzz::{Decoder, MemoryLimit, Verdict, round_trip};
use duramen_metadata::{
    AdvanceReplacement, Command, FormedMark, NewTopic, Node, Outcome, Partition, Refusal,
    RemoveNode, ReplaceReplicas, ReplacementStep, Replica, Reports, Settings, State, TopicChange,
    check_room, plan_balance,
};
use duramen_proto::internal::{ReportResponse, ReportedReplica};
use duramen_types::{
    ClusterId, FeatureLevel, MetadataIndex, NodeId, PartitionId, ProducerId, ReplicaId, Timestamp,
    TopicId,
};
use prost::Message as _;

/// The decoders of the metadata log, its snapshots and the leader's responses.
pub(super) const DECODERS: &[Decoder] = &[
    Decoder {
        name: "metadata-command",
        run: command,
        seeds: || commands().iter().map(|command| command.encode().to_vec()).collect(),
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "metadata-outcome",
        run: |bytes| round_trip(bytes, |bytes| Outcome::decode(bytes).ok(), Outcome::encode),
        seeds: || outcomes().iter().map(|outcome| outcome.encode().to_vec()).collect(),
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "metadata-snapshot",
        run: snapshot,
        seeds: || vec![State::default().encode().to_vec(), state().encode().to_vec()],
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "peer-report",
        run: report,
        seeds: reports,
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
];

/// Decodes the report of a node, and plans with it.
fn report(bytes: &[u8]) -> Verdict {
    let Ok(response) = ReportResponse::decode(bytes) else { return Verdict::Refused };
    let report = duramen_broker::fuzz::read_report(&response);
    let reports = Reports([1, 2].map(|node| (NodeId::new(node), report.clone())).into());
    let mut state = State::default();
    // The balancer would wait for the change of the topic.
    let commands = commands().into_iter().filter(|it| !matches!(it, Command::AlterTopic(_)));
    for (index, command) in (1..).zip(commands) {
        state.apply(MetadataIndex::new(index), &command);
        let _room = check_room(&state, NodeId::new(1), &reports);
        if !plan_balance(&state, &reports, true, 1).is_empty() {
            return Verdict::Broken("the balancer moves the only replica of the cluster");
        }
    }
    Verdict::Accepted
}

fn reports() -> Vec<Vec<u8>> {
    let state = state();
    let seed = |bytes| {
        let replicas = state.partitions().map(|(id, _)| ReportedReplica {
            topic_id: id.topic.as_bytes().to_vec().into(),
            partition: id.partition.get(),
            bytes,
            rate: Some(bytes),
            leads: true,
        });
        ReportResponse { free_bytes: bytes, room_bytes: u64::MAX, replicas: replicas.collect() }
    };
    [1 << 30, u64::MAX].map(|bytes| seed(bytes).encode_to_vec()).into()
}

/// Decodes and applies a command. The outcome and the new state must survive encoding and decoding.
fn command(bytes: &[u8]) -> Verdict {
    let decode = |bytes: &[u8]| Command::decode(bytes).ok();
    if let Some(command) = decode(bytes) {
        for mut state in [State::default(), state()] {
            let outcome = state.apply(MetadataIndex::new(100), &command);
            if Outcome::decode(&outcome.encode()) != Ok(outcome) {
                return Verdict::Broken("an outcome changes when it is encoded and decoded again");
            }
            if State::decode(&state.encode()) != Ok(state) {
                return Verdict::Broken("the state after a command cannot be decoded");
            }
        }
    }
    round_trip(bytes, decode, Command::encode)
}

/// Decodes a snapshot and applies commands to it.
fn snapshot(bytes: &[u8]) -> Verdict {
    let decode = |bytes: &[u8]| State::decode(bytes).ok();
    if let Some(mut state) = decode(bytes) {
        for command in commands() {
            if let Some(next) = state.applied().get().checked_add(1) {
                state.apply(MetadataIndex::new(next), &command);
            }
        }
        if State::decode(&state.encode()) != Ok(state) {
            return Verdict::Broken(
                "the state after a snapshot and further commands cannot be decoded",
            );
        }
    }
    round_trip(bytes, decode, State::encode)
}

/// Returns a cluster with one topic.
fn state() -> State {
    let mut state = State::default();
    let commands = commands().into_iter();
    let stays = commands.filter(|command| !matches!(command, Command::DeleteTopic { .. }));
    for (index, command) in (1..).zip(stays) {
        state.apply(MetadataIndex::new(index), &command);
    }
    state
}

/// Returns one command of each kind. In this order, all of them take effect.
fn commands() -> Vec<Command> {
    let topic = TopicId::from_bytes([0xaa; 16]);
    let settings = Settings::from([("retention.ms".into(), "1000".into())]);
    let replica = Replica { node: NodeId::new(1), id: ReplicaId::new(7), formed: false };
    let partition = PartitionId::new(0);
    let node = Node {
        id: NodeId::new(1),
        incarnation: ReplicaId::new(0x1122_3344_5566_7788),
        client_address: "a:1".into(),
        peer_address: "a:2".into(),
        http_address: "a:3".into(),
        external: Default::default(),
        kafka_address: String::new(),
        rack: "r".into(),
        version: "1".into(),
        replicas_max: 0,
    };
    let mark = |replica| FormedMark { topic, partition, replica };
    vec![
        Command::FormCluster {
            cluster: ClusterId::from_bytes([0xcc; 16]),
            level: FeatureLevel::NEWEST,
        },
        Command::RegisterNode(node.clone()),
        Command::RegisterNode(Node { id: NodeId::new(2), incarnation: ReplicaId::new(5), ..node }),
        Command::CreateTopic(NewTopic {
            name: "t".into(),
            id: topic,
            replication_factor: 1,
            partitions: vec![Partition { replicas: vec![replica], ..Partition::default() }],
            settings: settings.clone(),
            created_at: Timestamp::from_millis(5),
        }),
        Command::AlterTopic(TopicChange {
            name: "t".into(),
            topic,
            set: settings,
            unset: vec!["segment.ms".into()],
            replication_factor: Some(2),
        }),
        Command::MarkFormed(vec![mark(None), mark(Some(ReplicaId::new(7)))]),
        Command::ReplaceReplicas(ReplaceReplicas {
            topic,
            partition,
            old: vec![ReplicaId::new(7)],
            new: vec![Replica { node: NodeId::new(2), id: ReplicaId::new(8), formed: false }],
            instead_of: None,
        }),
        Command::AdvanceReplacement(AdvanceReplacement {
            topic,
            partition,
            old: ReplicaId::new(7),
            new: ReplicaId::new(8),
            step: ReplacementStep::Promote,
        }),
        Command::RemoveNode(RemoveNode {
            node: NodeId::new(2),
            incarnation: ReplicaId::new(5),
            is_last: false,
        }),
        Command::KeepNode(NodeId::new(2)),
        Command::PauseBalance(true),
        Command::SetLabel("label.a".into(), "b".into()),
        Command::AllocateProducers { count: 300 },
        Command::DeleteTopic { name: "t".into(), topic },
    ]
}

fn outcomes() -> Vec<Outcome> {
    let topic = TopicId::from_bytes([3; 16]);
    let cluster = ClusterId::from_bytes([4; 16]);
    let node = NodeId::new(9);
    let refusals = [
        Refusal::NotFormed,
        Refusal::AlreadyFormed { cluster },
        Refusal::IncarnationInUse { node },
        Refusal::TopicExists { topic },
        Refusal::TopicReplaced { current: topic },
        Refusal::UnknownNode { node },
        Refusal::BadPlacement { partition: PartitionId::new(1) },
    ];
    let mut outcomes = vec![
        Outcome::ClusterFormed { cluster },
        Outcome::NodeRegistered { previous: Some(ReplicaId::new(u64::MAX)) },
        Outcome::TopicCreated { topic },
        Outcome::TopicAltered { topic },
        Outcome::TopicDeleted { topic },
        Outcome::MarksSet { unknown: 2 },
        Outcome::ProducersAllocated { first: ProducerId::new(5), count: 10 },
    ];
    outcomes.extend(refusals.map(Outcome::Refused));
    outcomes
}
