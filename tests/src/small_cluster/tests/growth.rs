//! Running clients use the partitions that are added to a topic, and skip none of their records.

use std::collections::BTreeSet;

use duramen_client::{ConsumerRecord, GroupConsumer, Queue, ReceiveOptions};

use super::*;

/// Records, by their partitions and offsets.
type Places = BTreeSet<(u32, u64)>;

fn place(record: &ConsumerRecord) -> (u32, u64) {
    (record.partition.get(), record.offset.get())
}

async fn send(producer: &Producer, record: ProducerRecord) -> (u32, u64) {
    let stored = producer.send_now(record).await.unwrap();
    (stored.partition.get(), stored.offset.get())
}

/// Joins a group that wants only new records, and waits until it has an offset.
async fn join(client: &Client, group: &str) -> GroupConsumer {
    let (topics, options) =
        (GroupSubscription::topics([TOPIC]), GroupOptions::default().start(Start::Last(0)));
    let consumer = client.group_consumer(group, topics, options).await.unwrap();
    while !matches!(consumer.position(TOPIC, PARTITION), Ok(Some(_))) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    consumer.commit().await.unwrap();
    consumer
}

async fn work(queue: &Queue, count: usize) -> Places {
    let mut read = Places::new();
    while read.len() < count {
        for message in queue.receive(ReceiveOptions::default()).await.unwrap() {
            read.insert(place(&message));
            queue.settle(vec![message.done()]).await.unwrap();
        }
    }
    read
}

async fn scenario() {
    let (env, client) = set_up(1).await.unwrap();
    let queue = client.queue("jobs");
    queue.create(QueueChange::default().topic(TOPIC).set("order", "key")).await.unwrap();
    let no_wait = ReceiveOptions::default().max_wait(Duration::ZERO);
    assert!(queue.receive(no_wait).await.unwrap().is_empty());
    join(&client, "stopped").await.close().await.unwrap();
    let running = join(&client, "running").await;
    // Each has its own client, so that none of them learns of the change from another one.
    let connect =
        async || Client::with_env(env.clone(), ClientOptions::new(seeds())).await.unwrap();
    let clients = [connect().await, connect().await, connect().await, connect().await];
    let by_key = clients[0].producer(TOPIC, ProducerOptions::default()).await.unwrap();
    let by_number = clients[1].producer(TOPIC, ProducerOptions::default()).await.unwrap();
    let only_new = ConsumerOptions::default().start(Start::Last(0));
    let mut consumer = clients[2].consumer(TOPIC, only_new).await.unwrap();

    assert_eq!(clients[3].admin().add_partitions(TOPIC, 3).await.unwrap().partitions.len(), 3);
    let early = ProducerRecord::new("early").partition(PartitionId::new(2));
    let mut sent = Places::from([send(&by_number, early).await]);
    while by_key.partitions() < 3 {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    for key in 0..20 {
        sent.insert(send(&by_key, ProducerRecord::new("late").key(key.to_string())).await);
    }
    assert!(sent.is_superset(&[(0, 0), (1, 0), (2, 1)].into()), "{sent:?}");

    let mut read = Places::new();
    for _ in &sent {
        read.insert(place(&consumer.next().await.unwrap().unwrap()));
    }
    assert_eq!(read, sent);
    for mut member in [running, join(&client, "stopped").await] {
        read.clear();
        for _ in &sent {
            read.insert(place(&member.next().await.unwrap().unwrap()));
        }
        assert_eq!(read, sent);
    }
    assert_eq!(work(&queue, sent.len()).await, sent);
}

#[test]
fn clients_use_added_partitions_from_their_first_record() {
    let (mut sim, _machines) = build(1, Duration::from_millis(2), Duration::from_secs(90), 0);
    sim.client("client", async {
        Box::pin(scenario()).await;
        Ok(())
    });
    sim.run().unwrap();
}
