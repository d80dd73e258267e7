//! Scenarios with retries of records that may have been stored already. Each must be stored exactly
//! once.

use duramen_client::NewTopic;
use duramen_proto::v1;

use super::fixture::{ASIDE, Fixture};
use super::quorum::plain;
use crate::chaos::Link;
use crate::processes::{Outcome, eventually};

/// Timeout of a produce request while the followers are paused.
const TIMEOUT_MS: u32 = 400;

/// How long a retry waits for the outcome of the first attempt.
const PATIENT_MS: u32 = 20_000;

/// Creates a request with a single record, the first of a new producer.
async fn first_of_a_producer(fixture: &Fixture, value: &str) -> Outcome<v1::ProduceRequest> {
    let given = eventually("a producer id is allocated", async || {
        let node = fixture.testbed.cluster.nodes.first().ok_or("no node")?;
        let given = node.wire().log.init_producer(v1::InitProducerRequest {}).await?;
        Ok(given.into_inner())
    })
    .await?;
    Ok(v1::ProduceRequest {
        producer_id: given.producer_id,
        producer_epoch: given.producer_epoch,
        base_sequence: 0,
        ..plain(value)
    })
}

/// Repeats the request and checks that the response contains the original offset.
async fn is_known_at(fixture: &Fixture, request: &v1::ProduceRequest, offset: u64) -> Outcome {
    let again = fixture.produce(request).await?.base_offset;
    if again == offset {
        return Ok(());
    }
    Err(format!("stored at offset {offset}, and by the retry at {again}").into())
}

/// A produce request times out because the followers are paused. Its record is committed when they
/// resume.
pub(super) async fn after_a_timeout(fixture: &mut Fixture) -> Outcome {
    fixture.create_aside(NewTopic::new(ASIDE)).await?;
    fixture.produce(&plain("before")).await?;
    let request = first_of_a_producer(fixture, "once").await?;
    let (leader, _) = fixture.leader(ASIDE).await?;
    let mut wire = fixture.testbed.cluster.node(leader).wire();
    // Connect before the other nodes are paused.
    wire.clone().describe_topic(ASIDE).await?;
    let followers = fixture.others(leader).into_iter().collect();
    fixture.testbed.freeze(&followers)?;
    let answer = wire.send(v1::ProduceRequest { timeout_ms: TIMEOUT_MS, ..request.clone() }).await;
    fixture.testbed.thaw(&followers)?;
    if let Ok(Ok(ack)) = answer {
        return Err(format!("a leader acknowledged without a majority: {ack:?}").into());
    }
    let offset = fixture.produce(&request).await?.base_offset;
    fixture.testbed.kill(&[leader].into()).await?;
    is_known_at(fixture, &request, offset).await?;
    fixture.testbed.start_nodes(&[leader].into())?;
    fixture.testbed.cluster.wait_ready().await?;
    fixture.serves().await?;
    is_stored_once(fixture, "once").await
}

/// A disconnected leader has the first attempt, which no other node has. It receives the batch
/// again. Before it reconnects, the others commit different records at that offset.
pub(super) async fn at_a_deposed_leader(fixture: &mut Fixture) -> Outcome {
    fixture.create_aside(NewTopic::new(ASIDE)).await?;
    let before = fixture.produce(&plain("before")).await?.base_offset;
    let request = first_of_a_producer(fixture, "once").await?;
    let (leader, _) = fixture.leader(ASIDE).await?;
    let mut wire = fixture.testbed.cluster.node(leader).wire();
    // Connect before the leader is disconnected.
    wire.clone().describe_topic(ASIDE).await?;
    let others = fixture.others(leader);
    for other in &others {
        fixture.testbed.links.set_both(leader, *other, Link::Silent);
    }
    let short = v1::ProduceRequest { timeout_ms: TIMEOUT_MS / 2, ..request.clone() };
    if let Ok(Ok(ack)) = wire.send(short).await {
        return Err(format!("a leader acknowledged without a majority: {ack:?}").into());
    }
    let again = v1::ProduceRequest { timeout_ms: PATIENT_MS, ..request.clone() };
    let replaced = async {
        while fixture.produce_at(&others, &plain("other")).await?.base_offset < before + 2 {}
        fixture.testbed.links.open_all();
        Outcome::Ok(())
    };
    let (told, replaced) = tokio::join!(wire.send(again), replaced);
    replaced?;
    if let Ok(ack) = told? {
        is_known_at(fixture, &request, ack.base_offset).await?;
    }
    fixture.produce(&request).await?;
    fixture.serves().await?;
    is_stored_once(fixture, "once").await
}

async fn is_stored_once(fixture: &Fixture, value: &str) -> Outcome {
    let read = fixture.read_aside().await?;
    let found = read.iter().filter(|record| record.value.as_deref() == Some(value.as_bytes()));
    match found.count() {
        1 => Ok(()),
        count => Err(format!("{value:?} is stored {count} times: {read:?}").into()),
    }
}

/// A batch is trimmed and then sent again to other leaders, also after all nodes have been killed.
pub(super) async fn across_trim(fixture: &mut Fixture) -> Outcome {
    let topic = NewTopic::new(ASIDE).config("segment.bytes", "64KiB");
    let topic = topic.config("max.message.bytes", "16KiB").config("retention.bytes", "64KiB");
    fixture.create_aside(topic).await?;
    let request = first_of_a_producer(fixture, "once").await?;
    let offset = fixture.produce(&request).await?.base_offset;
    let filler = plain(&"=".repeat(8 << 10));
    eventually("the record is trimmed", async || {
        fixture.produce(&filler).await?;
        let (leader, _) = fixture.leader(ASIDE).await?;
        let nodes = &fixture.testbed.cluster.nodes;
        let node = nodes.iter().find(|node| node.id == leader).ok_or("no such node")?;
        let topic = node.wire().describe_topic(ASIDE).await?;
        let start = topic.partitions.first().and_then(|partition| partition.log_start_offset);
        if start > Some(offset) {
            Ok(())
        } else {
            Err(format!("the log starts at {start:?}").into())
        }
    })
    .await?;
    is_known_at(fixture, &request, offset).await?;
    let (leader, _) = fixture.leader(ASIDE).await?;
    fixture.testbed.kill(&[leader].into()).await?;
    is_known_at(fixture, &request, offset).await?;
    fixture.testbed.start_nodes(&[leader].into())?;
    fixture.testbed.cluster.wait_ready().await?;
    fixture.kill_and_start_all().await?;
    is_known_at(fixture, &request, offset).await?;
    fixture.serves().await
}
