//! The guards of the listener, on one simulated node.

use std::future::pending;
use std::sync::Arc;

use duramen_broker::Broker;
use duramen_client::{ClientOptions, NewTopic, QueueChange};
use duramen_env::{SimDisk, TokioClock};
use duramen_types::FeatureLevel;
use tokio::time::sleep;

use super::*;
use crate::simulation::{EPOCH, SimError};
use crate::small_cluster;

const ADDRESS: &str = "node1:5672";
const QUEUE: &str = "jobs";

fn seeds() -> Vec<String> {
    vec!["node1:7650".to_owned()]
}

async fn serve(level: FeatureLevel) -> Result<(), SimError> {
    let env = Env::sim(1, &SimDisk::new(1), Arc::new(TokioClock::new(EPOCH)));
    let mut options = small_cluster::options(1, 0);
    (options.node.seeds, options.node.level) = (seeds(), level);
    let broker = Broker::open(&env, options)?;
    let clients = Arc::from(env.net.listen("0.0.0.0:7650").await?);
    let peers = Arc::from(env.net.listen("0.0.0.0:7652").await?);
    let listener = Arc::from(env.net.listen("0.0.0.0:5672").await?);
    let guest = duramen_servicebus::guest(&env, &broker, false);
    let grpc = duramen_grpc::serve(&env, clients, Arc::clone(&broker), pending::<()>());
    let amqp = duramen_amqp::serve(
        &env,
        listener,
        Arc::clone(&broker),
        Default::default(),
        guest,
        Box::pin(pending()),
    );
    tokio::select! {
        biased;
        ran = broker.run(peers) => ran?,
        () = grpc => {}
        () = amqp => {}
    }
    Ok(())
}

/// Runs a scenario with an empty queue, and checks that the node still accepts connections.
fn run_at(level: FeatureLevel, scenario: impl AsyncFnOnce(Env, Peer) -> Outcome + 'static) {
    duramen_raft::seed_elections(1);
    let mut sim = turmoil::Builder::new()
        .simulation_duration(Duration::from_secs(120))
        .max_message_latency(Duration::from_millis(1))
        .tcp_capacity(65_536)
        .rng_seed(1)
        .build();
    sim.host("node1", move || Box::pin(serve(level)));
    sim.client("client", async move {
        let (env, client) = small_cluster::connect(2, |it| *it = ClientOptions::new(seeds())).await;
        client
            .admin()
            .create_topic(NewTopic::new(QUEUE).partitions(1).replication_factor(1))
            .await?;
        let change = QueueChange::default().topic(QUEUE).set("start", "earliest");
        client.queue(QUEUE).create(change.set("lease", "5s").set("retry", "none")).await?;
        let peer = Peer::open(&env, ADDRESS).await.unwrap();
        Box::pin(scenario(env.clone(), peer)).await.unwrap();
        Peer::open(&env, ADDRESS).await.unwrap().close().await.unwrap();
        Ok(())
    });
    sim.run().unwrap();
}

fn run(scenario: impl AsyncFnOnce(Env, Peer) -> Outcome + 'static) {
    run_at(FeatureLevel::NEWEST, scenario);
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(outcome: Outcome<T>, condition: &str) {
    assert!(outcome.as_ref().is_err_and(|it| it.is(condition)), "{outcome:?}");
}

fn assert_closes(bytes: Vec<u8>, condition: &'static str) {
    run(async move |_, mut peer: Peer| {
        peer.write(&bytes).await?;
        assert_refused(peer.next().await, condition);
        Ok(())
    });
}

/// Completes all messages of the queue, and returns their sorted bodies.
async fn bodies(peer: &mut Peer) -> Outcome<Vec<String>> {
    let (link, mut all) = (peer.receiver(QUEUE, None).await?, Vec::new());
    while let Some(delivery) = peer.drain(link, 1).await?.pop() {
        all.push(String::from_utf8_lossy(delivery.body()).into_owned());
        peer.complete(&delivery, None).await?;
    }
    all.sort();
    Ok(all)
}

#[test]
fn oversized_frame_closes_the_connection() {
    assert_closes(vec![0, 1, 0, 1, 2, 0, 0, 0], "amqp:connection:framing-error");
}

#[test]
fn huge_length_closes_the_connection() {
    // An `attach` whose name claims 4 GiB.
    let attach = [0, 0x53, 0x12, 0xc0, 6, 1, 0xb1, 0xff, 0xff, 0xff, 0xff];
    assert_closes(format::frame(&attach), "amqp:decode-error");
}

#[test]
fn deep_nesting_closes_the_connection() {
    let nested = (0..20).fold(serde_amqp::Value::Null, |it, _| serde_amqp::Value::List(vec![it]));
    let mut attach = format::attach(Role::Sender, QUEUE);
    attach
        .properties
        .get_or_insert_with(serde_amqp::primitives::OrderedMap::new)
        .insert("deep".into(), nested);
    assert_closes(format::frame(&format::encode(&attach)), "amqp:decode-error");
}

#[test]
fn oversized_message_is_rejected_and_its_link_stays() {
    run(async |_, mut peer: Peer| {
        let (link, body) = (peer.sender(QUEUE).await?, vec![0; 1 << 20]);
        assert_refused(peer.send(link, "s", &body, None).await, "amqp:link:message-size-exceeded");
        peer.send(link, "s", b"small", None).await?;
        assert_eq!(bodies(&mut peer).await?, ["small"]);
        Ok(())
    });
}

#[test]
fn message_above_the_limit_of_its_topic_is_rejected_alone() {
    run(async |_, mut peer: Peer| {
        let (_env, client) =
            small_cluster::connect(3, |it| *it = ClientOptions::new(seeds())).await;
        let topic = NewTopic::new("tight").partitions(1).replication_factor(1);
        client.admin().create_topic(topic.config("max.message.bytes", "4096")).await.unwrap();
        client.queue("tight").create(QueueChange::default().topic("tight")).await.unwrap();
        let link = peer.sender("tight").await?;
        let frames = [5_000, 5].map(|size| {
            let transfer = format::encode(&peer.start_delivery(link));
            format::frame(&[transfer, format::message("s", &vec![0; size])].concat())
        });
        // One write lets both share a step of the link.
        peer.write(&frames.concat()).await?;
        assert_refused(peer.outcome(Role::Receiver, 0).await, "amqp:link:message-size-exceeded");
        peer.outcome(Role::Receiver, 1).await.map(drop)
    });
}

#[test]
fn aborted_transfer_is_discarded() {
    run(async |_, mut peer: Peer| {
        let link = peer.sender(QUEUE).await?;
        let (transfer, message) = (peer.start_delivery(link), format::message("s", b"aborted"));
        peer.put_part(Transfer { more: true, ..transfer.clone() }, &message).await?;
        peer.put_part(Transfer { aborted: true, ..transfer }, &[]).await?;
        peer.send(link, "s", b"whole", None).await?;
        assert_eq!(bodies(&mut peer).await?, ["whole"]);
        Ok(())
    });
}

#[test]
fn message_keeps_to_small_frames_and_a_window_of_one() {
    run(async |env: Env, _| {
        let mut peer = Peer::open_with(&env, ADDRESS, 512, 1).await?;
        let (sender, body) = (peer.sender(QUEUE).await?, b"0123456".repeat(1_000));
        peer.send(sender, "s", &body, None).await?;
        let receiver = peer.receiver(QUEUE, None).await?;
        peer.flow(Some((receiver, 1)), false).await?;
        while !matches!(peer.next().await?, Performative::Transfer(_)) {}
        assert_eq!(peer.read(1).await, Err(Failed::Silent), "the window is closed");
        while peer.arrived.is_empty() {
            peer.next().await?;
        }
        assert_eq!(peer.arrived[0].body(), body);
        Ok(())
    });
}

#[test]
fn drain_without_messages_uses_up_the_credit() {
    run(async |_, mut peer: Peer| {
        let link = peer.receiver(QUEUE, None).await?;
        assert!(peer.drain(link, 10).await?.is_empty());
        assert!(peer.drain(link, 3).await?.is_empty());
        Ok(())
    });
}

#[test]
fn too_many_links_close_the_connection() {
    run(async |_, mut peer: Peer| {
        for _ in 0..5_000 {
            peer.sender("$cbs").await?;
        }
        assert_refused(peer.sender("$cbs").await, "amqp:resource-limit-exceeded");
        Ok(())
    });
}

#[test]
fn transaction_with_two_settlements_applies_whole_or_not_at_all() {
    for is_late in [false, true] {
        run(async move |_, mut peer: Peer| {
            let (sender, coordinator) = (peer.sender(QUEUE).await?, peer.coordinator().await?);
            peer.send(sender, "s", b"one", None).await?;
            peer.send(sender, "s", b"two", None).await?;
            let receiver = peer.receiver(QUEUE, None).await?;
            let mut both = peer.drain(receiver, 1).await?;
            // A lease lasts for 5 s.
            sleep(Duration::from_secs(4)).await;
            both.extend(peer.drain(receiver, 1).await?);
            let id = peer.declare(coordinator).await?;
            peer.send(sender, "s", b"output", Some(&id)).await?;
            peer.complete(&both[1], Some(&id)).await?;
            peer.complete(&both[0], Some(&id)).await?;
            if is_late {
                sleep(Duration::from_secs(3)).await;
                let committed = peer.commit(coordinator, id).await;
                assert_refused(committed, "com.microsoft:message-lock-lost");
            } else {
                peer.commit(coordinator, id).await?;
            }
            sleep(Duration::from_secs(7)).await;
            let expected: &[&str] = if is_late { &["one", "two"] } else { &["output"] };
            assert_eq!(bodies(&mut peer).await?, expected);
            Ok(())
        });
    }
}

#[test]
fn commit_fails_unless_its_requests_have_succeeded() {
    run(async |_, mut peer: Peer| {
        let (sender, coordinator) = (peer.sender(QUEUE).await?, peer.coordinator().await?);
        // Without a link for the reply, a request arrives but never runs.
        let requests = peer.sender("jobs/$management").await?;
        let id = peer.declare(coordinator).await?;
        peer.send(sender, "s", b"output", Some(&id)).await?;
        assert_refused(peer.send(requests, "s", b"request", Some(&id)).await, "amqp:not-allowed");
        assert_refused(peer.commit(coordinator, id).await, "amqp:not-allowed");
        assert!(bodies(&mut peer).await?.is_empty());
        Ok(())
    });
}

#[test]
fn transactions_that_fill_their_memory_can_still_commit() {
    run(async |_, mut peer: Peer| {
        let (sender, coordinator) = (peer.sender(QUEUE).await?, peer.coordinator().await?);
        let first = peer.declare(coordinator).await?;
        peer.send(sender, "s", b"first", Some(&first)).await?;
        let (body, mut sent) = (vec![0; 1_000_000], Ok(()));
        // The last one exceeds a connection's 8 MiB.
        for _ in 0..9 {
            let id = peer.declare(coordinator).await?;
            sent = peer.send(sender, "s", &body, Some(&id)).await;
        }
        assert_refused(sent, "amqp:resource-limit-exceeded");
        peer.commit(coordinator, first).await?;
        assert_eq!(bodies(&mut peer).await?, ["first"]);
        Ok(())
    });
}

#[test]
fn settling_an_unknown_delivery_fails_the_commit() {
    run(async |_, mut peer: Peer| {
        let (sender, coordinator) = (peer.sender(QUEUE).await?, peer.coordinator().await?);
        let (id, unknown) = (peer.declare(coordinator).await?, Delivery::parse(7, &[]));
        peer.send(sender, "s", b"output", Some(&id)).await?;
        assert_refused(peer.complete(&unknown, Some(&id)).await, "com.microsoft:message-lock-lost");
        assert_refused(peer.commit(coordinator, id).await, "com.microsoft:message-lock-lost");
        assert!(bodies(&mut peer).await?.is_empty());
        Ok(())
    });
}

#[test]
fn links_are_refused_below_feature_level_twelve() {
    run_at(FeatureLevel::ELEVEN, async |_, mut peer: Peer| {
        for outcome in [peer.sender(QUEUE).await, peer.receiver(QUEUE, None).await] {
            assert!(format!("{outcome:?}").contains("needs feature level 12"), "{outcome:?}");
        }
        Ok(())
    });
}
