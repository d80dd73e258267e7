//! Calls to a node whose clock is wrong.

use duramen_proto::v1::queue_service_client::QueueServiceClient;
use googleapis_tonic_google_pubsub_v1::google::pubsub::v1::subscriber_client::SubscriberClient;
use googleapis_tonic_google_pubsub_v1::google::pubsub::v1::{ListSnapshotsRequest, Subscription};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;

const HOUR_MS: i64 = 3_600_000;

#[test]
fn queue_that_starts_now_does_not_start_in_the_future_of_a_wrong_clock() {
    let (mut sim, machines) = build(1, Duration::from_millis(1), Duration::from_secs(30), 0);
    let scenario = async move {
        let (env, client) = set_up(1).await?;
        let admin = client.admin();
        while !admin.describe_cluster().await?.nodes.iter().all(|it| it.clock_ahead_ms.is_some()) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        machines[&3].set_ahead_ms(HOUR_MS);
        let start = create_at_third_node(&env, "now").await?;
        assert!(start.starts_with("2026-01-01T00:00:"), "{start}");
        Ok::<_, SimError>(())
    };
    sim.client("client", async {
        Box::pin(scenario).await.map_err(|error| error.to_string().into())
    });
    sim.run().unwrap();
}

/// Returns a cluster whose third node has started with a wrong clock, while the second is down.
fn disputed_clocks(ahead_ms: i64) -> Sim<'static> {
    let (mut sim, machines) = build(1, Duration::from_millis(1), Duration::from_secs(120), 0);
    sim.client("setup", async {
        Box::pin(set_up(1)).await.map(drop).map_err(|error| error.to_string().into())
    });
    sim.run().unwrap();
    sim.crash(name(2));
    machines[&3].set_ahead_ms(ahead_ms);
    sim.bounce(name(3));
    sim.client("started", async {
        let (env, _) = connect(1, |_| {}).await;
        while create_at_third_node(&env, "earliest").await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    });
    sim.run().unwrap();
    sim
}

#[test]
fn queue_that_starts_now_waits_until_a_majority_has_agreed_on_the_time() {
    let mut sim = disputed_clocks(HOUR_MS);
    sim.bounce(name(2));
    sim.client("agreed", async {
        let (env, _) = connect(1, |_| {}).await;
        let start = create_at_third_node(&env, "now").await?;
        assert!(start.starts_with("2026-01-01T00:0"), "{start}");
        Ok(())
    });
    sim.run().unwrap();
}

#[test]
fn pubsub_neither_dates_a_subscription_nor_expires_snapshots_by_a_disputed_clock() {
    let mut sim = disputed_clocks(HOUR_MS);
    sim.client("disputed", async {
        let (env, _) = connect(1, |_| {}).await;
        let mut node = SubscriberClient::new(Channel::new(&env, "node3:8085"));
        let snapshots =
            ListSnapshotsRequest { project: "projects/test".to_owned(), ..Default::default() };
        let refusals = [
            node.create_subscription(subscription("jobs")).await.unwrap_err(),
            node.list_snapshots(snapshots).await.unwrap_err(),
        ];
        for refusal in refusals {
            assert!(refusal.message().contains("clocks"), "{refusal}");
        }
        Ok(())
    });
    sim.run().unwrap();
}

#[test]
fn pubsub_says_that_a_subscription_exists_although_the_clocks_disagree() {
    let mut sim = disputed_clocks(HOUR_MS);
    sim.client("disputed", async {
        let (env, _) = connect(1, |_| {}).await;
        let mut node = SubscriberClient::new(Channel::new(&env, "node3:8085"));
        let refusal = node.create_subscription(subscription("earliest")).await.unwrap_err();
        assert_eq!(refusal.code(), tonic::Code::AlreadyExists, "{refusal}");
        Ok(())
    });
    sim.run().unwrap();
}

#[test]
fn calls_that_need_the_time_are_refused_after_one_wait_for_the_clocks() {
    let mut sim = disputed_clocks(HOUR_MS);
    sim.client("disputed", async {
        let (env, _) = connect(1, |_| {}).await;
        let start = Instant::now();
        for _ in 0..10 {
            let refusal = create_at_third_node(&env, "now").await.unwrap_err();
            assert!(refusal.contains("clocks") && !refusal.contains("starting"), "{refusal}");
        }
        assert!(start.elapsed() < 2 * duramen_broker::limits::CLOCK_AGREEMENT_WAIT);
        Ok(())
    });
    sim.run().unwrap();
}

#[test]
fn time_to_live_of_azure_does_not_count_from_a_clock_that_is_behind() {
    let mut sim = disputed_clocks(-HOUR_MS);
    sim.client("disputed", async {
        let (env, _) = connect(1, |_| {}).await;
        call_azure(&env, "PUT /account/letters", "").await?;
        let body = "<QueueMessage><MessageText>a</MessageText></QueueMessage>";
        let answer = call_azure(&env, "POST /account/letters/messages", body).await?;
        assert!(answer.contains("<ExpirationTime>Thu, 08 Jan 2026 00:0"), "{answer}");
        Ok(())
    });
    sim.run().unwrap();
}

/// Returns the third node's whole answer.
async fn call_azure(env: &Env, line: &str, body: &str) -> std::io::Result<String> {
    let headers = "host: node3\r\nconnection: close\r\nx-ms-version: 2021-02-12";
    let length = body.len();
    let request = format!("{line} HTTP/1.1\r\n{headers}\r\ncontent-length: {length}\r\n\r\n{body}");
    let mut stream = env.net.connect("node3:10001").await?;
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

fn subscription(name: &str) -> Subscription {
    Subscription {
        name: format!("projects/test/subscriptions/{name}"),
        topic: format!("projects/test/topics/{TOPIC}"),
        ..Default::default()
    }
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
