//! Conditional appends in a partition with transactions.

use duramen_client::{AppendOutcome, ConsumerOptions, ProducerRecord};

use super::*;

#[tokio::test]
async fn open_transaction_and_its_marker_count_for_the_end() {
    let (cluster, at) = start(1).await;
    let client = cluster.client().await.unwrap();
    let appender = client.appender(TOPIC).await.unwrap();
    let partition = PartitionId::ZERO;
    let records = [ProducerRecord::new("appended")];
    let append = async |expected| appender.append(partition, expected, &records).await.unwrap();
    let mut writer = Writer::new(&at, "one", true).await;
    writer.write("aborted").await;
    assert_eq!(appender.end(partition).await.unwrap(), Offset::ZERO);
    assert_eq!(append(Offset::ZERO).await, AppendOutcome::Conflict { end: Offset::new(1) });

    // A reader reaches the end of the conflict when the transaction has ended.
    let options = ConsumerOptions::default().until(partition, Offset::new(1));
    let mut consumer = client.consumer(TOPIC, options).await.unwrap();
    assert_eq!(writer.end(false).await, 0);
    assert!(consumer.next().await.is_none());
    let end = Offset::new(2);
    assert_eq!(append(Offset::new(1)).await, AppendOutcome::Conflict { end });
    assert_eq!(appender.end(partition).await.unwrap(), end);
    assert_eq!(append(end).await, AppendOutcome::Stored { end: Offset::new(3) });
    assert_eq!(consume(&cluster, &[]).await, "appended ");
    cluster.passed();
}
