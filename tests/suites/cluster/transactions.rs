//! Tests the transactions of the Rust SDK.

mod generated;

use std::time::Duration;

use duramen_client::{
    BatchOutcome, Client, ClientError, Compression, ConsumerOptions, ErrorCode, ErrorKind,
    GroupOffset, GroupOptions, GroupSubscription, NamedPartition, NewTopic, Offset, PartitionId,
    Pipeline, ProducerRecord, Start, Transaction, TransactionOptions, TransactionOutcome,
    TransactionalProducer,
};
use duramen_tests::processes::{Cluster, eventually};

use super::cluster_with;

const DEBITS: &str = "debits";
const CREDITS: &str = "credits";

async fn start() -> (Cluster, Client) {
    let small_batches = NewTopic::new(DEBITS).config("max.message.bytes", "16KiB");
    let (cluster, client) = cluster_with(small_batches).await.unwrap();
    client.admin().create_topic(NewTopic::new(CREDITS).replication_factor(3)).await.unwrap();
    (cluster, client)
}

async fn producer(client: &Client, id: &str) -> TransactionalProducer {
    client.transactional_producer(id, TransactionOptions::default()).await.unwrap()
}

/// Begins a transaction with a value for both topics. The cluster knows it by its offset.
async fn transfer(producer: &TransactionalProducer, value: &'static str) -> Transaction {
    let mut transaction = producer.begin().await.unwrap();
    for topic in [DEBITS, CREDITS] {
        transaction.send(topic, &ProducerRecord::new(value)).await.unwrap();
    }
    transaction.add_offsets("audit", &[offset(value.len() as u64)]).await.unwrap();
    transaction
}

fn offset(offset: u64) -> GroupOffset {
    GroupOffset::new(NamedPartition::new(DEBITS, PartitionId::ZERO), Offset::new(offset))
}

async fn values(client: &Client, topic: &str) -> Vec<String> {
    let options = ConsumerOptions::default().until_high_watermark();
    let mut consumer = client.consumer(topic, options).await.unwrap();
    let mut values = Vec::new();
    while let Some(record) = consumer.next().await.transpose().unwrap() {
        values.push(String::from_utf8(record.value.unwrap().to_vec()).unwrap());
    }
    values
}

async fn committed(client: &Client, group: &str) -> u64 {
    let described = client.groups().describe(group).await.unwrap();
    described.partitions[0].committed.as_ref().unwrap().offset.get()
}

async fn until_all_have_ended(client: &Client) {
    let ended = eventually("no transaction is open", async || {
        match client.admin().list_transactions().await?.as_slice() {
            [] => Ok(()),
            open => Err(format!("{open:?}").into()),
        }
    });
    ended.await.unwrap();
}

#[tokio::test]
async fn only_committed_transactions_show_their_records_and_offsets() {
    let (_cluster, client) = start().await;
    let producer = producer(&client, "bank").await;
    let mut first = transfer(&producer, "a").await;
    first.commit().await.unwrap();
    assert_eq!(transfer(&producer, "bb").await.abort().await.unwrap(), TransactionOutcome::Aborted);
    drop(transfer(&producer, "ccc").await);
    until_all_have_ended(&client).await;
    producer.begin().await.unwrap().commit().await.unwrap();
    assert_eq!(committed(&client, "audit").await, 1);
    transfer(&producer, "dddd").await.commit().await.unwrap();
    for topic in [DEBITS, CREDITS] {
        assert_eq!(values(&client, topic).await, ["a", "dddd"]);
    }
    assert_eq!(committed(&client, "audit").await, 4);
    first.commit().await.unwrap();
    assert_eq!(first.abort().await.unwrap(), TransactionOutcome::Committed);
    let late = first.send(DEBITS, &ProducerRecord::new("late")).await.unwrap_err();
    assert_eq!(late.kind(), ErrorKind::Closed);
}

#[tokio::test]
async fn large_transaction_is_sent_early_and_stays_hidden_until_its_commit() {
    let (_cluster, client) = start().await;
    let mut options = TransactionOptions::default();
    options.compression = Compression::Lz4;
    let producer = client.transactional_producer("bank", options).await.unwrap();
    let sent: Vec<String> = (0..100).map(|number| format!("{number:1000}")).collect();
    let mut transaction = producer.begin().await.unwrap();
    for value in &sent {
        transaction.send(DEBITS, &ProducerRecord::new(value.clone())).await.unwrap();
    }
    assert_eq!(client.admin().list_transactions().await.unwrap()[0].transactional_id, "bank");
    assert_eq!(values(&client, DEBITS).await, [""; 0]);
    transaction.commit().await.unwrap();
    assert_eq!(values(&client, DEBITS).await, sent);
}

#[tokio::test]
async fn failed_record_fails_the_whole_transaction() {
    let (_cluster, client) = start().await;
    let producer = producer(&client, "bank").await;
    let mut misspelled = transfer(&producer, "a").await;
    let error = misspelled.send("debit", &ProducerRecord::new("a")).await.unwrap_err();
    assert_eq!(error.to_string(), "topic debit does not exist");
    assert_eq!(misspelled.commit().await.unwrap_err().to_string(), error.to_string());

    let mut too_large = transfer(&producer, "b").await;
    too_large.send(DEBITS, &ProducerRecord::new(vec![0; 20_000])).await.unwrap();
    assert_eq!(too_large.commit().await.unwrap_err().code(), Some(ErrorCode::RecordTooLarge));
    transfer(&producer, "c").await.commit().await.unwrap();
    assert_eq!(values(&client, CREDITS).await, ["c"]);
}

#[tokio::test]
async fn cancelled_call_rolls_back_a_transaction_that_is_kept() {
    let (_cluster, client) = start().await;
    let mut options = TransactionOptions::default();
    options.timeout = Duration::from_hours(1);
    let producer = client.transactional_producer("bank", options).await.unwrap();
    let mut transaction = transfer(&producer, "a").await;
    drop(transaction.send(DEBITS, &ProducerRecord::new("never polled")));
    until_all_have_ended(&client).await;
    assert!(transaction.commit().await.unwrap_err().to_string().contains("cancelled"));
}

#[tokio::test]
async fn new_member_aborts_the_transaction_that_has_its_offsets() {
    let (_cluster, client) = start().await;
    let new = producer(&client, "new").await;
    transfer(&new, "a").await.commit().await.unwrap();
    let old = producer(&client, "old").await;
    let mut stalled = old.begin().await.unwrap();
    stalled.add_offsets("copiers", &[offset(1)]).await.unwrap();
    assert_eq!(copy(&mut join(&client).await, &new, async {}).await, BatchOutcome::Committed);
    let error = stalled.commit().await.unwrap_err();
    assert!(matches!(error, ClientError::TransactionAborted { .. }), "{error}");
}

#[tokio::test]
async fn producer_continues_after_a_timeout_but_not_after_its_replacement() {
    let (_cluster, client) = start().await;
    let mut options = TransactionOptions::default();
    options.timeout = Duration::from_secs(3);
    let old = client.transactional_producer("bank", options).await.unwrap();
    let mut slow = transfer(&old, "slow").await;
    until_all_have_ended(&client).await;
    let error = slow.commit().await.unwrap_err();
    assert!(matches!(error, ClientError::TransactionAborted { .. }), "{error}");
    assert_eq!(error.kind(), ErrorKind::Retry);

    let mut zombie = transfer(&old, "zombie").await;
    let new = producer(&client, "bank").await;
    for error in [zombie.commit().await.unwrap_err(), old.begin().await.unwrap_err()] {
        assert!(matches!(error, ClientError::ProducerReplaced { .. }), "{error}");
    }
    old.close().await.unwrap();
    transfer(&new, "new").await.commit().await.unwrap();
    assert_eq!(values(&client, DEBITS).await, ["new"]);
}

async fn join(client: &Client) -> Pipeline {
    let options = GroupOptions { start: Start::First, ..GroupOptions::default() };
    client.pipeline("copiers", GroupSubscription::topics([DEBITS]), options).await.unwrap()
}

/// Copies the next batch. `before_commit` runs when its records are in the transaction.
async fn copy(
    pipeline: &mut Pipeline,
    producer: &TransactionalProducer,
    before_commit: impl Future<Output = ()>,
) -> BatchOutcome {
    let batch = pipeline.next_batch(1).await.unwrap().unwrap();
    let mut transaction = producer.begin().await.unwrap();
    let value = batch.records()[0].value.clone().unwrap();
    transaction.send(CREDITS, &ProducerRecord::new(value)).await.unwrap();
    before_commit.await;
    transaction.commit_with(batch).await.unwrap()
}

#[tokio::test]
async fn member_commits_a_batch_only_while_it_holds_the_partition() {
    let (_cluster, client) = start().await;
    let producer = producer(&client, "bank").await;
    let mut input = producer.begin().await.unwrap();
    for value in ["a", "b"] {
        input.send(DEBITS, &ProducerRecord::new(value)).await.unwrap();
    }
    input.commit().await.unwrap();
    let mut pipeline = join(&client).await;
    assert_eq!(copy(&mut pipeline, &producer, async {}).await, BatchOutcome::Committed);
    assert_eq!(committed(&client, "copiers").await, 1);

    let mut outsider = producer.begin().await.unwrap();
    let error = outsider.add_offsets("copiers", &[offset(9)]).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::GroupInUse));

    let remove = async {
        let member = client.groups().describe("copiers").await.unwrap().members.remove(0);
        client.groups().remove_member("copiers", &member.member_id).await.unwrap();
    };
    assert_eq!(copy(&mut pipeline, &producer, remove).await, BatchOutcome::Fenced);
    assert_eq!(copy(&mut pipeline, &producer, async {}).await, BatchOutcome::Committed);
    assert_eq!(values(&client, CREDITS).await, ["a", "b"]);
}
