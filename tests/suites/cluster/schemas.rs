//! The schema registry on the HTTP ports of a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use duramen_broker::SCHEMAS_TOPIC;
use duramen_client::{Offset, PartitionId, QueueChange};
use duramen_http::limits::{LIST_BYTES_MAX, SETTINGS_BYTES_MAX};
use duramen_schema::limits::{SCHEMA_BYTES_MAX, SKIPPED_IDS};
use duramen_tests::processes::{Cluster, Outcome, eventually, request};
use futures::future::try_join_all;
use serde_json::{Value, json};

use crate::program;

const SUBJECT: &str = "/subjects/orders-value";

/// Clients for each node, and the schemas that each of them registers.
const CLIENTS: usize = 3;
const ROUNDS: usize = 6;

fn addresses(cluster: &Cluster) -> Vec<String> {
    cluster.nodes.iter().map(|node| node.addresses.http.clone()).collect()
}

/// Sends a request until the registry is available. Returns the result, or else the error's code.
async fn call(address: &str, line: &str, body: &Value) -> Outcome<Value> {
    eventually(line, async || {
        let (status, text) = request(address, line, "", &body.to_string()).await?;
        let value: Value = serde_json::from_str(&text)?;
        match status {
            200 => Ok(value),
            429 | 500.. => Err(text.into()),
            _ => {
                assert!(value["error_code"].to_string().starts_with(&status.to_string()), "{text}");
                Ok(value["error_code"].clone())
            }
        }
    })
    .await
}

async fn get(address: &str, path: &str) -> Outcome<Value> {
    call(address, &format!("GET {path}"), &Value::Null).await
}

/// Returns a record with one optional field. All of them are compatible with each other.
fn record(field: &str) -> Value {
    let fields = json!([{"name": field, "type": "int", "default": 0}]);
    json!({"schema": json!({"type": "record", "name": "Order", "fields": fields}).to_string()})
}

async fn register(address: &str, schema: &Value) -> Outcome<u64> {
    let result = call(address, &format!("POST {SUBJECT}/versions"), schema).await?;
    result["id"].as_u64().ok_or_else(|| format!("error {result}").into())
}

/// The schemas whose ids were acknowledged.
#[derive(Default)]
struct Acknowledged(Mutex<BTreeMap<u64, Value>>);

impl Acknowledged {
    fn all(&self) -> BTreeMap<u64, Value> {
        self.0.lock().expect("no test has panicked").clone()
    }

    /// Registers schemas at all nodes at once. Each result must be visible at every node.
    async fn register_everywhere(&self, nodes: &[String], prefix: &str) -> Outcome {
        let client = async |number: usize| -> Outcome {
            for round in 0..ROUNDS {
                // In every other round, all clients send the same schema.
                let schema = record(&format!("{prefix}{round}_{}", number * (round % 2)));
                let id = register(&nodes[number % nodes.len()], &schema).await?;
                let other = self.0.lock().expect("no test has panicked").insert(id, schema.clone());
                assert!(other.is_none_or(|other| other == schema), "id {id} has two schemas");
                for node in nodes {
                    assert_eq!(get(node, &format!("/schemas/ids/{id}")).await?, schema);
                }
            }
            Ok(())
        };
        try_join_all((0..CLIENTS * nodes.len()).map(client)).await.map(drop)
    }

    /// Checks that the nodes have exactly these schemas, each as one version.
    async fn check(&self, nodes: &[String]) -> Outcome {
        let all = self.all();
        assert_eq!(all.values().map(Value::to_string).collect::<BTreeSet<_>>().len(), all.len());
        let expected = all.iter().zip(1..).map(|((id, it), version)| {
            json!({"schema": it["schema"], "subject": "orders-value", "version": version, "id": id})
        });
        let expected: Value = expected.collect();
        for node in nodes {
            assert_eq!(get(node, "/schemas").await?, expected);
        }
        Ok(())
    }
}

#[tokio::test]
async fn concurrent_registrations_survive_a_killed_leader_and_restarts() -> Outcome {
    let mut cluster = Cluster::start(&program(), 3).await?;
    let (nodes, acknowledged) = (addresses(&cluster), Acknowledged::default());
    acknowledged.register_everywhere(&nodes, "first").await?;
    acknowledged.check(&nodes).await?;

    let (leader, _) = cluster.leader(SCHEMAS_TOPIC, PartitionId::new(0)).await?;
    let mut others = nodes.clone();
    others.retain(|address| *address != cluster.node(leader).addresses.http);
    let before = acknowledged.all().len();
    let killing = async {
        let is_busy = async || (acknowledged.all().len() > before).then_some(()).ok_or("no".into());
        eventually("clients register schemas", is_busy).await?;
        cluster.node(leader).kill().await
    };
    tokio::try_join!(acknowledged.register_everywhere(&others, "second"), killing)?;
    cluster.start_all()?;
    acknowledged.register_everywhere(&nodes, "third").await?;

    cluster.kill_all().await?;
    cluster.node(1).set_option("--schema-registry", "false");
    cluster.start_all()?;
    cluster.wait_ready().await?;
    assert_eq!(request(&nodes[0], "GET /subjects", "", "").await?.0, 404);
    assert_eq!(request(&nodes[0], "DELETE /config", "", "").await?.0, 405);
    acknowledged.register_everywhere(&nodes[1..], "fourth").await?;
    acknowledged.check(&nodes[1..]).await?;
    cluster.passed();
    Ok(())
}

#[tokio::test]
async fn registry_answers_with_the_results_and_codes_of_confluent() -> Outcome {
    let cluster = Cluster::start(&program(), 1).await?;
    let (node, none) = (&addresses(&cluster)[0], Value::Null);
    let (a, b, text) = (record("a"), record("b"), json!({"schema": "\"string\""}));
    let references = json!([{"name": "Order", "subject": "s", "version": 1}]);
    let list = json!({"schema": r#"{"type":"array","items":"Order"}"#, "references": references});
    let proto = json!({"schema": "message M {}", "schemaType": "PROTOBUF"});
    let second = json!({"schema": b["schema"], "subject": "s", "version": 2, "id": 2});
    let level = |name: &str| json!({"compatibility": name});
    let rows = [
        ("GET /subjects", &none, json!([])),
        ("GET /schemas/types", &none, json!(["JSON", "PROTOBUF", "AVRO"])),
        ("GET /config/", &none, json!({"compatibilityLevel": "BACKWARD"})),
        ("POST /compatibility/subjects/s/versions/latest", &a, json!({"is_compatible": true})),
        ("POST /subjects/s/versions", &json!({"schema": "{"}), json!(42201)),
        ("POST /subjects/s/versions", &json!({"schema": "\"int\"", "ruleSet": {}}), json!(42201)),
        ("POST /subjects/s/versions", &json!({"schema": "\"int\"", "id": 7}), json!(42205)),
        ("POST /subjects/%0A/versions", &a, json!(42208)),
        ("POST /subjects/s/versions", &a, json!({"id": 1})),
        ("POST /subjects/s/versions?normalize=true", &b, json!({"id": 2})),
        ("POST /subjects/s/versions", &text, json!(409)),
        ("POST /compatibility/subjects/s/versions/1", &text, json!({"is_compatible": false})),
        ("POST /subjects/a%2Fb/versions", &list, json!({"id": 3})),
        ("POST /subjects/p/versions", &proto, json!({"id": 4})),
        ("GET /schemas/ids/3", &none, list.clone()),
        ("GET /schemas/ids/4", &none, proto.clone()),
        ("GET /schemas/ids/3/versions", &none, json!([{"subject": "a/b", "version": 1}])),
        ("GET /schemas/ids/5", &none, json!(40403)),
        ("GET /subjects?offset=1&limit=1", &none, json!(["p"])),
        ("GET /subjects?subjectPrefix=a%2F", &none, json!(["a/b"])),
        ("POST /subjects/s", &b, second.clone()),
        ("POST /subjects/s", &text, json!(40403)),
        ("GET /subjects/s/versions/latest", &none, second.clone()),
        ("GET /subjects/s/versions/3", &none, json!(40402)),
        ("GET /subjects/s/versions/0", &none, json!(42202)),
        ("GET /subjects/t/versions", &none, json!(40401)),
        ("GET /subjects/s/versions/1/referencedby", &none, json!([3])),
        ("DELETE /subjects/s", &none, json!(42206)),
        ("DELETE /subjects/s/versions/2?permanent=true", &none, json!(40407)),
        ("DELETE /subjects/s/versions/2", &none, json!(2)),
        ("DELETE /subjects/s/versions/2", &none, json!(40406)),
        ("GET /subjects/s/versions", &none, json!([1])),
        ("GET /subjects/s/versions/2?deleted=true", &none, second),
        ("DELETE /subjects/p?permanent=true", &none, json!(40405)),
        ("DELETE /subjects/p", &none, json!([1])),
        ("DELETE /subjects/p", &none, json!(40404)),
        ("DELETE /subjects/p?permanent=true", &none, json!([1])),
        ("GET /config/s", &none, json!(40408)),
        ("PUT /config", &level("full"), level("FULL")),
        ("GET /config/s?defaultToGlobal=true", &none, json!({"compatibilityLevel": "FULL"})),
        ("PUT /config/s", &level("some"), json!(42203)),
        ("PUT /config/s", &level(&"x".repeat(SETTINGS_BYTES_MAX)), json!(413)),
        ("PUT /config/s", &level("NONE"), level("NONE")),
        ("POST /subjects/s/versions", &text, json!({"id": 5})),
        ("GET /subjects/s/versions/3/schema", &none, json!("string")),
        ("DELETE /config/s", &none, json!({"compatibilityLevel": "NONE"})),
        ("POST /mode", &none, json!(405)),
        ("GET /associations/resources/-/t", &none, json!(404)),
    ];
    for (line, body, expected) in rows {
        assert_eq!(call(node, line, body).await?, expected, "{line}");
    }
    let foreign = request(node, "DELETE /config", "Origin: http://example.org\r\n", "").await?;
    assert_eq!(
        (foreign.0, &get(node, "/config").await?["compatibilityLevel"]),
        (403, &json!("FULL"))
    );
    cluster.passed();
    Ok(())
}

#[tokio::test]
async fn normalize_is_set_and_removed_with_the_level() -> Outcome {
    let cluster = Cluster::start(&program(), 1).await?;
    let (node, none) = (&addresses(&cluster)[0], Value::Null);
    let normalize = json!({"normalize": true});
    let both = |key: &str| json!({key: "NONE", "normalize": false});
    let rows = [
        ("PUT /config/s", &json!({}), json!(42203)),
        ("PUT /config/s", &json!({"normalize": "yes"}), json!(42205)),
        ("PUT /config/s", &normalize, normalize.clone()),
        ("GET /config/s", &none, normalize.clone()),
        ("PUT /config/s", &both("compatibility"), both("compatibility")),
        ("GET /config/s?defaultToGlobal=true", &none, both("compatibilityLevel")),
        ("DELETE /config/s", &none, json!({"compatibilityLevel": "NONE"})),
        ("GET /config/s", &none, json!(40408)),
    ];
    for (line, body, expected) in rows {
        assert_eq!(call(node, line, body).await?, expected, "{line}");
    }
    cluster.passed();
    Ok(())
}

#[tokio::test]
async fn clients_cannot_change_the_topic_of_the_registry() -> Outcome {
    let cluster = Cluster::start(&program(), 1).await?;
    let (node, client) = (&addresses(&cluster)[0], cluster.client().await?);
    let id = register(node, &record("a")).await?;
    let input = cluster.dir().join("input");
    std::fs::write(&input, "garbage\n")?;
    for (line, expected) in [
        (format!("produce {SCHEMAS_TOPIC} --file {}", input.display()), "only by the schema"),
        (format!("topic delete {SCHEMAS_TOPIC} --yes"), "reserved"),
        (format!("topic alter {SCHEMAS_TOPIC} --config segment.ms=1"), "reserved"),
    ] {
        let output = cluster.tool().run(&line.split(' ').collect::<Vec<_>>()).await?;
        assert!(output.code != Some(0) && output.stderr.contains(expected), "{line}: {output:?}");
    }
    let admin = client.admin();
    admin.add_partitions(SCHEMAS_TOPIC, 2).await.expect_err("the topic is reserved");
    let deleted = admin.delete_records(SCHEMAS_TOPIC, PartitionId::new(0), Offset::new(1)).await;
    assert!(deleted.is_err_and(|error| error.to_string().contains("only by the schema")));
    let queue = client.queue("jobs").create(QueueChange::default().topic(SCHEMAS_TOPIC)).await;
    assert!(queue.is_err_and(|error| error.to_string().contains("does not exist")));
    assert_eq!(register(node, &record("b")).await?, id + 1);
    cluster.passed();
    Ok(())
}

#[tokio::test]
async fn largest_schemas_are_restored_and_lost_ids_are_not_reused() -> Outcome {
    let old = Cluster::start(&program(), 1).await?;
    let (node, backups) = (&addresses(&old)[0], old.dir().join("backups"));
    let backups = backups.to_string_lossy();
    let largest = |number: usize| {
        let text = format!("package p{number:05};{}", "\n".repeat(SCHEMA_BYTES_MAX - 15));
        json!({"schema": text, "schemaType": "PROTOBUF"})
    };
    let count = LIST_BYTES_MAX / SCHEMA_BYTES_MAX;
    for number in 1..=count {
        assert_eq!(register(node, &largest(number)).await?, number as u64);
    }
    assert_eq!(get(node, "/schemas").await?, json!(42205));
    old.tool().succeed(&["backup", &backups]).await?;
    let lost = register(node, &largest(0)).await?;

    let new = Cluster::start(&program(), 3).await?;
    let nodes = addresses(&new);
    assert_eq!(get(&nodes[0], "/subjects").await?, json!([]));
    new.tool().succeed(&["restore", &backups]).await?;
    assert!(get(&nodes[0], &format!("/schemas/ids/{count}")).await? == largest(count));
    assert_eq!(register(&nodes[1], &largest(1)).await?, 1);
    let small = json!({"schema": "message M {}", "schemaType": "PROTOBUF"});
    assert_eq!(register(&nodes[2], &small).await?, lost + u64::from(SKIPPED_IDS));
    new.wait_in_sync(SCHEMAS_TOPIC, 3).await?;
    let output = old.tool().run(&["restore", &backups]).await?;
    assert!(output.stderr.contains("has its own schemas"), "{output:?}");
    old.passed();
    new.passed();
    Ok(())
}
