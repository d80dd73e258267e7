//! Tests compacted topics: lagging and replaced replicas, readers, queues and backups.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use duramen_broker::limits::TIMESTAMP_SEARCH_ENTRIES_MAX;
use duramen_client::{
    Client, ConsumerOptions, ErrorCode, MessageState, NewTopic, Offset, PartitionId, PeekOptions,
    ProducerOptions, ProducerRecord, QueueChange, Settled, Start, Timestamp,
};
use duramen_tests::processes::{Cluster, Outcome, eventually, segments};
use duramen_tests::queues::steps::{self, settle, take, until_done};

use super::{cluster_with, program, small_segments, verify_all};

const TOPIC: &str = "rings";
const PARTITION: PartitionId = PartitionId::new(0);

/// Keys and values, by offset.
type Records = BTreeMap<u64, (Bytes, Option<Bytes>)>;

/// A topic that is compacted, and loses its tombstones, as soon as possible.
fn compacted(name: &str) -> NewTopic {
    small_segments(name)
        .config("cleanup.policy", "compact")
        .config("max.compaction.lag.ms", "1")
        .config("delete.retention.ms", "0")
        .config("retention.bytes", "1")
}

/// Writes a value or a tombstone for each key. A record's timestamp is its offset plus one.
async fn write(
    client: &Client,
    all: &mut Records,
    keys: impl IntoIterator<Item = u32>,
    value: Option<&str>,
) -> Outcome {
    let options = ProducerOptions { batch_bytes: 8 << 10, ..ProducerOptions::default() };
    let producer = client.producer(TOPIC, options).await?;
    let mut deliveries = Vec::new();
    for key in keys {
        let (key, offset) = (Bytes::from(key.to_string()), all.len() as u64);
        let value = value.map(|value| Bytes::from(format!("{value} {offset:0400}")));
        let record = ProducerRecord { value: value.clone(), ..ProducerRecord::default() };
        let time = Timestamp::from_millis(offset.cast_signed() + 1);
        deliveries.push((offset, producer.send(record.key(key.clone()).timestamp(time)).await?));
        all.insert(offset, (key, value));
    }
    for (offset, delivery) in deliveries {
        assert_eq!(delivery.await?.offset.get(), offset);
    }
    Ok(())
}

async fn read(client: &Client) -> Outcome<Records> {
    let options = ConsumerOptions::default().start(Start::First).until_high_watermark();
    let (mut consumer, mut read) = (client.consumer(TOPIC, options).await?, Records::new());
    while let Some(record) = consumer.next().await.transpose()? {
        read.insert(record.offset.get(), (record.key.unwrap_or_default(), record.value));
    }
    Ok(read)
}

/// The last record of each key.
fn last_records(all: &Records) -> Records {
    let last: BTreeMap<_, _> = all.iter().map(|(offset, (key, _))| (key, *offset)).collect();
    last.into_values().map(|offset| (offset, all[&offset].clone())).collect()
}

fn last_values(all: &Records) -> Records {
    last_records(all).into_iter().filter(|(_, (_, value))| value.is_some()).collect()
}

async fn wait_for(client: &Client, expected: &Records) -> Outcome {
    eventually("the topic is compacted", async || match read(client).await? {
        found if found == *expected => Ok(()),
        found => Err(format!("{:?} instead of {:?}", found.keys(), expected.keys()).into()),
    })
    .await
}

/// Waits until three replicas have the same payloads, with this many records.
pub(crate) async fn wait_equal(cluster: &Cluster, records: usize) -> Outcome {
    eventually("the replicas are equal", async || {
        let mut found = verify_all(cluster).await?.findings;
        found.retain(|it| it.partition != "metadata" && it.offsets.1 > 0);
        let is_equal = found.iter().all(|it| {
            it.problems.is_empty()
                && it.records == records as u64
                && it.contents == found[0].contents
        });
        if is_equal && found.len() == 3 { Ok(()) } else { Err(format!("{found:?}").into()) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn lagging_and_replaced_replicas_end_with_the_same_records() {
    let (mut cluster, client) = cluster_with(compacted(TOPIC)).await.unwrap();
    let mut all = Records::new();
    write(&client, &mut all, (0..600).map(|number| number % 50), Some("old")).await.unwrap();
    wait_equal(&cluster, 50).await.unwrap();
    let (leader, _) = cluster.leader(TOPIC, PARTITION).await.unwrap();
    let follower = leader % 3 + 1;
    cluster.node(follower).kill().await.unwrap();

    // The follower has values of the deleted keys, so their tombstones must stay while it is away.
    write(&client, &mut all, 0..10, None).await.unwrap();
    for _ in 0..3 {
        write(&client, &mut all, (0..100).map(|number| 30 + number % 20), Some("new"))
            .await
            .unwrap();
        wait_for(&client, &last_records(&all)).await.unwrap();
    }
    cluster.node(follower).start().unwrap();
    wait_for(&client, &last_values(&all)).await.unwrap();
    wait_equal(&cluster, 40).await.unwrap();

    cluster.replace_replicas(leader).await.unwrap();
    write(&client, &mut all, 10..15, Some("newest")).await.unwrap();
    cluster.kill_all().await.unwrap();
    cluster.start_all().unwrap();
    wait_for(&client, &last_values(&all)).await.unwrap();
    wait_equal(&cluster, 40).await.unwrap();
    cluster.kill_all().await.unwrap();
    assert!(verify_all(&cluster).await.unwrap().sound);
    cluster.passed();
}

async fn single_node() -> Outcome<(Cluster, Client)> {
    let cluster = Cluster::start(&program(), 1).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(compacted(TOPIC)).await?;
    Ok((cluster, client))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_skip_removed_records() {
    let (cluster, client) = single_node().await.unwrap();
    let producer = client.producer(TOPIC, ProducerOptions::default()).await.unwrap();
    let refused = producer.send_now(ProducerRecord::new("no key")).await.unwrap_err();
    assert_eq!(refused.code(), Some(ErrorCode::InvalidRequest), "{refused}");
    let mut all = Records::new();
    for keys in [[1, 2, 3], [1, 2, 3], [1, 4, 2], [3, 1, 2]] {
        write(&client, &mut all, keys, Some("value")).await.unwrap();
    }
    wait_for(&client, &last_values(&all)).await.unwrap();

    let by_time = [(PARTITION, Start::Timestamp(Timestamp::from_millis(2)))].into();
    let found = client.admin().list_offsets(TOPIC, &by_time).await.unwrap()[&PARTITION];
    assert_eq!([found.offset, found.compacted_offset].map(|it| it.get()), [7, 12]);
    for arguments in [&["consume", TOPIC][..], &["consume", TOPIC, "--group", "readers"]] {
        let output = cluster.tool().succeed(&[arguments, &["--json"]].concat()).await.unwrap();
        let lines = output.json_lines().unwrap();
        let offsets: Vec<_> = lines.iter().filter_map(|line| line["offset"].as_u64()).collect();
        assert_eq!(offsets, [7, 9, 10, 11], "{arguments:?}");
    }
    let queue = client.queue("jobs");
    queue.create(QueueChange::default().topic(TOPIC).set("start", "earliest")).await.unwrap();
    let taken = take(&queue, 4).await.unwrap();
    let taken =
        taken.iter().map(|it| (it.offset.get(), (it.key.clone().unwrap(), it.value.clone())));
    assert_eq!(taken.collect::<Records>(), last_values(&all));
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn search_by_timestamp_ends_in_a_long_range_of_removed_records() {
    let (mut cluster, client) = cluster_with(compacted(TOPIC)).await.unwrap();
    // The emptied entries stay while a replica is away.
    let follower = cluster.leader(TOPIC, PARTITION).await.unwrap().0 % 3 + 1;
    cluster.node(follower).kill().await.unwrap();
    let options = ProducerOptions { linger: Duration::ZERO, ..ProducerOptions::default() };
    let producer = client.producer(TOPIC, options).await.unwrap();
    let last = u64::from(TIMESTAMP_SEARCH_ENTRIES_MAX);
    for offset in 0..=last {
        let time = Timestamp::from_millis(offset.cast_signed() + 1);
        producer.send_now(ProducerRecord::new("").key("k").timestamp(time)).await.unwrap();
    }
    wait_for(&client, &[(last, ("k".into(), Some(Bytes::new())))].into()).await.unwrap();
    let search = async |time| -> Outcome<u64> {
        let asked = [(PARTITION, Start::Timestamp(Timestamp::from_millis(time)))].into();
        Ok(client.admin().list_offsets(TOPIC, &asked).await?[&PARTITION].offset.get())
    };
    assert_eq!([search(1).await.unwrap(), search(2).await.unwrap()], [last - 1, last]);

    cluster.node(follower).start().unwrap();
    let is_exact = async || Ok((search(1).await? == last).then_some(()).ok_or("not yet")?);
    eventually("the entries are removed", is_exact).await.unwrap();
    cluster.passed();
}

/// Waits until a topic is compacted beyond an offset.
async fn wait_compacted(client: &Client, topic: &str, offset: Offset) -> Outcome {
    eventually("the topic is compacted", async || {
        let found = client.admin().list_offsets(topic, &BTreeMap::new()).await?;
        Ok((found[&PARTITION].compacted_offset > offset).then_some(()).ok_or("not yet")?)
    })
    .await
}

/// Uses another topic to wait until enough time has passed for two compactions.
async fn pass_two_compactions(client: &Client) -> Outcome {
    client.admin().create_topic(compacted("clock")).await?;
    let producer = client.producer("clock", ProducerOptions::default()).await?;
    for _ in 0..2 {
        let offset = producer.send_now(ProducerRecord::new("").key("k")).await?.offset;
        wait_compacted(client, "clock", offset).await?;
    }
    Ok(())
}

async fn set(client: &Client, topic: &str, key: &str, value: &str) -> Outcome {
    let setting = [(key.to_owned(), value.to_owned())];
    Ok(client.admin().alter_topic(topic, setting.into(), Vec::new()).await.map(drop)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_within_a_duplicate_window_are_not_compacted() {
    let (cluster, client) = single_node().await.unwrap();
    let (queue, mut all) = (client.queue("jobs"), Records::new());
    queue.create(QueueChange::default().topic(TOPIC).set("dedup.window", "1h")).await.unwrap();
    write(&client, &mut all, [1, 1], Some("done")).await.unwrap();
    settle(&queue, take(&queue, 2).await.unwrap().iter().map(|it| it.done())).await.unwrap();
    pass_two_compactions(&client).await.unwrap();
    assert_eq!(read(&client).await.unwrap(), all);

    queue.alter(QueueChange::default().unset("dedup.window")).await.unwrap();
    wait_for(&client, &last_values(&all)).await.unwrap();
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policy_with_delete_compacts_and_applies_retention() {
    let (cluster, client) = single_node().await.unwrap();
    set(&client, TOPIC, "retention.bytes", "unlimited").await.unwrap();
    set(&client, TOPIC, "cleanup.policy", "compact,delete").await.unwrap();
    let mut all = Records::new();
    write(&client, &mut all, (0..40).map(|number| number % 10), Some("old")).await.unwrap();
    wait_for(&client, &last_values(&all)).await.unwrap();

    // Retention deletes last values, too.
    set(&client, TOPIC, "retention.ms", "1").await.unwrap();
    wait_for(&client, &Records::new()).await.unwrap();
    let found = client.admin().list_offsets(TOPIC, &BTreeMap::new()).await.unwrap()[&PARTITION];
    assert_eq!(found.log_start_offset.get(), 40);

    set(&client, TOPIC, "retention.ms", "1d").await.unwrap();
    write(&client, &mut all, [1, 2, 1], Some("new")).await.unwrap();
    wait_for(&client, &all.split_off(&41)).await.unwrap();
    cluster.passed();
}

/// Starts a node, and runs a replay into the topic `copy` that fails after two records. Returns the
/// path of its state.
async fn failed_replay() -> Outcome<(Cluster, Client, String)> {
    let cluster = Cluster::start(&program(), 1).await?;
    let (client, state) = (cluster.client().await?, cluster.dir().join("replay.json"));
    for (topic, bytes_max) in [(TOPIC, "16KiB"), ("copy", "1KiB")] {
        let topic = compacted(topic).config("max.message.bytes", bytes_max);
        let topic = topic.config("cleanup.policy", "delete").config("retention.bytes", "unlimited");
        client.admin().create_topic(topic).await?;
    }
    let mut all = Records::new();
    write(&client, &mut all, [1, 1], Some("small")).await?;
    write(&client, &mut all, [2], Some(&"large".repeat(400))).await?;
    let state = state.display().to_string();
    let failed = cluster.tool().run(&["replay", TOPIC, "--to", "copy", "--state", &state]).await?;
    assert!(failed.stderr.contains("max.message.bytes"), "{failed:?}");
    set(&client, "copy", "max.message.bytes", "16KiB").await?;
    Ok((cluster, client, state))
}

/// Checks that the replay refuses to resume, and that it can start again.
async fn check_refusal(cluster: &Cluster, state: &str, reason: &str) -> Outcome {
    let (tool, replay) = (cluster.tool(), ["replay", TOPIC, "--to", "copy", "--state", state]);
    let refused = tool.run(&replay).await?;
    assert!(refused.code == Some(1) && refused.stderr.contains(reason), "{refused:?}");
    tool.succeed(&[&replay[..], &["--restart"]].concat()).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_does_not_resume_into_the_compacted_part_of_its_target() {
    let (cluster, client, state) = failed_replay().await.unwrap();
    let producer = client.producer("copy", ProducerOptions::default()).await.unwrap();
    let offset = producer.send_now(ProducerRecord::new("other").key("2")).await.unwrap().offset;
    set(&client, "copy", "cleanup.policy", "compact").await.unwrap();
    wait_compacted(&client, "copy", offset).await.unwrap();
    check_refusal(&cluster, &state, "no longer has all records").await.unwrap();
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_does_not_skip_records_by_their_number_in_a_compacted_source() {
    let (cluster, client, path) = failed_replay().await.unwrap();
    // This is the state of a replay that was killed before it saved its progress.
    let mut state: serde_json::Value =
        serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    for field in ["/plan/ranges/0/next", "/targets/0/offset", "/targets/0/sequence", "/written"] {
        *state.pointer_mut(field).unwrap() = 0.into();
    }
    std::fs::write(&path, state.to_string()).unwrap();
    set(&client, TOPIC, "cleanup.policy", "compact").await.unwrap();
    wait_compacted(&client, TOPIC, Offset::new(1)).await.unwrap();
    check_refusal(&cluster, &path, "is compacted").await.unwrap();
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letter_survives_compaction() {
    let (cluster, client) = single_node().await.unwrap();
    let (queue, mut all) = (client.queue("jobs"), Records::new());
    queue.create(QueueChange::default().topic(TOPIC)).await.unwrap();
    write(&client, &mut all, [1, 1], Some("done")).await.unwrap();
    settle(&queue, take(&queue, 2).await.unwrap().iter().map(|it| it.done())).await.unwrap();
    wait_for(&client, &last_values(&all)).await.unwrap();
    write(&client, &mut all, [2, 2], Some("value")).await.unwrap();
    let taken = take(&queue, 2).await.unwrap();
    settle(&queue, [taken[0].settled(Settled::reject("broken")), taken[1].done()]).await.unwrap();

    pass_two_compactions(&client).await.unwrap();
    let options = PeekOptions { state: Some(MessageState::Dead), ..PeekOptions::default() };
    assert_eq!(queue.peek(options).await.unwrap().messages.len(), 1);
    assert!(read(&client).await.unwrap().into_keys().eq([1, 2, 3]));

    queue.delete().await.unwrap();
    wait_for(&client, &last_values(&all)).await.unwrap();
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_partition_gets_no_further_plans() {
    let (cluster, client) = single_node().await.unwrap();
    // Each plan starts a segment, and so seals the one with the previous plan.
    set(&client, TOPIC, "segment.ms", "1s").await.unwrap();
    let mut all = Records::new();
    write(&client, &mut all, [1, 1], Some("value")).await.unwrap();
    wait_for(&client, &last_values(&all)).await.unwrap();
    let find = async || {
        let mut dirs = cluster.nodes[0].replica_dirs()?.into_iter();
        Ok(dirs.find(|dir| dir.join("compacted").exists()).ok_or("no progress")?)
    };
    let dir = eventually("the progress is saved", find).await.unwrap();
    let mut last_segments = Vec::new();
    while !matches!(&last_segments[..], [.., before, after] if before == after) {
        assert!(last_segments.len() < 5, "{last_segments:?}");
        pass_two_compactions(&client).await.unwrap();
        client.admin().delete_topic("clock").await.unwrap();
        last_segments.push(segments(&dir).unwrap().pop());
    }
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tombstone_stays_while_a_queue_needs_it() {
    let (cluster, client) = single_node().await.unwrap();
    set(&client, TOPIC, "delete.retention.ms", "1d").await.unwrap();
    let mut all = Records::new();
    write(&client, &mut all, [1], Some("old")).await.unwrap();
    write(&client, &mut all, [1], None).await.unwrap();
    write(&client, &mut all, [2], Some("last")).await.unwrap();
    wait_for(&client, &last_records(&all)).await.unwrap();

    let queue = client.queue("jobs");
    queue.create(QueueChange::default().topic(TOPIC).set("start", "earliest")).await.unwrap();
    let taken = take(&queue, 2).await.unwrap();
    settle(&queue, [taken[0].settled(Settled::reject("broken")), taken[1].done()]).await.unwrap();
    set(&client, TOPIC, "delete.retention.ms", "0").await.unwrap();
    pass_two_compactions(&client).await.unwrap();
    assert_eq!(read(&client).await.unwrap(), last_records(&all));

    queue.delete().await.unwrap();
    wait_for(&client, &last_values(&all)).await.unwrap();
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outputs_of_a_queue_are_removed_once_they_are_sent() {
    let (cluster, client) = single_node().await.unwrap();
    client.admin().create_topic(NewTopic::new("results")).await.unwrap();
    let (queue, mut all) = (client.queue("jobs"), Records::new());
    queue.create(QueueChange::default().topic(TOPIC)).await.unwrap();
    write(&client, &mut all, [1; 30], Some("value")).await.unwrap();
    let output = || Settled::done().send("results", ProducerRecord::new("secret".repeat(1_000)));
    settle(&queue, take(&queue, 30).await.unwrap().iter().map(|it| it.settled(output())))
        .await
        .unwrap();
    until_done(&queue, 30).await.unwrap();
    assert_eq!(steps::read(&client, "results").await.unwrap().len(), 30);
    client.admin().delete_topic("results").await.unwrap();

    eventually("no file has an output", async || {
        for dir in cluster.nodes[0].replica_dirs()? {
            for file in std::fs::read_dir(dir)? {
                let path = file?.path();
                if std::fs::read(&path)?.windows(12).any(|bytes| bytes == b"secretsecret") {
                    return Err(path.display().to_string().into());
                }
            }
        }
        Ok(())
    })
    .await
    .unwrap();
    assert_eq!(read(&client).await.unwrap(), last_values(&all));
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_that_was_deleted_between_two_backups_is_not_restored() {
    let (cluster, client) = single_node().await.unwrap();
    let (tool, mut all) = (cluster.tool(), Records::new());
    let archive = cluster.dir().join("archive").display().to_string();
    write(&client, &mut all, (0..40).map(|number| number % 10), Some("old")).await.unwrap();
    tool.succeed(&["backup", &archive]).await.unwrap();
    write(&client, &mut all, [3], None).await.unwrap();
    write(&client, &mut all, [9, 8, 9], Some("new")).await.unwrap();
    wait_for(&client, &last_values(&all)).await.unwrap();
    tool.succeed(&["backup", &archive]).await.unwrap();
    tool.succeed(&["verify", &archive]).await.unwrap();

    client.admin().delete_topic(TOPIC).await.unwrap();
    tool.succeed(&["restore", &archive]).await.unwrap();
    let client = cluster.client().await.unwrap();
    assert_eq!(read(&client).await.unwrap(), last_values(&all));
    write(&client, &mut all, [0, 1], Some("restored")).await.unwrap();
    wait_for(&client, &last_values(&all)).await.unwrap();
    cluster.passed();
}
