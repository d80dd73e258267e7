//! A change of routes is confirmed only when no node can route by the old ones any more.

use duramen_broker::limits::APPLIED_WAIT;
use duramen_proto::v1::queue_service_client::QueueServiceClient;

use super::*;

/// Returns how long a follower takes to create a queue, and to say that it exists just after another
/// queue was created. It has long lost its link to another follower. If that one `is_isolated`, it has
/// lost all its links.
fn creation_times(is_isolated: bool) -> (Duration, Duration) {
    let (mut sim, _machines) = build(1, Duration::from_millis(1), Duration::from_secs(60), 0);
    let took = Rc::new(Cell::default());
    let measured = Rc::clone(&took);
    sim.client("client", async move {
        let (env, client) = Box::pin(set_up(1)).await.unwrap();
        let controller = client.admin().describe_cluster().await?.controller.unwrap().get();
        let replicas = replicas(&env).await;
        // Neither node leads the metadata, and the distant one cannot lead the partition.
        let distant = (1..=NODES).find(|node| !replicas.contains(node)).unwrap();
        let caller = (1..=NODES).find(|node| ![controller, distant].contains(node)).unwrap();
        assert_ne!(distant, controller);
        for node in 1..=NODES {
            if node == caller || (is_isolated && node != distant) {
                turmoil::partition(name(node), name(distant));
            }
        }
        tokio::time::sleep(10 * APPLIED_WAIT).await;
        let channel = Channel::new(&env, &format!("{}:7650", name(caller)));
        let request = v1::ChangeQueueRequest {
            queue: "jobs".to_owned(),
            topics: vec![v1::QueueTopic { topic: TOPIC.to_owned(), weight: 1 }],
            ..Default::default()
        };
        let mut node = QueueServiceClient::new(channel);
        let start = Instant::now();
        node.create_queue(request.clone()).await?;
        let creation = start.elapsed();
        let other = v1::ChangeQueueRequest { queue: "replies".to_owned(), ..request.clone() };
        let leader = Channel::new(&env, &format!("{}:7650", name(controller)));
        QueueServiceClient::new(leader).create_queue(other).await?;
        let start = Instant::now();
        let refusal = node.create_queue(request).await.unwrap_err();
        assert_eq!(refusal.code(), tonic::Code::AlreadyExists);
        measured.set((creation, start.elapsed()));
        Ok(())
    });
    sim.run().unwrap();
    took.get()
}

#[test]
fn change_waits_once_for_a_node_that_only_the_others_reach() {
    let (first, second) = creation_times(false);
    assert!(first >= APPLIED_WAIT, "{first:?}");
    assert!(second < APPLIED_WAIT / 2, "{second:?}");
}

#[test]
fn change_does_not_wait_for_a_node_that_nobody_has_reached_for_long() {
    let (first, _) = creation_times(true);
    assert!(first < APPLIED_WAIT / 2, "{first:?}");
}
