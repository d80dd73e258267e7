//! Tests of the commands for queues.

use duramen_types::{LedgerId, QueueId};

use super::*;
use crate::limits::{QUEUE_TOPICS_MAX, QUEUES_MAX, WEIGHT_MAX};
use crate::queue::{QueueChange, Subscription};

const ID: QueueId = QueueId::new(7);
const CHANGED: Outcome = Outcome::QueueChanged { queue: ID };

fn change(topics: &[(u8, u32)]) -> QueueChange {
    let topics = topics.iter().map(|(topic, weight)| (topic_id(*topic), *weight)).collect();
    QueueChange { name: "billing".into(), id: ID, topics, ..QueueChange::default() }
}

/// Applies a command. The command, its outcome and the new state must survive their encoding.
pub(super) fn apply(log: &mut Log, command: Command) -> Outcome {
    assert_eq!(Command::decode(&command.encode()).unwrap(), command);
    let outcome = log.apply(command);
    assert_eq!(Outcome::decode(&outcome.encode()).unwrap(), outcome);
    let restored = State::decode(&log.state.encode()).unwrap();
    assert!(restored == log.state, "the snapshot differs");
    log.state = restored;
    outcome
}

/// Creates the topics 1 and 2, and a queue that reads topic 1.
fn with_queue() -> Log {
    let mut log = Log::new();
    log.apply(Command::FormCluster { cluster: CLUSTER, level: FeatureLevel::TWO });
    log.apply(Command::RegisterNode(node(1, 11)));
    log.apply(Command::CreateTopic(new_topic("a", 1, &[1])));
    log.apply(Command::CreateTopic(new_topic("b", 2, &[1])));
    assert_eq!(apply(&mut log, Command::CreateQueue(change(&[(1, 1)]))), CHANGED);
    log
}

fn readers(log: &Log, topic: u8) -> Vec<Subscription> {
    let queues = log.state.queues().of_topic(topic_id(topic));
    queues.map(|(_, queue)| queue.topics[&topic_id(topic)]).collect()
}

fn reader(index: u64, weight: u32) -> [Subscription; 1] {
    [Subscription { ledger: LedgerId::new(index), weight, partitions: 2 }]
}

#[test]
fn repeated_and_stale_commands_do_not_change_a_queue() {
    let mut log = with_queue();
    let (before, id) = (log.state.queues().clone(), QueueId::new(8));
    let other = QueueChange { id, ..change(&[(2, 1)]) };
    for (command, outcome) in [
        (Command::CreateQueue(change(&[(1, 1)])), CHANGED),
        (Command::CreateQueue(other.clone()), Outcome::Refused(Refusal::QueueExists)),
        (Command::AlterQueue(other), Outcome::Refused(Refusal::UnknownQueue)),
        (Command::AlterQueue(change(&[(2, 1), (3, 1)])), Outcome::Refused(Refusal::UnknownTopic)),
        (Command::DeleteQueue { name: "billing".into(), id }, Outcome::QueueChanged { queue: id }),
    ] {
        assert_eq!(command.needs(), FeatureLevel::TWO);
        assert_eq!(apply(&mut log, command), outcome);
        assert_eq!(*log.state.queues(), before);
    }
}

#[test]
fn topic_keeps_its_ledger_until_it_is_removed_from_the_queue() {
    let mut log = with_queue();
    let created = log.index;
    apply(&mut log, Command::AlterQueue(change(&[(1, 5), (2, 3)])));
    assert_eq!(readers(&log, 1), reader(created, 5));
    assert_eq!(readers(&log, 2), reader(log.index, 3));
    apply(&mut log, Command::AlterQueue(change(&[(1, 0)])));
    assert_eq!(readers(&log, 1), []);
    apply(&mut log, Command::AlterQueue(change(&[(1, 1)])));
    assert_eq!(readers(&log, 1), reader(log.index, 1));
}

#[test]
fn settings_of_a_queue_are_set_and_unset() {
    let mut log = with_queue();
    let settings = |keys: &[&str]| -> Settings {
        keys.iter().map(|key| ((*key).to_owned(), "1".to_owned())).collect()
    };
    for keys in [&["a", "b", "c"][..], &["b"]] {
        let (set, unset) = (settings(keys), vec!["a".into(), "b".into()]);
        apply(&mut log, Command::AlterQueue(QueueChange { set, unset, ..change(&[]) }));
    }
    assert_eq!(log.state.queues().get("billing").unwrap().settings, settings(&["b", "c"]));
}

#[test]
fn queues_and_topics_are_deleted_separately() {
    let mut log = with_queue();
    apply(&mut log, Command::AlterQueue(change(&[(2, 1)])));
    apply(&mut log, Command::DeleteTopic { name: "a".into(), topic: topic_id(1) });
    assert_eq!((readers(&log, 1).len(), readers(&log, 2).len()), (0, 1));
    apply(&mut log, Command::DeleteQueue { name: "billing".into(), id: ID });
    assert_eq!(*log.state.queues(), Queues::default());
    assert_eq!(log.state.topic_count(), 1);
}

#[test]
fn largest_number_of_queues_survives_a_snapshot() {
    let mut log = with_queue();
    let create =
        |n| Command::CreateQueue(QueueChange { name: format!("q{n}"), ..change(&[(1, 1)]) });
    for number in 1..QUEUES_MAX {
        assert_eq!(log.apply(create(number)), CHANGED);
    }
    assert_eq!(apply(&mut log, create(0)), Outcome::Refused(Refusal::QueueLimit));
    assert_eq!(readers(&log, 1).len(), QUEUES_MAX);
}

#[test]
fn queue_with_most_topics_and_highest_weights_survives_a_snapshot() {
    let (mut log, mut topics) = (with_queue(), Vec::new());
    for number in 1..QUEUE_TOPICS_MAX as u128 {
        let id = TopicId::from_bytes(number.to_be_bytes());
        log.apply(Command::CreateTopic(NewTopic {
            id,
            ..new_topic(&format!("t{number}"), 9, &[1])
        }));
        topics.push((id, WEIGHT_MAX));
    }
    assert_eq!(
        apply(&mut log, Command::AlterQueue(QueueChange { topics, ..change(&[]) })),
        CHANGED
    );
    assert_eq!(log.refused(Command::AlterQueue(change(&[(2, 1)]))), Refusal::QueueLimit);
}

#[test]
fn labels_are_limited_per_owner_and_per_cluster() {
    use duramen_types::label;
    let mut log = with_queue();
    let labels = |key: &str, bytes: usize| {
        let key = format!("label.{key}");
        let value = "x".repeat(bytes - label::OVERHEAD_BYTES - key.len());
        Settings::from([(key, value)])
    };
    let alter = |set| Command::AlterQueue(QueueChange { set, ..change(&[]) });
    let topic = |set| {
        let (name, topic, unset) = ("a".into(), topic_id(1), Vec::new());
        Command::AlterTopic(TopicChange { name, topic, set, unset, replication_factor: None })
    };
    for command in [&alter as &dyn Fn(Settings) -> Command, &topic] {
        assert!(!matches!(log.apply(command(labels("a", label::BYTES_MAX))), Outcome::Refused(_)));
        assert_eq!(log.refused(command(labels("b", 100))), Refusal::LabelLimit);
    }
    let create = |number: usize| {
        let (name, set) = (number.to_string(), labels("a", label::BYTES_MAX));
        Command::CreateQueue(QueueChange { name, set, ..change(&[]) })
    };
    for number in 2..crate::LABELS_BYTES_MAX / label::BYTES_MAX {
        assert_eq!(log.apply(create(number)), CHANGED);
    }
    assert_eq!(apply(&mut log, create(0)), Outcome::Refused(Refusal::LabelLimit));
    assert_eq!(log.apply(alter(labels("a", 100))), CHANGED);
}

#[test]
fn rules_have_room_of_their_own_from_level_fourteen() {
    use duramen_types::{FeatureLevel, label};
    let settings = |key: &str, bytes: usize| {
        Settings::from([(key.to_owned(), "x".repeat(bytes - label::OVERHEAD_BYTES - key.len()))])
    };
    let rule = |name, bytes| settings(&format!("{}{name}", crate::aliases::RULE), bytes);
    let mut state = with_queue().state;
    state.level = FeatureLevel::THIRTEEN;
    let other = settings("label.a", label::BYTES_MAX);
    assert_eq!(state.changed_settings(&other, &rule("a", 100), &[]), Err(Refusal::LabelLimit));
    state.level = FeatureLevel::FOURTEEN;
    let full = state.changed_settings(&other, &rule("a", label::RULES_BYTES_MAX), &[]).unwrap();
    for more in [rule("b", 100), settings("label.b", 100)] {
        assert_eq!(state.changed_settings(&full, &more, &[]), Err(Refusal::LabelLimit));
    }
    let traded = rule("a", 100).into_iter().chain(settings("label.b", 100)).collect();
    assert_eq!(state.changed_settings(&full, &traded, &[]), Err(Refusal::LabelLimit));
}

#[test]
fn dead_letter_setting_belongs_to_its_last_author() {
    use duramen_auth::{Identity, Owner, Proof};

    use crate::aliases::amqp::{DEAD_EXCHANGE, DEAD_ROUTING_KEY};
    use crate::owners::{DEAD_TOPIC, Owners};

    let mut log = with_queue();
    log.apply(Command::FinalizeLevel { level: FeatureLevel::SEVEN });
    for (name, key, value, expected) in [
        ("shop", DEAD_EXCHANGE, Some(""), ["", "shop"]),
        ("admin", "lease", Some("5s"), ["", "shop"]),
        ("admin", DEAD_TOPIC, Some("b"), ["admin", "shop"]),
        ("admin", DEAD_ROUTING_KEY, Some("jobs"), ["admin", "admin"]),
        ("shop", DEAD_ROUTING_KEY, None, ["admin", "shop"]),
        ("", DEAD_EXCHANGE, Some("other"), ["admin", ""]),
        ("shop", DEAD_TOPIC, Some("drop"), ["", ""]),
    ] {
        let proof = if name.is_empty() { Proof::None } else { Proof::Password(1) };
        let command = Command::AlterQueue(QueueChange {
            set: value.iter().map(|value| (key.to_owned(), (*value).to_owned())).collect(),
            unset: vec![key.to_owned()],
            author: Owner::of(&Identity { name: name.to_owned(), proof }, [10, 0, 0, 1].into()),
            ..change(&[])
        });
        assert_eq!(command.needs() == FeatureLevel::SEVEN, !name.is_empty());
        assert_eq!(apply(&mut log, command), CHANGED);
        let Owners { dead_topic, dead_exchange, .. } =
            log.state.queues().get("billing").unwrap().owners.clone();
        let names = [dead_topic, dead_exchange].map(|it| it.map(|it| it.identity.name));
        assert_eq!(names.map(Option::unwrap_or_default), expected, "{key}");
    }
}
