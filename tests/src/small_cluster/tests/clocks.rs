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
        machines[&3].set_ahead_ms(3_600_000);
        let start = create_at_third_node(&env, "now").await?;
        assert!(start.starts_with("2026-01-01T00:00:"), "{start}");
        Ok::<_, SimError>(())
    };
    sim.client("client", async {
        Box::pin(scenario).await.map_err(|error| error.to_string().into())
    });
    sim.run().unwrap();
}

#[test]
fn queue_starts_now_only_when_a_majority_has_agreed_on_the_time() {
    let (mut sim, machines) = build(1, Duration::from_millis(1), Duration::from_secs(120), 0);
    sim.client("setup", async {
        Box::pin(set_up(1)).await.map(drop).map_err(|error| error.to_string().into())
    });
    sim.run().unwrap();
    sim.crash(name(2));
    machines[&3].set_ahead_ms(3_600_000);
    sim.bounce(name(3));
    sim.client("disputed", async {
        let (env, _) = connect(1, |_| {}).await;
        while !create_at_third_node(&env, "now").await.unwrap_err().contains("clocks") {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(create_at_third_node(&env, "earliest").await?, "earliest");
        Ok(())
    });
    sim.run().unwrap();
    sim.bounce(name(2));
    sim.client("agreed", async {
        let (env, _) = connect(1, |_| {}).await;
        let start = create_at_third_node(&env, "now").await?;
        assert!(start.starts_with("2026-01-01T00:0"), "{start}");
        Ok(())
    });
    sim.run().unwrap();
}

/// Creates a queue that is named after its start. Returns the stored start.
async fn create_at_third_node(env: &Env, start: &str) -> Result<String, String> {
    let request = v1::ChangeQueueRequest {
        queue: start.to_owned(),
        topics: vec![v1::QueueTopic { topic: TOPIC.to_owned(), weight: 1 }],
        set: [("start".to_owned(), start.to_owned())].into(),
        ..Default::default()
    };
    let mut node = QueueServiceClient::new(Channel::new(env, "node3:7650"));
    let queue = node.create_queue(request).await.map_err(|error| error.to_string())?;
    let mut settings = queue.into_inner().settings.into_iter();
    Ok(settings.find(|it| it.name == "start").unwrap().value)
}

#[test]
fn idle_queue_outlives_clocks_that_are_ahead_and_disagree() {
    let (mut sim, machines) = build(1, Duration::from_millis(5), Duration::from_secs(300), 0);
    sim.client("setup", async {
        let (_, client) = Box::pin(set_up(1)).await.unwrap();
        let change = QueueChange::default().topic(TOPIC).set("idle.timeout", "1d");
        client.queue("jobs").create(change).await?;
        Ok(())
    });
    sim.run().unwrap();
    for (node, days) in [(1, 10), (2, 20), (3, 30)] {
        machines[&node].set_ahead_ms(days * 86_400_000);
        sim.bounce(name(node));
    }
    sim.client("later", async {
        tokio::time::sleep(2 * duramen_broker::limits::IDLE_OBSERVATION).await;
        let (_, client) = connect(1, |_| {}).await;
        client.queue("jobs").describe().await?;
        Ok(())
    });
    sim.run().unwrap();
}
