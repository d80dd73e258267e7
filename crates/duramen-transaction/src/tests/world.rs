//! A coordinator and its partitions behind a network that loses, repeats and reorders everything.
//! Producers use version 2 of the protocol, and time out or restart at any moment.

use std::collections::BTreeMap;

use super::*;

const PARTITIONS: u32 = 3;

#[derive(Clone, Debug)]
enum Message {
    Command(Action),
    /// A batch with a value. The partition joins the transaction if necessary.
    Produce(u32, Producer, u64),
    Step(u32, Step),
}

#[derive(Default)]
struct Log {
    transactions: PartitionTransactions,
    /// The value at each offset; `None` for a marker.
    values: Vec<Option<u64>>,
}

impl Log {
    fn end(&self) -> Offset {
        Offset::new(self.values.len() as u64)
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::End(it, verdict) if self.transactions.needs_marker(step) => {
                self.transactions.add_marker(it.producer.id, *verdict, self.end());
                self.values.push(None);
            }
            _ => self.transactions.apply(step),
        }
    }

    fn visible(&mut self) -> Vec<u64> {
        let stable = self.transactions.advance(self.end());
        let aborted = self.transactions.aborted(&(Offset::ZERO..stable));
        let offsets = (0..stable.get()).map(Offset::new).zip(&self.values);
        let kept = offsets.filter(|(offset, _)| !aborted.contains(ProducerId::new(1), *offset));
        kept.filter_map(|(_, value)| *value).collect()
    }
}

#[derive(Default)]
struct World {
    random: u64,
    coordinator: Coordinator,
    logs: [Log; PARTITIONS as usize],
    network: Vec<Message>,
    /// The epoch of each stored value.
    stored: BTreeMap<u64, ProducerEpoch>,
    /// The epochs whose commit was acknowledged.
    committed: Vec<ProducerEpoch>,
    /// The participants that have stored the verdict of each transaction.
    ended: BTreeMap<u64, Vec<TopicPartition>>,
}

impl World {
    fn draw(&mut self, end: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from(self.random >> 33).unwrap() % end
    }

    fn command(&mut self, action: &Action) -> Result<Reply, TransactionError> {
        self.coordinator.apply(&id(), action, Timestamp::EPOCH)
    }

    /// Sends what a producer or the coordinator could send now.
    fn send(&mut self, value: u64) {
        let session = self.coordinator.session(&id()).unwrap().clone();
        let (current, to) =
            (session.producer, u32::try_from(self.draw(PARTITIONS as usize)).unwrap());
        let message = match (self.draw(40), session.ongoing) {
            (_, Some(Ongoing { transaction, verdict: Some(verdict), participants, .. })) => {
                let ended = self.ended.entry(transaction.number).or_default();
                match participants.iter().find(|it| !ended.contains(it)) {
                    Some(it) => Message::Step(it.partition.get(), Step::End(transaction, verdict)),
                    None => Message::Command(Action::Finish(transaction.number)),
                }
            }
            (0, _) => Message::Command(init(2, None)),
            (1, Some(open)) => Message::Command(Action::Abort(open.transaction.number)),
            (2, _) => Message::Command(end(current, Abort, true)),
            (3..6, _) => Message::Command(end(current, Commit, true)),
            _ => Message::Produce(to, current, value),
        };
        self.network.push(message);
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Command(action) => {
                if let (Ok(_), Action::End { producer, verdict: Commit, .. }) =
                    (self.command(&action), action)
                {
                    self.committed.push(producer.epoch);
                }
            }
            Message::Produce(to, producer, value) => {
                let log = &mut self.logs[to as usize];
                if log.transactions.open_of(producer.id).is_some_and(|it| it.producer == producer) {
                    if self.stored.insert(value, producer.epoch).is_none() {
                        log.transactions.add_batch(producer.id, log.end());
                        log.values.push(Some(value));
                    }
                } else if let Ok(Reply::Open(open)) = self.command(&add(producer, to..to + 1)) {
                    self.network.push(Message::Step(to, Step::Begin(open)));
                }
            }
            Message::Step(to, step) => {
                self.logs[to as usize].step(&step);
                if let Step::End(transaction, _) = step {
                    self.ended.entry(transaction.number).or_default().push(partition(to));
                }
            }
        }
    }

    fn visible(&mut self) -> Vec<u64> {
        let mut visible: Vec<_> = self.logs.iter_mut().flat_map(Log::visible).collect();
        visible.sort_unstable();
        visible
    }
}

/// Returns the numbers of committed and of all stored values.
fn run(seed: u64) -> (usize, usize) {
    let mut world = World { random: seed, ..World::default() };
    world.command(&init(1, None)).unwrap();
    for value in 0..400 {
        world.send(value);
        // Messages stay in the network. Recent ones are more likely to arrive.
        for window in [2, 4, usize::MAX] {
            let back = world.draw(window.min(world.network.len()));
            world.deliver(world.network[world.network.len() - 1 - back].clone());
        }
        let visible = world.visible();
        assert!(
            visible.iter().all(|it| world.committed.contains(&world.stored[it])),
            "seed {seed}"
        );
    }
    world.command(&init(2, None)).unwrap();
    while world.coordinator.ongoing().next().is_some() {
        world.send(0);
        world.deliver(world.network.last().unwrap().clone());
    }
    let steps = world.network.clone().into_iter().filter(|it| matches!(it, Message::Step(..)));
    steps.for_each(|late| world.deliver(late));
    assert!(world.logs.iter().all(|log| log.transactions.open().next().is_none()), "seed {seed}");
    let committed = world.stored.iter().filter(|(_, epoch)| world.committed.contains(epoch));
    let committed: Vec<u64> = committed.map(|(value, _)| *value).collect();
    assert_eq!(world.visible(), committed, "seed {seed}");
    (committed.len(), world.stored.len())
}

#[test]
fn transactions_are_atomic_and_none_hangs() {
    let (committed, stored) =
        (0..100).map(run).fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
    assert!(committed > 1_000 && stored - committed > 1_000, "{committed} of {stored}");
}
