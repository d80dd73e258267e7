//! Short scenarios on the simulated cluster.

mod clocks;
mod deletion;
mod denials;
mod founding;
mod frozen;
mod growth;
mod moves;
mod routes;
mod upgrade;

use duramen_client::{GroupOptions, GroupSubscription, ProducerOptions, QueueChange, ReplicaMove};
use duramen_proto::v1::log_service_client::LogServiceClient;
use duramen_raft::limits::MAJORITY_SILENCE_MAX;
use tokio::time::Instant;

use super::*;

/// Joins a group and reads one record without committing it.
async fn read_one(client: &Client) -> Result<(), SimError> {
    let (topics, options) =
        (GroupSubscription::topics([TOPIC]), GroupOptions::default().manual_commits());
    let mut consumer = client.group_consumer("readers", topics, options).await?;
    consumer.next().await.ok_or("the consumer has ended")??;
    Ok(consumer.close().await?)
}

/// Moves a replica of the partition and waits for the end of the move. Nodes may be down meanwhile.
async fn move_replica(client: &Client, from: u64, to: u64) {
    let (admin, from, to) = (client.admin(), NodeId::new(from), NodeId::new(to));
    let order = ReplicaMove { topic: TOPIC.to_owned(), partition: PARTITION, from, to };
    let mut is_accepted = false;
    loop {
        is_accepted = is_accepted || admin.move_replica(&order).await.is_ok();
        let described = admin.describe_topic(TOPIC).await;
        if described.is_ok_and(|topic| !topic.partitions[0].replicas.contains(&from)) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn set_peer_latency(sim: &Sim<'_>, latency: Duration) {
    for node in 1..=NODES {
        for peer in 1..node {
            sim.set_link_latency(name(node), name(peer), latency);
        }
    }
}

/// Slow links let the coordinator's lease expire without an election. The join is committed, but
/// Raft rejects the assignment that follows it.
#[test]
fn member_gets_its_partitions_after_the_coordinators_lease_has_lapsed() {
    let (mut sim, _machines) = build(1, Duration::from_millis(1), Duration::from_secs(20), 0);
    let is_joining = Rc::new(Cell::new(false));
    let joining = Rc::clone(&is_joining);
    let scenario = async move {
        let (_, client) = set_up(1).await?;
        let producer = client.producer(TOPIC, ProducerOptions::default()).await?;
        produce(&producer, &mut Records::new()).await?;
        read_one(&client).await?;
        joining.set(true);
        read_one(&client).await
    };
    sim.client("client", async {
        Box::pin(scenario).await.map_err(|error| error.to_string().into())
    });
    while !is_joining.get() {
        sim.step().unwrap();
    }
    set_peer_latency(&sim, Duration::from_millis(300));
    for _ in 0..1_500 {
        sim.step().unwrap();
    }
    set_peer_latency(&sim, Duration::from_millis(1));
    sim.run().unwrap();
}

/// Simulated time after which a leader without responses has lost its lease.
const LAPSE: Duration = Duration::from_millis(600);

/// Sends a record without idempotence and without retries. Returns its offset if it was stored.
async fn produce_once(env: &Env, node: u64) -> Option<u64> {
    let mut client = LogServiceClient::new(Channel::new(env, &format!("{}:7650", name(node))));
    let records = v1::RecordList::new(vec![v1::Record::default()]);
    let request = v1::ProduceRequest {
        topic: TOPIC.to_owned(),
        payload: Some(v1::produce_request::Payload::Records(records)),
        ..v1::ProduceRequest::default()
    };
    // The unary call would wait for another leader.
    let responses = client.produce_stream(futures::stream::iter([request])).await.ok()?;
    match responses.into_inner().message().await.ok()??.result? {
        v1::produce_response::Result::Ack(ack) => Some(ack.base_offset),
        v1::produce_response::Result::Error(_) => None,
    }
}

/// Creates the topic with one record. Returns the client's environment and the leader's node.
async fn serving_leader() -> (Env, u64) {
    let (env, client) = set_up(1).await.unwrap();
    let producer = client.producer(TOPIC, ProducerOptions::default()).await.unwrap();
    produce(&producer, &mut Records::new()).await.unwrap();
    let leader = replicas(&env).await[0];
    (env, leader)
}

/// Slow links let the leader's lease expire without an election.
#[test]
fn record_waits_while_the_leaders_lease_has_lapsed() {
    let (mut sim, _machines) = build(1, Duration::from_millis(1), Duration::from_secs(20), 0);
    let is_serving = Rc::new(Cell::new(false));
    let serving = Rc::clone(&is_serving);
    sim.client("client", async move {
        let (env, leader) = Box::pin(serving_leader()).await;
        serving.set(true);
        tokio::time::sleep(LAPSE).await;
        assert_eq!(produce_once(&env, leader).await, Some(1));
        Ok(())
    });
    while !is_serving.get() {
        sim.step().unwrap();
    }
    set_peer_latency(&sim, Duration::from_millis(300));
    for _ in 0..LAPSE.as_millis() + 100 {
        sim.step().unwrap();
    }
    set_peer_latency(&sim, Duration::from_millis(1));
    sim.run().unwrap();
}

#[test]
fn disconnected_leader_rejects_records_soon_after_its_lease_has_lapsed() {
    let (mut sim, _machines) = build(1, Duration::from_millis(1), Duration::from_secs(20), 0);
    sim.client("client", async {
        let (env, leader) = Box::pin(serving_leader()).await;
        for peer in (1..=NODES).filter(|peer| *peer != leader) {
            turmoil::hold(name(leader), name(peer));
        }
        let disconnected = Instant::now();
        tokio::time::sleep(LAPSE).await;
        for _ in 0..3 {
            assert_eq!(produce_once(&env, leader).await, None);
        }
        assert!(disconnected.elapsed() < MAJORITY_SILENCE_MAX + Duration::from_millis(200));
        Ok(())
    });
    sim.run().unwrap();
}

#[test]
fn queues_are_refused_below_feature_level_two() {
    let (mut sim, machines) = build(1, Duration::from_millis(1), Duration::from_secs(60), 0);
    machines[&2].level.set(FeatureLevel::ONE);
    sim.client("before", async {
        let (_, client) = Box::pin(set_up(1)).await.unwrap();
        let created = client.queue("jobs").create(QueueChange::default().topic(TOPIC)).await;
        let asked =
            client.request(TOPIC, ProducerRecord::new("ping"), Duration::from_secs(5)).await;
        for error in [created.unwrap_err(), asked.unwrap_err()] {
            assert!(error.to_string().contains("needs feature level 2"), "{error}");
        }
        Ok(())
    });
    sim.run().unwrap();
    machines[&2].level.set(FeatureLevel::NEWEST);
    sim.crash(name(2));
    machines[&2].disk.kill();
    sim.bounce(name(2));
    sim.client("after", async {
        let env = Env::sim(2, &SimDisk::new(2), Arc::new(TokioClock::new(time())));
        let client = Client::with_env(env, ClientOptions::new(seeds())).await?;
        while client.admin().finalize_cluster().await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        client.queue("jobs").create(QueueChange::default().topic(TOPIC)).await?;
        Ok(())
    });
    sim.run().unwrap();
}

#[test]
fn disconnected_leader_does_not_judge_the_sequence_of_a_producer() {
    let (mut sim, _machines) = build(1, Duration::from_millis(1), Duration::from_secs(20), 0);
    sim.client("client", async {
        let (env, leader) = Box::pin(serving_leader()).await;
        let mut client =
            LogServiceClient::new(Channel::new(&env, &format!("{}:7650", name(leader))));
        let records = v1::RecordList::new(vec![v1::Record::default()]);
        let request = v1::ProduceRequest {
            topic: TOPIC.to_owned(),
            payload: Some(v1::produce_request::Payload::Records(records)),
            producer_id: client
                .init_producer(v1::InitProducerRequest {})
                .await?
                .get_ref()
                .producer_id,
            base_sequence: 7,
            ..v1::ProduceRequest::default()
        };
        let error = client.produce(request.clone()).await.unwrap_err();
        assert_eq!(error.code(), tonic::Code::FailedPrecondition);
        for peer in (1..=NODES).filter(|peer| *peer != leader) {
            turmoil::hold(name(leader), name(peer));
        }
        tokio::time::sleep(LAPSE).await;
        assert_eq!(client.produce(request).await.unwrap_err().code(), tonic::Code::Unavailable);
        Ok(())
    });
    sim.run().unwrap();
}
