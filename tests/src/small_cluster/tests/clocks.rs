//! Calls to a node whose clock is wrong.

use duramen_proto::v1::queue_service_client::QueueServiceClient;

use super::*;

#[test]
fn queue_that_starts_now_does_not_start_in_the_future_of_a_wrong_clock() {
    let (mut sim, machines) = build(1, Duration::from_millis(1), Duration::from_secs(30), 0);
    let scenario = async move {
        let (env, client) = set_up(1).await?;
        let admin = client.admin();
        while !admin.describe_cluster().await?.nodes.iter().all(|it| it.clock_ahead_ms.is_some()) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        machines[&1].set_ahead_ms(3_600_000);
        let request = v1::ChangeQueueRequest {
            queue: "jobs".to_owned(),
            topics: vec![v1::QueueTopic { topic: TOPIC.to_owned(), weight: 1 }],
            set: [("start".to_owned(), "now".to_owned())].into(),
            ..Default::default()
        };
        let mut node = QueueServiceClient::new(Channel::new(&env, "node1:7650"));
        let queue = node.create_queue(request).await?.into_inner();
        let start = queue.settings.iter().find(|it| it.name == "start").ok_or("no start")?;
        assert!(start.value.starts_with("2026-01-01T00:00:"), "{}", start.value);
        Ok::<_, SimError>(())
    };
    sim.client("client", async {
        Box::pin(scenario).await.map_err(|error| error.to_string().into())
    });
    sim.run().unwrap();
}
