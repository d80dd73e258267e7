//! Transactions, with requests in an order that no correct network and client would produce.

mod appends;
mod rounds;

use std::fmt::Debug;

use duramen_client::{Offset, PartitionId};
use duramen_tests::processes::{eventually, request};
use duramen_types::NodeId;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};

use super::*;

const FENCED_WRITE: i16 = 47;
const INVALID_TXN_STATE: i16 = 48;
const UNSTABLE_OFFSET_COMMIT: i16 = 88;
const FENCED: i16 = 90;

/// Sends a request to each node in turn, until one gives a final answer.
async fn call<R: Request<Response: Debug> + Clone>(
    addresses: &[String],
    request: R,
    version: i16,
) -> R::Response {
    let answer = eventually("a node answers", async || {
        for address in addresses {
            let Ok(mut wire) = Wire::connect(address).await else { continue };
            let answer = wire.call(request.clone(), version).await?;
            let text = format!("{answer:?}");
            if ![3, 6, 7, 14, 15, 16, 51]
                .iter()
                .any(|code| text.contains(&format!("error_code: {code},")))
            {
                return Ok(answer);
            }
        }
        Err("no node is the leader".into())
    });
    answer.await.unwrap()
}

/// Returns the Kafka addresses of all nodes.
async fn addresses(wire: &mut Wire, count: usize) -> Vec<String> {
    let all = eventually("all nodes are known", async || {
        let nodes = wire.call(MetadataRequest::default(), 12).await?.brokers;
        if nodes.len() == count { Ok(nodes) } else { Err(format!("{nodes:?}").into()) }
    });
    all.await.unwrap().iter().map(|it| format!("{}:{}", it.host.as_str(), it.port)).collect()
}

/// Starts nodes, and creates a topic with one partition.
async fn start(count: u16) -> (Cluster, Vec<String>) {
    let (cluster, mut wire) = nodes(count).await;
    let addresses = addresses(&mut wire, count.into()).await;
    wire.create(TOPIC, 1).await;
    (cluster, addresses)
}

/// A transactional producer.
struct Writer {
    addresses: Vec<String>,
    name: &'static str,
    id: i64,
    epoch: i16,
    sequence: u32,
    /// Whether it uses version 2 of transactions.
    renews: bool,
}

impl Writer {
    async fn new(addresses: &[String], name: &'static str, renews: bool) -> Self {
        Self::with_timeout(addresses, name, renews, 600_000).await
    }

    async fn with_timeout(addresses: &[String], name: &'static str, renews: bool, ms: i32) -> Self {
        let request = InitProducerIdRequest::default().with_transactional_id(Some(text(name)));
        let answer = call(addresses, request.with_transaction_timeout_ms(ms), 4).await;
        let (id, epoch) = (answer.producer_id.0, answer.producer_epoch);
        Self { addresses: addresses.to_vec(), name, id, epoch, sequence: 0, renews }
    }

    /// Returns the request for the next record.
    fn request(&mut self, value: &str) -> ProduceRequest {
        let mut builder = BatchBuilder::new(Compression::None);
        let record = RecordRef {
            key: None,
            value: Some(value.as_bytes()),
            timestamp: Timestamp::from_millis(7),
        };
        builder.append(record, std::iter::empty()).unwrap();
        let id = ProducerId::new(self.id.cast_unsigned());
        let (epoch, base_sequence) =
            (ProducerEpoch::new(self.epoch.cast_unsigned()), Sequence::new(self.sequence));
        self.sequence += 1;
        let batch =
            builder.finish_transactional(ProducerStamp { id, epoch, base_sequence }).unwrap();
        produce(batch, -1).with_transactional_id(Some(text(self.name)))
    }

    async fn send(&self, request: ProduceRequest) -> i16 {
        stored(call(&self.addresses, request, if self.renews { 12 } else { 9 }).await).error_code
    }

    async fn write(&mut self, value: &str) {
        if !self.renews {
            let topic =
                AddPartitionsToTxnTopic::default().with_name(text(TOPIC)).with_partitions(vec![0]);
            let request = AddPartitionsToTxnRequest::default()
                .with_v3_and_below_transactional_id(text(self.name))
                .with_v3_and_below_producer_id(self.id.into())
                .with_v3_and_below_producer_epoch(self.epoch)
                .with_v3_and_below_topics(vec![topic]);
            call(&self.addresses, request, 3).await;
        }
        let request = self.request(value);
        assert_eq!(self.send(request).await, 0);
    }

    fn stage_request(&self, offset: i64) -> TxnOffsetCommitRequest {
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(text(TOPIC))
            .with_partitions(vec![partition]);
        TxnOffsetCommitRequest::default()
            .with_transactional_id(text(self.name))
            .with_producer_id(self.id.into())
            .with_producer_epoch(self.epoch)
            .with_group_id(text("readers"))
            .with_topics(vec![topic])
    }

    async fn stage(&self, offset: i64) -> i16 {
        let request = self.stage_request(offset);
        let answer = call(&self.addresses, request, if self.renews { 5 } else { 3 }).await;
        answer.topics[0].partitions[0].error_code
    }

    fn end_request(&self, committed: bool) -> EndTxnRequest {
        let request = EndTxnRequest::default()
            .with_transactional_id(text(self.name))
            .with_committed(committed);
        request.with_producer_id(self.id.into()).with_producer_epoch(self.epoch)
    }

    async fn send_end(&self, request: EndTxnRequest) -> EndTxnResponse {
        call(&self.addresses, request, if self.renews { 5 } else { 3 }).await
    }

    async fn end(&mut self, committed: bool) -> i16 {
        let answer = self.send_end(self.end_request(committed)).await;
        if self.renews && answer.error_code == 0 {
            (self.id, self.epoch, self.sequence) = (answer.producer_id.0, answer.producer_epoch, 0);
        }
        answer.error_code
    }
}

/// Fetches with `read_committed`. Returns the last stable offset, the high watermark, the end of the
/// batches, and the first offsets of aborted transactions.
async fn committed(addresses: &[String], offset: i64) -> (i64, i64, u64, Vec<i64>) {
    let mut fetched = call(addresses, fetch([0], offset).with_isolation_level(1), 12).await;
    let part = fetched.responses.remove(0).partitions.remove(0);
    let last = split_batches(part.records.unwrap_or_default()).last();
    let end = last.map_or(0, |batch| batch.unwrap().header().next_offset().get());
    let aborted = part.aborted_transactions.unwrap().iter().map(|it| it.first_offset).collect();
    (part.last_stable_offset, part.high_watermark, end, aborted)
}

async fn stable_offset(addresses: &[String]) -> (i16, i64) {
    let topic =
        OffsetFetchRequestTopic::default().with_name(text(TOPIC)).with_partition_indexes(vec![0]);
    let request =
        OffsetFetchRequest::default().with_group_id(text("readers")).with_require_stable(true);
    let answer = call(addresses, request.with_topics(Some(vec![topic])), 7).await;
    (answer.topics[0].partitions[0].error_code, answer.topics[0].partitions[0].committed_offset)
}

/// Returns the values that the command reads.
async fn consume(cluster: &Cluster, more: &[&str]) -> String {
    let arguments = [&["consume", TOPIC, "--offset", "first"], more].concat();
    cluster.tool().succeed(&arguments).await.unwrap().stdout.replace('\n', " ")
}

/// Jepsen's finding in Kafka (KAFKA-17754): a delayed `EndTxn` ended the next transaction, which lost
/// committed records, exposed aborted ones, or was torn in two.
#[tokio::test]
async fn delayed_end_does_not_tear_the_next_transaction() {
    let (cluster, at) = start(1).await;
    let mut writer = Writer::new(&at, "one", true).await;
    for (first, second) in [(true, false), (false, true)] {
        writer.write(&format!("first-{first}")).await;
        let delayed = writer.end_request(first);
        assert_eq!(writer.end(first).await, 0);
        let repeated = writer.send_end(delayed.clone()).await;
        assert_eq!((repeated.error_code, repeated.producer_epoch), (0, writer.epoch));
        writer.write(&format!("second-{second}")).await;
        assert_eq!(writer.send_end(delayed).await.error_code, FENCED);
        writer.write(&format!("third-{second}")).await;
        assert_eq!(writer.end(second).await, 0);
    }
    assert_eq!(consume(&cluster, &[]).await, "first-true second-true third-true ");
    cluster.passed();
}

/// Jepsen's findings in Redpanda (3036): records of a failed transaction were read, and a commit with
/// a lost response was reported as aborted.
#[tokio::test]
async fn records_are_visible_exactly_if_no_abort_is_acknowledged() {
    let (mut cluster, at) = start(1).await;
    let mut writer = Writer::new(&at, "one", false).await;
    writer.write("aborted").await;
    assert_eq!(writer.end(false).await, 0);
    writer.write("committed").await;
    assert_eq!(writer.end(true).await, 0);
    assert_eq!(writer.end(false).await, INVALID_TXN_STATE);
    writer.write("fenced").await;

    for is_clean in [false, true] {
        let node = cluster.node(1);
        if is_clean { node.terminate().await } else { node.kill().await }.unwrap();
        cluster.start_all().unwrap();
        cluster.wait_ready().await.unwrap();
        assert_eq!(consume(&cluster, &[]).await, "committed ");
        assert_eq!(committed(&at, 0).await, (4, 5, 4, vec![0]));
    }
    Writer::new(&at, "one", false).await;
    assert_eq!(writer.end(true).await, FENCED);
    let late = writer.request("late");
    assert_eq!(writer.send(late).await, FENCED_WRITE);
    assert_eq!(committed(&at, 2).await, (6, 6, 6, vec![4]));
    cluster.passed();
}

#[tokio::test]
async fn delayed_writes_open_no_transaction() {
    let (cluster, at) = start(1).await;
    for (name, renews, code) in [("old", false, INVALID_TXN_STATE), ("new", true, FENCED_WRITE)] {
        let mut writer = Writer::new(&at, name, renews).await;
        writer.write("aborted").await;
        let (delayed, epoch) = (writer.request("delayed"), writer.epoch);
        assert_eq!(writer.end(false).await, 0);
        assert_eq!(writer.send(delayed.clone()).await, code);
        assert_eq!(writer.send(delayed.clone().with_transactional_id(None)).await, 42);
        let next = std::mem::replace(&mut writer.epoch, epoch);
        assert_eq!(writer.stage(5).await, code);
        if renews {
            writer.epoch = next;
            writer.write("next").await;
            assert_eq!(writer.send(delayed).await, FENCED_WRITE);
            assert_eq!(writer.end(true).await, 0);
        }
    }
    assert_eq!(committed(&at, 0).await, (6, 6, 6, vec![0, 2]));
    assert_eq!(stable_offset(&at).await, (0, -1));
    cluster.passed();
}

#[tokio::test]
async fn offsets_are_unstable_until_their_transaction_ends() {
    let (cluster, at) = start(1).await;
    let mut writer = Writer::new(&at, "one", true).await;
    for (offset, commits) in [(5, true), (9, false)] {
        assert_eq!(writer.stage(offset).await, 0);
        assert_eq!(stable_offset(&at).await, (UNSTABLE_OFFSET_COMMIT, -1));
        assert_eq!(writer.end(commits).await, 0);
        assert_eq!(stable_offset(&at).await, (0, 5));
    }
    cluster.passed();
}

#[tokio::test]
async fn commit_after_staging_outlasts_the_transaction() {
    let (cluster, at) = start(1).await;
    let mut writer = Writer::new(&at, "one", true).await;
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(20);
    let topic =
        OffsetCommitRequestTopic::default().with_name(text(TOPIC)).with_partitions(vec![partition]);
    let commit =
        OffsetCommitRequest::default().with_group_id(text("readers")).with_topics(vec![topic]);
    for (stages_again, expected) in [(false, 20), (true, 11)] {
        assert_eq!(writer.stage(10).await, 0);
        assert_eq!(call(&at, commit.clone(), 8).await.topics[0].partitions[0].error_code, 0);
        if stages_again {
            assert_eq!(writer.stage(11).await, 0);
        }
        assert_eq!(writer.end(true).await, 0);
        assert_eq!(stable_offset(&at).await, (0, expected));
    }
    cluster.passed();
}

#[tokio::test]
async fn transaction_cannot_include_the_topic_of_the_schema_registry() {
    let (cluster, at) = start(1).await;
    eventually("the registry has its topic", async || {
        let (address, schema) = (&cluster.nodes[0].addresses.http, r#"{"schema": "\"int\""}"#);
        let (status, text) = request(address, "POST /subjects/a/versions", "", schema).await?;
        if status == 200 { Ok(()) } else { Err(text.into()) }
    })
    .await
    .unwrap();
    let mut writer = Writer::new(&at, "one", true).await;
    let mut forged = writer.request("forged");
    forged.topic_data[0].name = text(duramen_broker::SCHEMAS_TOPIC);
    assert_eq!(writer.send(forged).await, 42, "INVALID_REQUEST");
    let open = cluster.client().await.unwrap().admin().list_transactions().await.unwrap();
    assert!(open.is_empty(), "{open:?}");
    cluster.passed();
}

#[tokio::test]
async fn metrics_count_each_transaction_once() {
    let (cluster, at) = start(3).await;
    let mut writer = Writer::new(&at, "one", false).await;
    for commits in [true, true, true, false] {
        writer.write("a").await;
        assert_eq!((writer.end(commits).await, writer.end(commits).await), (0, 0));
    }
    writer.write("open").await;
    // The transaction opens, but it may time out before this call succeeds.
    Writer::with_timeout(&at, "late", true, 1).await.stage(5).await;
    let sum = async |name: &str| {
        let mut sum = 0.0;
        for node in &cluster.nodes {
            sum += node.metric(&format!("duramen_{name}")).await?.unwrap_or(0.0);
        }
        Outcome::Ok(sum)
    };
    eventually("the metrics are complete", async || {
        let mut found = Vec::new();
        for name in ["committed_total", "aborted_total", "timed_out_total", "open"] {
            found.push(sum(&format!("transactions_{name}")).await?);
        }
        let age = sum("transaction_oldest_seconds").await?;
        let is_complete = found == [3.0, 2.0, 1.0, 1.0] && (0.5..600.0).contains(&age);
        if is_complete { Ok(()) } else { Err(format!("{found:?} {age}").into()) }
    })
    .await
    .unwrap();
    cluster.passed();
}

#[tokio::test]
async fn last_marker_does_not_count_as_lag() {
    let (cluster, at) = start(1).await;
    let (groups, mut writer) =
        (cluster.client().await.unwrap().groups(), Writer::new(&at, "one", true).await);
    for (offset, lag) in [(0, 2), (3, 0)] {
        writer.write("a").await;
        assert_eq!((writer.stage(offset).await, writer.end(true).await), (0, 0));
        assert_eq!(groups.describe("readers").await.unwrap().partitions[0].lag_records, Some(lag));
    }
    cluster.passed();
}

#[tokio::test]
async fn native_readers_queues_and_backups_see_only_committed_records() {
    let (cluster, at) = start(1).await;
    let (tool, mut one) = (cluster.tool(), Writer::new(&at, "one", true).await);
    let mut two = Writer::new(&at, "two", false).await;
    one.write("a").await;
    two.write("aborted").await;
    assert_eq!((two.end(false).await, one.end(true).await), (0, 0));
    one.write("open").await;
    two.write("b").await;
    assert_eq!(two.end(true).await, 0);
    assert_eq!(consume(&cluster, &[]).await, "a ");
    tool.succeed(&["queue", "create", "jobs", "--topic", TOPIC, "--set", "start=earliest"])
        .await
        .unwrap();
    let work = async || {
        let output = tool
            .succeed(&["queue", "work", "jobs", "--idle-exit", "2", "--", "cat"])
            .await
            .unwrap();
        output.stdout
    };
    assert_eq!(work().await, "a");

    let archive = cluster.dir().join("archive");
    let archive = archive.to_str().unwrap();
    let aborting = async {
        let listed = tool.succeed(&["txn", "list"]).await.unwrap().stdout;
        assert!(listed.contains("one") && !listed.contains("two"), "{listed}");
        tool.succeed(&["txn", "abort", "one", "--yes"]).await.unwrap();
    };
    let arguments = ["backup", archive];
    tokio::join!(tool.succeed(&arguments), aborting).0.unwrap();
    assert_eq!(one.end(true).await, FENCED);
    assert_eq!(work().await, "b");
    assert_eq!(consume(&cluster, &["--group", "native"]).await, "a b ");
    let group = cluster.client().await.unwrap().groups().describe("native").await.unwrap();
    assert_eq!(group.partitions[0].committed.as_ref().unwrap().offset.get(), 8);

    let (mut restored, other) = nodes(1).await;
    restored.tool().succeed(&["restore", archive]).await.unwrap();
    assert_eq!(consume(&restored, &[]).await, "a b ");
    let (stable, high_watermark, _, aborted) = committed(&[other.address], 0).await;
    assert!(stable >= 7 && stable == high_watermark && aborted.is_empty());
    for dir in [cluster.nodes[0].dir.clone(), restored.node(1).dir.clone()] {
        tool.succeed(&["verify", dir.to_str().unwrap()]).await.unwrap();
    }
    restored.passed();
    cluster.passed();
}

#[tokio::test]
async fn replaced_replica_knows_transactions_that_began_before_its_log_start() {
    let (mut cluster, at) = start(3).await;
    let admin = cluster.client().await.unwrap().admin();
    let small = [("segment.bytes", "65536"), ("max.message.bytes", "60000")]
        .map(|(key, value)| (key.into(), value.into()));
    admin.alter_topic(TOPIC, small.into(), Vec::new()).await.unwrap();
    let mut writer = Writer::new(&at, "one", true).await;
    for _ in 0..8 {
        writer.write(&"x".repeat(40_000)).await;
    }
    admin.delete_records(TOPIC, PartitionId::ZERO, Offset::new(7)).await.unwrap();
    let (tool, dir) = (cluster.tool(), cluster.node(1).dir.join("partitions"));
    let trimmed = eventually("the log is trimmed", async || {
        let found = tool.verify(&[&dir]).await?.findings;
        let is_trimmed = found.iter().any(|it| (1..8).contains(&it.records));
        if is_trimmed { Ok(()) } else { Err(format!("{found:?}").into()) }
    });
    trimmed.await.unwrap();
    cluster.replace_replicas(3).await.unwrap();
    let led = eventually("the new replica leads", async || {
        Ok(admin.move_leader(TOPIC, PartitionId::ZERO, NodeId::new(3)).await?)
    });
    led.await.unwrap();
    assert_eq!(committed(&at, 7).await, (7, 8, 0, vec![]));
    assert_eq!(writer.end(false).await, 0);
    writer.write("a").await;
    assert_eq!(writer.end(true).await, 0);
    assert_eq!(committed(&at, 7).await, (11, 11, 11, vec![0]));
    cluster.passed();
}

#[tokio::test]
async fn recovery_aborts_open_transactions() {
    let (mut cluster, at) = start(3).await;
    let mut writer = Writer::new(&at, "one", true).await;
    writer.write("a").await;
    assert_eq!(writer.end(true).await, 0);
    writer.write("open").await;
    let (tool, dir) = (cluster.tool(), cluster.node(1).dir.clone());
    let stored = eventually("node 1 has all records", async || {
        let found = tool.verify(&[&dir.join("partitions")]).await?.findings;
        if found.iter().any(|it| it.records == 3) {
            Ok(())
        } else {
            Err(format!("{found:?}").into())
        }
    });
    stored.await.unwrap();
    cluster.kill_all().await.unwrap();
    cluster.nodes.truncate(1);
    let arguments = ["cluster", "recover", dir.to_str().unwrap(), "--lost", "2,3", "--accept-loss"];
    tool.succeed(&arguments).await.unwrap();
    cluster.start_all().unwrap();
    cluster.wait_ready().await.unwrap();
    assert_ne!(writer.end(true).await, 0);

    let mut other = Writer::new(&at, "two", true).await;
    other.write("b").await;
    assert_eq!(other.end(true).await, 0);
    let read =
        eventually("the open transaction ends", async || match consume(&cluster, &[]).await {
            values if values == "a b " => Ok(()),
            values => Err(values.into()),
        });
    read.await.unwrap();
    assert_ne!(Writer::new(&at, "one", true).await.id, writer.id);
    cluster.passed();
}
