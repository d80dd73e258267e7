//! Tests of coordinators and participants.

mod coordinator;
mod participants;
mod world;

use duramen_types::{
    Offset, PartitionId, ProducerEpoch, ProducerId, Timestamp, TopicId, TopicPartition,
};

use crate::TransactionError::*;
use crate::Verdict::{Abort, Commit};
use crate::*;

fn id() -> TransactionalId {
    TransactionalId::new("t").unwrap()
}

fn producer(id: u64, epoch: u16) -> Producer {
    Producer { id: ProducerId::new(id), epoch: ProducerEpoch::new(epoch) }
}

fn transaction(producer_id: u64, number: u64) -> Transaction {
    Transaction { id: id(), producer: producer(producer_id, 0), number }
}

fn partition(number: u32) -> TopicPartition {
    TopicPartition { topic: TopicId::from_bytes([7; 16]), partition: PartitionId::new(number) }
}

fn init(spare: u64, expected: Option<Producer>) -> Action {
    Action::Init { timeout_ms: 1_000, expected, spare: ProducerId::new(spare) }
}

fn add(producer: Producer, partitions: std::ops::Range<u32>) -> Action {
    Action::Add { producer, participants: partitions.map(partition).collect() }
}

fn end(producer: Producer, verdict: Verdict, renews: bool) -> Action {
    Action::End { producer, verdict, renews, spare: None }
}

#[test]
fn bytes_are_stable() {
    let step = Step::End(transaction(300, 5), Commit);
    assert_eq!(format::encode(&step), [1, 1, b't', 0xac, 2, 0, 5, 1]);
    assert_eq!(format::decode::<Step>(&[1, 1, b't', 0xac, 2, 0, 5, 1, 0]), None);

    let actions = [
        init(9, None),
        add(producer(9, 0), 0..0),
        end(producer(9, 0), Commit, true),
        Action::Abort(4),
        Action::Finish(4),
        Action::Inquire(producer(9, 0), 4),
    ];
    let bytes = [6, 0, 0xe8, 7, 0, 9, 1, 9, 0, 0, 2, 9, 0, 1, 1, 0, 3, 4, 4, 4, 5, 9, 0, 4];
    assert_eq!(format::encode(&actions.to_vec()), bytes);

    let open = Action::Open { timeout_ms: 5, spare: None, participants: Vec::new() };
    assert_eq!(format::encode(&open), [6, 5, 0, 0]);

    let mut coordinator = Coordinator::default();
    for action in &actions[..3] {
        coordinator.apply(&id(), action, Timestamp::from_millis(1)).unwrap();
    }
    let ongoing = [1, 1, b't', 9, 0, 1, 2, 0, 1, 1];
    let bytes = [&[1, 1, 1, b't', 9, 1, 0xe8, 7][..], &ongoing, &[1, 9, 0, 1, 1], &[1, 9, 0, 1, 2]];
    assert_eq!(format::encode(&coordinator), bytes.concat());

    let mut log = PartitionTransactions::default();
    for number in [1, 2] {
        log.apply(&Step::Begin(transaction(number + 4, number)));
        log.add_batch(ProducerId::new(number + 4), Offset::new(number + 10));
    }
    log.add_marker(ProducerId::new(5), Abort, Offset::new(13));
    let bytes = [1, 6, 1, b't', 6, 0, 2, 1, 12, 1, 5, 1, 0, 1, 5, 11, 13, 0, 0];
    assert_eq!(format::encode(&log), bytes);
}
