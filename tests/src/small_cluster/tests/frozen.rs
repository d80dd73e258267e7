//! A call that a node has passed to a frozen leader goes to the next leader, before its connection fails.

use duramen_net::limits::KEEPALIVE_TIMEOUT;
use duramen_proto::v1::queue_service_client::QueueServiceClient;
use duramen_raft::limits::FROZEN_AFTER;

use super::*;

/// Drops no packet and closes no connection, like a process that is paused.
fn freeze(node: u64) {
    for peer in (1..=NODES).filter(|peer| *peer != node) {
        turmoil::hold(name(node), name(peer));
    }
}

fn channel(env: &Env, node: u64) -> Channel {
    Channel::new(env, &format!("{}:7650", name(node)))
}

#[test]
fn workers_at_all_other_nodes_get_messages_from_the_next_leader() {
    let (mut sim, _machines) = build(1, Duration::from_millis(1), Duration::from_secs(30), 0);
    sim.client("client", async {
        let (env, client) = Box::pin(set_up(1)).await.unwrap();
        client.queue("jobs").create(QueueChange::default().topic(TOPIC)).await?;
        let producer = client.producer(TOPIC, ProducerOptions::default()).await?;
        for _ in 0..2 * NODES {
            producer.send_now(ProducerRecord::new("job")).await?;
        }
        let receive = async |node| {
            let request = v1::ReceiveRequest {
                queue: "jobs".to_owned(),
                worker: name(node),
                max_messages: 1,
                max_wait_ms: 10_000,
                ..v1::ReceiveRequest::default()
            };
            let response = QueueServiceClient::new(channel(&env, node)).receive(request).await;
            assert_eq!(response.unwrap().get_ref().messages.len(), 1);
        };
        // This opens the connections to the leader.
        futures::future::join_all((1..=NODES).map(&receive)).await;
        let leader = replicas(&env).await[0];
        freeze(leader);
        let frozen = Instant::now();
        futures::future::join_all((1..=NODES).filter(|node| *node != leader).map(&receive)).await;
        assert!(frozen.elapsed() < KEEPALIVE_TIMEOUT, "{:?}", frozen.elapsed());
        Ok(())
    });
    sim.run().unwrap();
}

#[test]
fn change_of_the_metadata_goes_to_the_next_leader() {
    let (mut sim, _machines) = build(1, Duration::from_millis(1), Duration::from_secs(30), 0);
    sim.client("client", async {
        let (env, client) = Box::pin(set_up(1)).await.unwrap();
        let leader = client.admin().describe_cluster().await?.controller.unwrap().get();
        let mut admin = AdminServiceClient::new(channel(&env, leader % NODES + 1));
        let request = v1::CreateTopicRequest { name: "other".to_owned(), ..Default::default() };
        let id = admin.create_topic(request).await?.into_inner().topic.unwrap().id;
        freeze(leader);
        let frozen = Instant::now();
        let request = v1::DeleteTopicRequest { name: "other".to_owned(), id };
        admin.delete_topic(request).await?;
        assert!(frozen.elapsed() < KEEPALIVE_TIMEOUT, "{:?}", frozen.elapsed());
        Ok(())
    });
    sim.run().unwrap();
}

/// The message of an abandoned call would stay leased to nobody.
#[test]
fn worker_gets_its_message_when_the_only_replica_continues() {
    let (mut sim, _machines) = build(1, Duration::from_millis(1), Duration::from_secs(30), 0);
    sim.client("client", async {
        let (env, client) = Box::pin(set_up_replicas(1, 1)).await.unwrap();
        client.queue("jobs").create(QueueChange::default().topic(TOPIC)).await?;
        let producer = client.producer(TOPIC, ProducerOptions::default()).await?;
        for _ in 0..2 {
            producer.send_now(ProducerRecord::new("job")).await?;
        }
        let leader = replicas(&env).await[0];
        let mut worker = QueueServiceClient::new(channel(&env, leader % NODES + 1));
        let request = v1::ReceiveRequest {
            queue: "jobs".to_owned(),
            worker: "worker".to_owned(),
            max_messages: 1,
            max_wait_ms: 1_000,
            ..v1::ReceiveRequest::default()
        };
        // This opens the connection to the leader.
        assert_eq!(worker.receive(request.clone()).await?.get_ref().messages.len(), 1);
        freeze(leader);
        let pause = async {
            // The node counts as frozen by then, but its connections have not failed.
            tokio::time::sleep(FROZEN_AFTER * 5 / 2).await;
            for peer in (1..=NODES).filter(|peer| *peer != leader) {
                turmoil::release(name(leader), name(peer));
            }
        };
        let (response, ()) = futures::future::join(worker.receive(request), pause).await;
        assert_eq!(response?.get_ref().messages.len(), 1);
        Ok(())
    });
    sim.run().unwrap();
}
