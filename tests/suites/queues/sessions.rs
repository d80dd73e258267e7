//! Tests the sessions of the SDK. The cases share a cluster, and each has its own queue.

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_client::{
    Bytes, Client, ConsumerOptions, Message, PartitionId, ProducerRecord, QueueChange,
    QueueSession, ReceiveOptions, Saga, SettleResult, WorkOptions,
};
use duramen_tests::processes::{Cluster, DEADLINE, Outcome};
use duramen_tests::queues::steps::{create, number_of, numbered, produce, start, topic};

use crate::program;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_has_one_place_and_one_owner() {
    let (mut cluster, client) = start(&program()).await.unwrap();
    Box::pin(second_topic_and_further_partitions_are_refused(&client)).await.unwrap();
    Box::pin(lock_is_renewed_in_the_background(&client)).await.unwrap();
    Box::pin(session_survives_its_leader(&mut cluster, &client)).await.unwrap();
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sagas_take_each_step_once_and_leave_no_state() -> Outcome {
    let (cluster, client) = start(&program()).await?;
    client.admin().create_topic(topic("refunds")).await?;
    client.admin().create_topic(topic("checkout").partitions(3)).await?;
    let queue = client.queue("checkout");
    queue.create(QueueChange::default().topic("checkout").set("sessions", "on")).await?;
    let added = |number: u64| ProducerRecord::new("5").key((number % 10).to_string());
    produce(&client, "checkout", (0..30).map(|it| added(it).header("type", "added"))).await?;
    let saga = Saga::<u32>::new()
        .on("added", |step| {
            step.state = Some(step.state.unwrap_or(0) + step.record.json::<u32>()?);
            step.set_timeout("late", Duration::from_millis(100));
            Ok(())
        })
        .on("late", |step| {
            step.send("refunds", "refund", ProducerRecord::json(&step.state)?);
            step.complete();
            Ok(())
        });

    // Two of the three timeouts of each key are replaced, and the last one arrives twice.
    let counts = saga.work(&queue, WorkOptions::default().max_messages(70))?.finished().await?;
    assert_eq!((counts.done, counts.retried), (70, 0));
    assert_eq!(queue.sessions_with_state().await?, Vec::<Bytes>::new());
    let mut refunds = client.consumer("refunds", ConsumerOptions::default()).await?;
    let mut keys = BTreeSet::new();
    for _ in 0..10 {
        let refund = refunds.next().await.ok_or("no refund")??;
        assert_eq!(refund.json::<u32>()?, 15);
        assert!(keys.insert(refund.key));
    }
    cluster.passed();
    Ok(())
}

async fn next(session: &mut QueueSession, number: u64) -> Outcome<Message> {
    let mut messages = session.receive(ReceiveOptions::default().max_wait(DEADLINE)).await?;
    let message = messages.pop().ok_or("no message")?;
    assert_eq!(number_of(&message), number);
    Ok(message)
}

async fn second_topic_and_further_partitions_are_refused(client: &Client) -> Outcome {
    let queue = create(client, "narrow", &[("sessions", "on")]).await?;
    client.admin().create_topic(topic("wide").partitions(2)).await?;
    let wide = QueueChange::default().topic("wide");
    let error = queue.alter(wide).await.err().ok_or("a second topic was accepted")?;
    assert!(error.to_string().contains("reads one topic"), "{error}");
    let grown = client.admin().add_partitions("narrow", 2).await;
    let error = grown.err().ok_or("a further partition was accepted")?;
    assert!(error.to_string().contains("must stay in their partitions"), "{error}");
    Ok(())
}

async fn lock_is_renewed_in_the_background(client: &Client) -> Outcome {
    let queue = create(client, "short", &[("sessions", "on"), ("lease", "4s")]).await?;
    produce(client, "short", [numbered(0).key("a")]).await?;
    let session = queue.accept_session("a").await?.ok_or("the session is locked")?;
    assert!(queue.next_session(Duration::from_secs(5)).await?.is_none());
    assert!(session.is_held());
    Ok(())
}

async fn session_survives_its_leader(cluster: &mut Cluster, client: &Client) -> Outcome {
    let queue = create(client, "carts", &[("sessions", "on"), ("lease", "1h")]).await?;
    produce(client, "carts", (0..3).map(|it| numbered(it).key("a"))).await?;
    assert_eq!(queue.sessions().await?, ["a"]);
    let mut session = queue.next_session(DEADLINE).await?.ok_or("no session")?;
    let (first, state) = (next(&mut session, 0).await?, Some(Bytes::from("paid")));
    session.set_state(state.clone()).await?;

    let (leader, _) = cluster.leader("carts", PartitionId::ZERO).await?;
    cluster.node(leader).kill().await?;
    let second = next(&mut session, 1).await?;
    assert!(queue.accept_session("a").await?.is_none() && session.is_held());
    assert_eq!(session.settle(vec![first.done()]).await?, [SettleResult::Accepted]);

    drop(session);
    let mut session = queue.next_session(DEADLINE).await?.ok_or("no session")?;
    assert_eq!(queue.settle(vec![second.done()]).await?, [SettleResult::LeaseLost]);
    assert_eq!(session.state().await?, state);
    assert_eq!(next(&mut session, 1).await?.attempt, 1);
    session.close().await?;
    assert!(queue.accept_session("a").await?.is_some());
    Ok(())
}
