//! Tests of the lifetimes of queues, and of the conversion of AMQP's labels.

use duramen_types::QueueId;

use super::queues::apply;
use super::*;
use crate::{DeadExchange, LifetimeChange, LifetimeStep, Queue, QueueChange, Usage};

const ID: QueueId = QueueId::new(7);

/// Parses `KEY=VALUE`, or `KEY` to reset it. `@` stands for the prefix of AMQP's labels.
fn change(text: &str) -> QueueChange {
    let mut change = QueueChange { name: "jobs".into(), id: ID, ..QueueChange::default() };
    for word in text.replace('@', "label.amqp.").split(' ') {
        match word.split_once('=') {
            Some((key, value)) => drop(change.set.insert(key.into(), value.into())),
            None => change.unset.push(word.into()),
        }
    }
    change
}

fn with_queue(level: FeatureLevel, settings: &str) -> Log {
    let mut log = Log::new();
    log.apply(Command::FormCluster { cluster: CLUSTER, level });
    log.apply(Command::RegisterNode(node(1, 11)));
    log.apply(Command::CreateTopic(new_topic("jobs", 1, &[1])));
    log.apply(Command::CreateQueue(QueueChange {
        topics: vec![(topic_id(1), 1)],
        ..change(settings)
    }));
    log
}

fn queue(log: &Log) -> Queue {
    Queue::clone(log.state.queues().get("jobs").unwrap())
}

fn step(expected: Settings, step: LifetimeStep) -> Command {
    Command::ChangeLifetime(LifetimeChange { name: "jobs".into(), id: ID, expected, step })
}

fn deletion(log: &Log) -> Command {
    step(
        queue(log).lifetime_settings(),
        LifetimeStep::Delete { topics: vec![topic_id(1)], dead_letter_queue: None },
    )
}

#[test]
fn use_in_the_same_millisecond_prevents_a_planned_deletion() {
    let mut log = with_queue(FeatureLevel::FOURTEEN, "auto.delete=on usage=consumed used.at=5");
    let planned = deletion(&log);
    apply(
        &mut log,
        step(Settings::new(), LifetimeStep::Use(Timestamp::from_millis(5), Some(Usage::Consumed))),
    );
    assert_eq!(log.refused(planned), Refusal::UnknownQueue);
    let planned = deletion(&log);
    for _ in 0..2 {
        assert_eq!(apply(&mut log, planned.clone()), Outcome::QueueChanged { queue: ID });
        assert_eq!((log.state.queues().iter().len(), log.state.topic("jobs")), (0, None));
    }
}

#[test]
fn deletion_spares_a_topic_with_a_new_reader() {
    let mut log = with_queue(FeatureLevel::FOURTEEN, "auto.delete=on");
    let planned = deletion(&log);
    log.apply(Command::CreateQueue(QueueChange {
        name: "audit".into(),
        topics: vec![(topic_id(1), 1)],
        ..QueueChange::default()
    }));
    apply(&mut log, planned);
    assert!(log.state.queues().get("jobs").is_none());
    assert!(log.state.topic("jobs").is_some());
}

#[test]
fn finalize_and_restore_convert_labels_without_changing_their_meaning() {
    for (labels, settings) in [
        ("@auto-delete=true @consumed=true", "auto.delete=on usage=consumed"),
        ("@auto-delete=false @consumed=true", "auto.delete=off usage=consumed"),
        ("@auto-delete=true @ended-at=9", "auto.delete=on usage=lingering used.at=9"),
        ("@x-expires=50 @used-at=7", "idle.timeout=50ms idle.sends=ignore used.at=7"),
        ("@x-expires=soon @x-delivery-limit=2 max.deliveries=1000", "max.deliveries=3"),
        (
            "@x-dead-letter-exchange=none @buries=true expired=bury dead.retention=1d",
            "dead.exchange=name:none expired=bury dead.retention=1d",
        ),
        (
            "@x-dead-letter-exchange= @x-message-ttl=5 @x-max-priority=2 dead.letters=drop",
            "dead.exchange= ttl=1000 max.priority=2 dead.letters=keep expired=bury dead.retention=unlimited",
        ),
    ] {
        let labels = format!("@id=1 {labels}");
        let mut log = with_queue(FeatureLevel::THIRTEEN, &labels);
        let before = queue(&log);
        apply(&mut log, Command::FinalizeLevel { level: FeatureLevel::FOURTEEN });
        let mut after = queue(&log);
        assert_eq!(after, queue(&with_queue(FeatureLevel::FOURTEEN, &labels)));
        after.settings.retain(|key, _| !label::is_label(key));
        assert_eq!(after.settings, change(settings).set);
        assert_eq!(after.lifetime(), before.lifetime(), "{labels}");
        assert_eq!(DeadExchange::of(&after.settings), DeadExchange::of(&before.settings));
    }
}

#[test]
fn finalize_keeps_the_lower_limit_of_deliveries() {
    for (setting, converted) in [(100, "3"), (2, "2")] {
        let stored = format!("@id=1 @x-delivery-limit=2 max.deliveries={setting}");
        let mut log = with_queue(FeatureLevel::THIRTEEN, &stored);
        apply(&mut log, Command::FinalizeLevel { level: FeatureLevel::FOURTEEN });
        assert_eq!(queue(&log).settings["max.deliveries"], converted);
    }
}

#[test]
fn reset_setting_does_not_fall_back_on_its_label() {
    let mut log = with_queue(
        FeatureLevel::FOURTEEN,
        "@id=1 @auto-delete=true @x-expires=5 @x-dead-letter-exchange=x",
    );
    for text in ["auto.delete idle.timeout dead.exchange", "@consumed=true", "lease=1s"] {
        apply(&mut log, Command::AlterQueue(change(text)));
        assert!(!queue(&log).lifetime().depends_on_use(), "{text}");
        assert_eq!(DeadExchange::of(&queue(&log).settings), None, "{text}");
    }
    apply(&mut log, Command::AlterQueue(change("auto.delete=on")));
    assert_eq!(queue(&log).lifetime().auto_delete, Some(Usage::New));
}

#[test]
fn topic_of_a_queue_with_sessions_gets_no_partitions_from_level_fourteen() {
    for (level, count) in [(FeatureLevel::THIRTEEN, 4), (FeatureLevel::FOURTEEN, 2)] {
        let mut log = with_queue(level, "sessions=on");
        let NewTopic { name, id: topic, partitions, .. } = new_topic("jobs", 1, &[1]);
        let first = PartitionId::new(2);
        log.apply(Command::AddPartitions(crate::NewPartitions { name, topic, first, partitions }));
        assert_eq!(log.state.topic("jobs").unwrap().partitions.len(), count);
    }
}

#[test]
fn crossing_changes_give_a_queue_with_sessions_no_second_topic() {
    let sessions = change("sessions=on");
    let topic = QueueChange { topics: vec![(topic_id(2), 1)], ..change("lease=5s") };
    for [first, second] in [[&sessions, &topic], [&topic, &sessions]] {
        let mut log = with_queue(FeatureLevel::FOURTEEN, "lease=5s");
        log.apply(Command::CreateTopic(new_topic("other", 2, &[1])));
        apply(&mut log, Command::AlterQueue(first.clone()));
        assert_eq!(log.refused(Command::AlterQueue(second.clone())), Refusal::QueueLimit);
    }
}
