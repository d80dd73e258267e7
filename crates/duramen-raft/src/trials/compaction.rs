//! A transactional changelog: its size, its state after a restart, and its copy on a new replica.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_env::{CrashMode, Disk};
use duramen_log::{LogOptions, verify_dir};
use duramen_record::{BatchBuilder, Compression, Marker, ProducerStamp, RecordRef, split_batches};
use duramen_transaction::{
    AbortedRange, Producer, Step, Transaction, TransactionalId, Verdict, limits,
};
use duramen_types::{FeatureLevel, LogIndex, Offset, ProducerEpoch, ProducerId, Sequence};

use super::cluster::{Cluster, PARTITION};
use super::node::replica;
use crate::log_transfer::LogPart;
use crate::{
    BatchId, Batches, Check, Checksums, CompactionPlan, Proposal, RaftGroup, ReplayStart,
    checkpoints,
};

const PRODUCER: Producer = Producer { id: ProducerId::new(1), epoch: ProducerEpoch::ZERO };
const VOTERS: [u64; 3] = [1, 2, 3];
const KEYS: u32 = 5;

/// Four nodes, three of which have a replica.
struct Changelog {
    cluster: Cluster,
    transactions: u32,
    /// The number of the last committed transaction for each key.
    values: BTreeMap<u32, u32>,
}

/// The proposals of a transaction with one record, whose value is the transaction's number.
fn transaction(producer: Producer, number: u32, key: u32, verdict: Verdict) -> [Proposal; 3] {
    let id = TransactionalId::new("changelog").unwrap();
    let transaction = Transaction { id, producer, number: u64::from(number) + 1 };
    let (key, value) = (key.to_le_bytes(), number.to_le_bytes());
    let mut builder = BatchBuilder::new(Compression::None);
    let record = RecordRef { key: Some(&key), value: Some(&value), ..RecordRef::default() };
    builder.append(record, [].into_iter()).unwrap();
    let Producer { id, epoch } = producer;
    let stamp = ProducerStamp { id, epoch, base_sequence: Sequence::new(number) };
    [
        Proposal::Transaction(Box::new(Step::Begin(transaction.clone()))),
        Proposal::Batches(Batches::parse(builder.finish_transactional(stamp).unwrap()).unwrap()),
        Proposal::Transaction(Box::new(Step::End(transaction, verdict))),
    ]
}

impl Changelog {
    fn new(seed: u64, level: FeatureLevel) -> Self {
        let mut cluster = Cluster::new(seed, 4);
        cluster.form(PARTITION, &VOTERS);
        let changelog = Self { cluster, transactions: 0, values: BTreeMap::new() };
        changelog.raise(level);
        changelog
    }

    fn raise(&self, level: FeatureLevel) {
        let hosts = (1..=4).filter_map(|node| self.cluster.node(node).host());
        hosts.for_each(|host| host.cluster_level().raise(level));
    }

    fn leader(&mut self) -> (u64, Arc<RaftGroup>) {
        let node = self.cluster.leader(PARTITION);
        (node, self.cluster.group(node, PARTITION))
    }

    fn commit(&mut self, proposals: Vec<Proposal>) {
        let (node, group) = self.leader();
        self.cluster.call(node, |_| async move {
            let mut proposed = Vec::new();
            for proposal in proposals {
                proposed.push(group.propose(proposal, group.status().term).await.unwrap());
            }
            for proposed in proposed {
                assert!(!proposed.outcome().await.unwrap().rejected);
            }
        });
    }

    /// Runs transactions. Every third one is aborted.
    fn write(&mut self, count: u32) {
        let numbers = self.transactions..self.transactions + count;
        self.transactions = numbers.end;
        let verdict = |number| if number % 3 == 1 { Verdict::Abort } else { Verdict::Commit };
        let committed = numbers.clone().filter(|number| verdict(*number) == Verdict::Commit);
        self.values.extend(committed.map(|number| (number % KEYS, number)));
        let steps = numbers.flat_map(|it| transaction(PRODUCER, it, it % KEYS, verdict(it)));
        self.commit(steps.collect());
    }

    /// Commits a plan, and executes it on some nodes.
    fn execute(&mut self, plan: CompactionPlan, nodes: &[u64]) {
        self.commit(vec![Proposal::Compact(plan)]);
        self.cluster.settle(PARTITION, nodes);
        for node in nodes {
            let group = self.cluster.group(*node, PARTITION);
            self.cluster.call(*node, |_| async move {
                while group.has_compaction_work() {
                    if let Some(mut round) = group.begin_compaction(true, usize::MAX).unwrap() {
                        while !round.step().unwrap().is_last {}
                    }
                    tokio::time::sleep(crate::limits::TICK).await;
                }
            });
        }
    }

    /// Compacts all stable records. Returns the next plan if the replay start can move then.
    fn compact_records(&mut self, nodes: &[u64]) -> Option<CompactionPlan> {
        let (_, group) = self.leader();
        group.replica.log.roll().unwrap();
        let plan = group.compaction_plan().unwrap();
        let plan = CompactionPlan { end: group.last_stable_offset(), ..plan };
        self.execute(plan, nodes);
        Some(CompactionPlan { replay: group.next_replay_start(&plan, plan.end)?, ..plan })
    }

    fn compact(&mut self, nodes: &[u64]) {
        let plan = self.compact_records(nodes).unwrap();
        self.execute(plan, nodes);
    }

    /// Checks the values that the SDK and Kafka's clients would read from a replica.
    fn check(&mut self, node: u64) {
        self.cluster.settle(PARTITION, &[node]);
        let group = self.cluster.group(node, PARTITION);
        let found = self
            .cluster
            .call(node, |_| async move { (table(&group, false).await, table(&group, true).await) });
        assert_eq!(found, (self.values.clone(), self.values.clone()), "node {node}");
        assert_eq!(self.cluster.node(node).stop_reason(), None);
    }

    fn bytes(&self, node: u64) -> u64 {
        self.cluster.group(node, PARTITION).log_bytes()
    }

    /// Gives node 4 a replica, and makes it a learner.
    fn add_learner(&mut self) {
        let (node, group) = self.leader();
        self.cluster.call(node, |_| async move { group.add_learner(replica(4, 1)).await.unwrap() });
    }
}

/// Reads the last value of each key, and checks that the batches cover all offsets. Like Kafka's
/// clients, `as_kafka` ignores a producer's batches from an aborted transaction to its next marker.
async fn table(group: &RaftGroup, as_kafka: bool) -> BTreeMap<u32, u32> {
    let (mut table, mut next) = (BTreeMap::new(), group.progress().borrow().log_start_offset);
    while next < group.last_stable_offset() {
        let read = match as_kafka {
            true => group.read_stable(next, 1 << 20).await.unwrap(),
            false => group.read_filtered(next, 1 << 20, Checksums::Node).await.unwrap(),
        };
        let mut aborted: Vec<_> = read.aborted.iter().collect();
        for batch in read.batches.into_iter().flat_map(split_batches).map(Result::unwrap) {
            let header = batch.header();
            assert!((header.base_offset..header.next_offset()).contains(&next));
            next = header.next_offset();
            let producer = header.producer.map(|it| it.id);
            let has_begun =
                |it: &AbortedRange| Some(it.producer) == producer && it.first_offset < next;
            if Marker::read(batch.bytes()).is_some() {
                aborted.retain(|it| !has_begun(it));
            } else if !aborted.iter().any(has_begun) {
                let number =
                    |bytes: Option<&[u8]>| u32::from_le_bytes(bytes.unwrap().try_into().unwrap());
                let payload = batch.payload(usize::MAX).unwrap();
                let records = batch.records(&payload).map(Result::unwrap);
                table.extend(records.map(|it| (number(it.key), number(it.value))));
            }
        }
    }
    table
}

#[test]
fn size_follows_the_live_keys_and_not_the_transactions() {
    let mut log = Changelog::new(1, FeatureLevel::SEVEN);
    let mut sizes = Vec::new();
    for count in [150, 450, 150] {
        log.write(count);
        assert!(log.bytes(1) > 60_000);
        log.compact(&VOTERS);
        VOTERS.into_iter().for_each(|node| log.check(node));
        sizes.extend(VOTERS.map(|node| log.bytes(node)));
    }
    assert!(sizes.iter().all(|bytes| *bytes < 4_096), "{sizes:?}");
    let dir = &log.cluster.group(1, PARTITION).replica.dir;
    let files = log.cluster.node(1).disk.list(dir).unwrap();
    assert!(files.len() < 12, "{files:?}");
}

#[test]
fn entries_stay_until_the_cluster_is_finalized_and_while_a_member_lacks_them() {
    let mut log = Changelog::new(2, FeatureLevel::SIX);
    log.write(60);
    assert_eq!(log.compact_records(&VOTERS), None);
    assert!(log.bytes(1) > 20_000);

    log.raise(FeatureLevel::SEVEN);
    let away = log.cluster.followers(PARTITION)[0];
    let end = log.cluster.group(away, PARTITION).log_end();
    log.cluster.crash(away, None);
    log.write(60);
    let others: Vec<_> = VOTERS.into_iter().filter(|node| *node != away).collect();
    let plan = log.compact_records(&others).unwrap();
    assert!(LogIndex::ZERO < plan.replay.index && plan.replay.index <= end);
}

#[test]
fn trimmed_entries_become_no_gaps_before_the_cluster_is_finalized() {
    let mut log = Changelog::new(7, FeatureLevel::SIX);
    log.write(20);
    log.commit(vec![Proposal::LogStart(LogIndex::new(9))]);
    log.cluster.until_starts_at(1, PARTITION, LogIndex::new(9));
    assert_eq!(log.compact_records(&VOTERS), None);
    let disk: Arc<dyn Disk> = Arc::new(log.cluster.node(1).disk.clone());
    let mut headers = Vec::new();
    let dir = &log.cluster.group(1, PARTITION).replica.dir;
    verify_dir(&disk, dir, &mut |frame| headers.push(*frame.header)).unwrap();
    assert!(headers[0].index == LogIndex::ZERO && !headers.iter().any(|it| it.is_gap()));
}

#[test]
fn repeated_part_does_not_disturb_an_installation() {
    let mut log = Changelog::new(8, FeatureLevel::SEVEN);
    log.write(20);
    log.compact(&VOTERS);
    log.cluster.place(PARTITION, 4, 1);
    let (leader, new) = (log.leader().1, log.cluster.group(4, PARTITION));
    log.cluster.call(4, |_| async move {
        let (inbox, snapshot) =
            (&new.replica.log_inbox, leader.replica.snapshot().unwrap().unwrap());
        let part = |from| {
            LogPart::read(&leader.replica, leader.vote(), snapshot.last_log_id.unwrap(), from)
        };
        let take = |from| inbox.take_part(&new.replica, &part(from).unwrap()).unwrap();
        assert_eq!(take(Some(LogIndex::ZERO)), snapshot.end_index());
        inbox.seal(&new.replica, &snapshot).unwrap();
        assert_eq!(take(None), snapshot.end_index());
        inbox.install(&new.replica, &snapshot).unwrap();
    });
}

#[test]
fn producers_and_open_transactions_outlive_their_entries() {
    let mut log = Changelog::new(3, FeatureLevel::SEVEN);
    log.write(31);
    let other = Producer { id: ProducerId::new(2), ..PRODUCER };
    let [begin, batch, end] = transaction(other, 0, KEYS, Verdict::Commit);
    log.commit(vec![begin]);
    log.write(30);
    log.compact(&VOTERS);
    for node in VOTERS {
        let dir = log.cluster.group(node, PARTITION).replica.dir.clone();
        log.cluster.crash(node, Some(CrashMode::KeepNone));
        checkpoints::remove_below(&log.cluster.node(node).disk, &dir, LogIndex::new(u64::MAX))
            .unwrap();
    }
    VOTERS.into_iter().for_each(|node| log.cluster.start(node));

    let (id, epoch) = (PRODUCER.id, PRODUCER.epoch);
    let aborted = BatchId { producer: id, epoch, base_sequence: Sequence::new(58), records: 1 };
    assert_eq!(log.leader().1.check_producer(&aborted, 0), Check::Duplicate(Offset::new(116)));
    log.commit(vec![batch, end]);
    log.values.insert(KEYS, 0);
    log.write(3);
    log.cluster.settle(PARTITION, &VOTERS);
    VOTERS.into_iter().for_each(|node| log.check(node));
}

#[test]
fn committed_record_without_its_marker_is_not_taken_for_an_aborted_one() {
    let mut log = Changelog::new(4, FeatureLevel::SEVEN);
    let other = Producer { id: ProducerId::new(2), ..PRODUCER };
    let [begin, batch, abort] = transaction(other, 0, KEYS, Verdict::Abort);
    log.commit(vec![begin, batch]);
    log.write(1);
    // The replay start lies within the other producer's transaction.
    let replay = ReplayStart { index: log.leader().1.log_end(), offset: Offset::new(3) };
    log.commit(vec![abort]);
    let plan = log.compact_records(&VOTERS).unwrap();
    log.execute(CompactionPlan { replay, ..plan }, &VOTERS);

    // The index of aborted transactions overflows, so that readers search the log for markers.
    let options = LogOptions::default();
    VOTERS.into_iter().for_each(|node| log.cluster.group(node, PARTITION).set_log_options(options));
    let numbers = 1..=u32::try_from(limits::ABORTED_MAX).unwrap() + 1;
    log.commit(numbers.flat_map(|it| transaction(PRODUCER, it, 0, Verdict::Abort)).collect());
    let (node, group) = log.leader();
    assert_eq!(group.with_transactions(|it| it.unindexed().start), Offset::ZERO);
    log.check(node);
}

#[test]
fn new_replica_copies_only_the_live_records_and_can_lead() {
    let mut log = Changelog::new(5, FeatureLevel::SEVEN);
    log.write(300);
    log.compact(&VOTERS);
    log.write(2);
    log.cluster.place(PARTITION, 4, 1);
    log.add_learner();
    log.cluster.settle(PARTITION, &[1, 2, 3, 4]);
    assert!(log.bytes(4) < 5_000, "{}", log.bytes(4));
    log.check(4);

    let (node, group) = log.leader();
    log.cluster.call(node, |_| async move {
        let voters = [1, 2, 3, 4].map(|node| replica(node, 1)).into();
        group.change_voters(&voters).await.unwrap();
        group.transfer_leader(replica(4, 1)).await.unwrap();
    });
    assert_eq!(log.cluster.leader_but(PARTITION, node), 4);
    log.write(30);
    log.compact(&[1, 2, 3, 4]);
    (1..=4).for_each(|node| log.check(node));
}

#[test]
fn power_cut_while_a_new_replica_copies_the_records() {
    for point in (1..).step_by(3) {
        let mut log = Changelog::new(100 + point, FeatureLevel::SEVEN);
        log.write(20);
        log.compact(&VOTERS);
        log.cluster.place(PARTITION, 4, 1);
        log.cluster.node(4).disk.crash_after(point, CrashMode::KeepRandom);
        log.add_learner();
        let tip = log.leader().1.log_tip();
        log.cluster.until("the end or a power cut", |cluster| {
            cluster.node(4).disk.is_down() || cluster.group(4, PARTITION).log_tip() == tip
        });
        let is_cut = log.cluster.node(4).disk.is_down();
        log.cluster.node(4).disk.cancel_crash();
        log.cluster.crash(4, None);
        log.cluster.start(4);
        assert_eq!(log.cluster.node(4).refusal(PARTITION), None, "point {point}");
        log.write(3);
        log.cluster.settle(PARTITION, &[1, 2, 3, 4]);
        log.check(4);
        if !is_cut {
            return assert!(point > 25, "too few points were tested: {point}");
        }
    }
}

#[test]
fn retention_deletes_records_before_and_after_the_replay_start() {
    let mut log = Changelog::new(6, FeatureLevel::SEVEN);
    log.write(30);
    log.compact(&VOTERS);
    let (_, group) = log.leader();
    // Transaction 27 has the last value of key 2.
    let header = group.replica.log.frame_for_offset(Offset::new(2 * 27)).unwrap().unwrap();
    log.commit(vec![Proposal::LogStart(header.index)]);
    log.values.retain(|_, number| *number >= 27);
    for node in VOTERS {
        log.cluster.until_starts_at(node, PARTITION, header.index);
        log.check(node);
    }
    log.cluster.place(PARTITION, 4, 1);
    log.add_learner();
    log.cluster.until_starts_at(4, PARTITION, header.index);

    log.write(30);
    let start = log.cluster.trim(PARTITION);
    log.write(15);
    log.cluster.settle(PARTITION, &[1, 2, 3, 4]);
    for node in 1..=4 {
        log.cluster.until_starts_at(node, PARTITION, start);
        let replica = &log.cluster.group(node, PARTITION).replica;
        assert_eq!(replica.log.replay_start(), replica.log.start());
        log.check(node);
    }
}

#[test]
fn received_snapshot_keeps_no_buffer_of_the_connection() {
    let mut log = Changelog::new(7, FeatureLevel::SEVEN);
    log.write(30);
    log.compact(&VOTERS);
    let (_, group) = log.leader();
    let sent = group.replica.snapshot().unwrap().unwrap();
    let buffer = sent.encode();
    let received = group.replica.read_snapshot(buffer.clone(), None, sent.last_log_id).unwrap();
    assert!(buffer.is_unique());
    assert!(!received.state.is_empty());
}
