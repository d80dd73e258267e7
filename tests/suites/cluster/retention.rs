//! Tests followers and retries that need records which the leader has trimmed.

use duramen_client::{ErrorCode, PartitionId};
use duramen_proto::v1;
use duramen_tests::processes::{Cluster, Load, LoadOptions, Outcome, eventually, say};

use super::{check_histories, cluster_with, small_segments, verify_all};
use crate::program;

const TOPIC: &str = "rings";

/// Returns the log start and the high watermark of a node's own replica.
async fn offsets(cluster: &mut Cluster, node: u64) -> Outcome<(u64, u64)> {
    let topic = cluster.node(node).wire().describe_topic(TOPIC).await?;
    let partition = topic.partitions.first().ok_or("a topic without partitions")?;
    let start = partition.log_start_offset.ok_or("no replica here")?;
    Ok((start, partition.high_watermark.ok_or("no replica here")?))
}

/// Waits until all nodes report the same offsets. Returns them.
async fn settled(cluster: &mut Cluster) -> Outcome<(u64, u64)> {
    let ids: Vec<u64> = cluster.nodes.iter().map(|node| node.id).collect();
    eventually("all replicas have the same offsets", async || {
        let mut all = Vec::new();
        for id in &ids {
            all.push(offsets(cluster, *id).await?);
        }
        match all.first() {
            Some(first) if all.iter().all(|other| other == first) => Ok(*first),
            _ => Err(format!("{all:?}").into()),
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_behind_the_log_start_recovers_without_gaps() {
    let topic = small_segments(TOPIC).config("retention.bytes", "128KiB");
    let (mut cluster, client) = cluster_with(topic).await.unwrap();
    let options = LoadOptions { value_bytes: 1_000, ..LoadOptions::default() };
    let load = Load::start(&client, TOPIC, options);
    load.wait_acknowledged(1, 60).await.unwrap();

    let (leader, _) = cluster.leader(TOPIC, PartitionId::new(0)).await.unwrap();
    let follower = if leader == 1 { 2 } else { 1 };
    cluster.node(follower).terminate().await.unwrap();
    let (_, end) = offsets(&mut cluster, leader).await.unwrap();
    let trimmed = eventually("the records after the follower's end are trimmed", async || {
        match offsets(&mut cluster, leader).await? {
            (start, _) if start > end => Ok(start),
            found => Err(format!("{found:?}, but the follower ends at {end}").into()),
        }
    });
    let start = trimmed.await.unwrap();

    // Requests for trimmed records are rejected with the current log start.
    let refusal = cluster.node(leader).wire().fetch(TOPIC, 0, 0).await.unwrap().unwrap_err();
    assert_eq!(refusal.code(), ErrorCode::OffsetOutOfRange);
    assert!(refusal.log_start_offset >= Some(start), "{refusal:?}");

    cluster.node(follower).start().unwrap();
    cluster.wait_in_sync(TOPIC, 3).await.unwrap();
    load.wait_acknowledged(1, 30).await.unwrap();
    let history = load.finish().await.unwrap();
    let counts = history.check(&client, TOPIC).await.unwrap();
    say(format_args!("follower ended at {end}, log starts at {start}: {counts:?}"));

    let (start, end) = settled(&mut cluster).await.unwrap();
    cluster.kill_all().await.unwrap();
    let verified = verify_all(&cluster).await.unwrap();
    check_histories(&verified);
    let partitions = verified.findings.iter().filter(|found| found.partition != "metadata");
    let partitions: Vec<_> = partitions.collect();
    assert_eq!(partitions.len(), 3);
    for found in &partitions {
        assert_eq!(found.offsets, (start, end), "{found:?}");
        assert_eq!((found.indexes, &found.chain), (partitions[0].indexes, &partitions[0].chain));
    }
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_of_a_trimmed_batch_names_no_epoch() {
    let mut cluster = Cluster::start(&program(), 1).await.unwrap();
    let client = cluster.client().await.unwrap();
    let topic = small_segments(TOPIC).replication_factor(1).config("retention.bytes", "128KiB");
    client.admin().create_topic(topic).await.unwrap();
    let mut wire = cluster.node(1).wire();
    let issued = wire.log.init_producer(v1::InitProducerRequest {}).await.unwrap().into_inner();
    let record = v1::Record { value: Some("heartwood".into()), ..v1::Record::default() };
    let request = v1::ProduceRequest {
        topic: TOPIC.to_owned(),
        producer_id: issued.producer_id,
        payload: Some(v1::produce_request::Payload::Records(v1::RecordList::new(vec![record]))),
        ..v1::ProduceRequest::default()
    };
    let first = wire.send(request.clone()).await.unwrap().unwrap();
    let again = wire.send(request.clone()).await.unwrap().unwrap();
    assert_ne!(first.leader_epoch, 0);
    assert_eq!((again.leader_epoch, again.append_time), (first.leader_epoch, first.append_time));

    let options = LoadOptions { value_bytes: 1_000, ..LoadOptions::default() };
    let load = Load::start(&client, TOPIC, options);
    let late = eventually("the first attempt is trimmed", async || {
        match wire.send(request.clone()).await? {
            Ok(ack) if ack.append_time == i64::MIN => Ok(ack),
            answer => Err(format!("{answer:?}").into()),
        }
    });
    let late = late.await.unwrap();
    load.finish().await.unwrap();
    assert_eq!((late.base_offset, late.duplicate, late.leader_epoch), (0, true, 0));
    cluster.passed();
}
