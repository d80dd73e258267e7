//! The commands that add partitions, move leaders and delete records.

use duramen_client::{ConsumerOptions, NewTopic, PartitionId, ProducerOptions, ProducerRecord};
use serde_json::json;

use super::cluster_with;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_grows_changes_its_leader_and_loses_its_oldest_records() {
    let (cluster, client) = cluster_with(NewTopic::new("elms")).await.unwrap();
    let tool = cluster.tool();
    let run = async |line: &str| {
        let words: Vec<_> = line.split(' ').chain(["--json"]).collect();
        let output = tool.succeed(&words).await.unwrap();
        serde_json::from_str::<serde_json::Value>(&output.stdout).unwrap()
    };
    let refuse = async |line: &str, reason: &str| {
        let output = tool.run(&line.split(' ').collect::<Vec<_>>()).await.unwrap();
        assert!(output.code != Some(0) && output.stderr.contains(reason), "{}", output.stderr);
    };
    let producer = client.producer("elms", ProducerOptions::default()).await.unwrap();
    for _ in 0..5 {
        producer.send_now(ProducerRecord::new("leaf")).await.unwrap();
    }

    let to = client.admin().describe_topic("elms").await.unwrap().partitions[0].replicas[2];
    refuse("topic lead elms --partition 0 --to 9", "node 9 has no replica").await;
    run(&format!("topic lead elms --partition 0 --to {to}")).await;
    assert_eq!(cluster.leader("elms", PartitionId::ZERO).await.unwrap().0, to.get());

    refuse("topic delete-records elms --partition 0 --before 6", "offset 6").await;
    for before in [3, 1] {
        let done = run(&format!("topic delete-records elms --partition 0 --before {before}")).await;
        assert_eq!(done, json!({ "topic": "elms", "partition": 0, "log_start_offset": 3 }));
    }
    let mut consumer = client.consumer("elms", ConsumerOptions::default()).await.unwrap();
    assert_eq!(consumer.next().await.unwrap().unwrap().offset.get(), 3);

    refuse("topic alter elms --partitions 4", "stay where they are. Consumers, and\nqueues").await;
    for line in ["topic alter elms --partitions 3 --yes", "topic alter elms --partitions 3"] {
        let topic = run(line).await;
        assert_eq!(topic["partitions"].as_array().unwrap().len(), 3);
        assert_eq!(topic["partitions"][0]["replicas"][0], to.get());
    }
    refuse("topic alter elms --partitions 2 --yes", "none can be removed").await;
    cluster.passed();
}
