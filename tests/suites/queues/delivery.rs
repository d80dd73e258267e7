//! Tests where messages come from and go to. The cases share a cluster, and each has its own queue.

use duramen_client::{Client, ErrorCode, PartitionId, QueueChange, SettleResult, Settled};
use duramen_proto::v1;
use duramen_tests::processes::{Cluster, DEADLINE, Outcome, Wire, eventually};
use duramen_tests::queues::steps::{
    create, number_of, numbered, produce, read, settle, start, take, topic, until_done,
};

use crate::program;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_and_receipts_reach_the_right_partitions() {
    let (cluster, client) = start(&program()).await.unwrap();
    topics_share_deliveries_by_weight(&cluster, &client).await.unwrap();
    node_serves_partitions_without_their_replicas(&cluster, &client).await.unwrap();
    new_queue_rejects_receipts_of_a_deleted_one(&client).await.unwrap();
    dead_letter_topic_receives_one_copy(&client).await.unwrap();
    cluster.passed();
}

/// Receives one message as a generated client does: the node chooses the partition.
async fn receive(wire: &mut Wire, queue: &str) -> Outcome<v1::ReceiveResponse> {
    let (queue, max_wait_ms) = (queue.to_owned(), DEADLINE.as_millis().try_into()?);
    let request = v1::ReceiveRequest { queue, max_wait_ms, ..v1::ReceiveRequest::default() };
    let response = wire.queues.receive(request).await?.into_inner();
    assert_eq!(response.messages.len(), 1);
    Ok(response)
}

async fn topics_share_deliveries_by_weight(cluster: &Cluster, client: &Client) -> Outcome {
    for name in ["high", "low"] {
        client.admin().create_topic(topic(name)).await?;
        produce(client, name, (0..300).map(numbered)).await?;
    }
    let queue = client.queue("weighted");
    let change = QueueChange::default().weighted_topic("high", 9).topic("low");
    queue.create(change.set("start", "earliest")).await?;
    let (mut wire, mut by_sdk, mut by_node) = (cluster.nodes[0].wire(), 0, 0);
    for _ in 0..150 {
        by_sdk += u32::from(&*take(&queue, 1).await?[0].topic == "low");
        by_node += u32::from(receive(&mut wire, "weighted").await?.topic == "low");
    }
    // 15 are expected. The node chooses at random, and misses its range once in millions of runs.
    assert!((10..=20).contains(&by_sdk) && (1..=40).contains(&by_node), "{by_sdk}, {by_node}");
    Ok(())
}

async fn node_serves_partitions_without_their_replicas(
    cluster: &Cluster,
    client: &Client,
) -> Outcome {
    const PARTITIONS: u32 = 24;
    client.admin().create_topic(topic("wide").partitions(PARTITIONS).replication_factor(1)).await?;
    client.queue("wide").create(QueueChange::default().topic("wide").set("lease", "1h")).await?;
    let (mut wire, mut settlements) = (cluster.nodes[0].wire(), Vec::new());
    for partition in 0..PARTITIONS {
        let record = numbered(0).partition(PartitionId::new(partition));
        let producing = Box::pin(produce(client, "wide", [record]));
        let (mut response, _) = tokio::try_join!(receive(&mut wire, "wide"), producing)?;
        assert_eq!(response.partition, partition);
        let receipt = response.messages.remove(0).receipt;
        settlements.push(v1::Settlement { receipt, ..v1::Settlement::default() });
    }
    let partitions = wire.describe_topic("wide").await?.partitions;
    assert!(partitions.iter().any(|partition| partition.replicas != [1]));
    let request = v1::SettleRequest { queue: "wide".to_owned(), settlements };
    for (node, result) in [(1, v1::SettleResult::Accepted), (2, v1::SettleResult::AlreadyEnded)] {
        let response = cluster.nodes[node].wire().queues.settle(request.clone()).await?;
        assert_eq!(response.get_ref().results().collect::<Vec<_>>(), [result; PARTITIONS as usize]);
    }
    Ok(())
}

async fn new_queue_rejects_receipts_of_a_deleted_one(client: &Client) -> Outcome {
    let queue = create(client, "again", &[]).await?;
    produce(client, "again", [numbered(0)]).await?;
    let old = take(&queue, 1).await?.remove(0);
    queue.delete().await?;
    eventually("the queue is unknown", async || match queue.settle(vec![old.extend(None)]).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownQueue) => Ok(()),
        other => Err(format!("{other:?}").into()),
    })
    .await?;
    queue.create(QueueChange::default().topic("again").set("start", "earliest")).await?;
    let new = take(&queue, 1).await?.remove(0);
    assert_eq!((new.id(), new.deliveries), (old.id(), old.deliveries));
    assert_eq!(queue.settle(vec![old.done()]).await?, [SettleResult::LeaseLost]);
    settle(&queue, [new.done()]).await
}

async fn dead_letter_topic_receives_one_copy(client: &Client) -> Outcome {
    let copies = create(client, "copies", &[]).await?;
    let queue = create(client, "orders", &[("dead.letters", "copies")]).await?;
    produce(client, "orders", (0..2).map(|it| numbered(it).header("trace", "abc"))).await?;
    let taken = take(&queue, 2).await?;
    let reject = || taken[1].settled(Settled::reject("no such customer"));
    settle(&queue, [taken[0].done(), reject()]).await?;
    let copy = take(&copies, 1).await?.remove(0);
    let names = ["trace", "dead-source", "dead-cause", "dead-error"];
    let headers = names.map(|name| copy.header(name).cloned().unwrap_or_default());
    assert_eq!(headers, ["abc", "orders orders/0/1", "rejected", "no such customer"]);
    settle(&queue, [reject()]).await?;
    assert_eq!(until_done(&queue, 1).await?.dead, 1);
    assert_eq!(read(client, "copies").await?.iter().map(number_of).collect::<Vec<_>>(), [1]);
    Ok(())
}
