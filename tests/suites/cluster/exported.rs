//! The output of `consume --json` can be restored, and `--since` selects records by timestamp.

use bytes::Bytes;
use duramen_client::{
    NewTopic, PartitionId, ProducerOptions, ProducerRecord, RecordHeader, Timestamp,
};
use duramen_tests::processes::{Cluster, Outcome};

use crate::program;

/// Starts a node whose topic `saved` has binary, null, empty and escaped data in partition 2.
async fn cluster_with_records() -> Outcome<Cluster> {
    let cluster = Cluster::start(&program(), 1).await?;
    let client = cluster.client().await?;
    for name in ["saved", "restored"] {
        let topic = NewTopic::new(name).partitions(3).config("retention.ms", "-1");
        client.admin().create_topic(topic).await?;
    }
    let producer = client.producer("saved", ProducerOptions::default()).await?;
    let data = [Some(Bytes::from_static(b"\xff\0")), None, Some("".into()), Some("\"\n".into())];
    for (index, millis) in [1, 3, 2, 4].into_iter().enumerate() {
        let record = ProducerRecord {
            partition: Some(PartitionId::new(2)),
            key: data[index].clone(),
            value: data[3 - index].clone(),
            headers: data.clone().map(|value| RecordHeader { key: "h".into(), value }).into(),
            timestamp: Some(Timestamp::from_millis(1_700_000_000_000 + millis)),
        };
        producer.send(record).await?.await?;
    }
    Ok(cluster)
}

#[tokio::test]
async fn exported_records_are_produced_with_all_fields() -> Outcome {
    let cluster = cluster_with_records().await?;
    let (tool, file) = (cluster.tool(), cluster.dir().join("records.ndjson"));
    let saved = tool.succeed(&["consume", "saved", "--json"]).await?.stdout;
    assert_eq!(saved.lines().count(), 4);
    std::fs::write(&file, &saved)?;
    tool.succeed(&[
        "produce",
        "restored",
        "--format",
        "records",
        "--file",
        &file.to_string_lossy(),
    ])
    .await?;
    let restored = tool.succeed(&["consume", "restored", "--json"]).await?.stdout;
    assert_eq!(restored, saved.replace("saved", "restored"));
    cluster.passed();
    Ok(())
}

#[tokio::test]
async fn consume_since_skips_later_records_with_older_timestamps() -> Outcome {
    let cluster = cluster_with_records().await?;
    let consume = ["consume", "saved", "--since", "1700000000003", "--template", "{offset}"];
    assert_eq!(cluster.tool().succeed(&consume).await?.stdout, "1\n3\n");
    cluster.passed();
    Ok(())
}
