//! Tests `duramen backup`, `duramen restore`, and `duramen verify` for backups.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use duramen_client::{
    Client, ErrorCode, GroupOffset, MessageState, NamedPartition, NewTopic, Offset, PartitionId,
    PeekOptions, PeekedMessage, ProducerEpoch, ProducerId, ProducerRecord, ProducerStamp,
    QueueChange, Sequence, Settled, Start, Timestamp,
};
use duramen_proto::v1;
use duramen_proto::v1::restore_partition_request::Step;
use duramen_record::{BatchBuilder, Compression, PlainRecord, RecordRef, split_batches};
use duramen_tests::processes::{Cluster, Load, LoadOptions, Outcome, eventually, say};
use duramen_tests::queues::steps::{number_of, numbered, produce, read, settle, take};
use serde_json::Value;
use tokio::time::Instant;

use super::{check_histories, cluster_with, program, small_segments, verify_all};

async fn named(client: &Client, topic: &str, partition: u32) -> Outcome<NamedPartition> {
    let topic_id = client.admin().describe_topic(topic).await?.id;
    Ok(NamedPartition { topic: topic.into(), topic_id, partition: PartitionId::new(partition) })
}

/// Returns the log start, and the offset and the checksum of every batch.
async fn batches(
    client: &Client,
    topic: &str,
    partition: u32,
) -> Outcome<(u64, Vec<(Offset, u32)>)> {
    let (partition, mut start, mut all) =
        (named(client, topic, partition).await?, Start::First, vec![]);
    loop {
        let response = client.backup().fetch(&partition, start, 1 << 20).await?;
        if let Some(v1::fetch_response::Data::Batches(bytes)) = response.data {
            for batch in split_batches(bytes) {
                let batch = batch?;
                batch.view().verify_checksum()?;
                all.push((batch.header().base_offset, batch.header().crc));
            }
        }
        if response.next_offset >= response.high_watermark {
            return Ok((response.log_start_offset, all));
        }
        start = Start::Offset(Offset::new(response.next_offset));
    }
}

/// Runs a command, and prints and returns its result.
async fn run(cluster: &Cluster, arguments: &[&str]) -> Outcome<Value> {
    let started = Instant::now();
    let output = cluster.tool().succeed(&[arguments, &["--json"]].concat()).await?;
    say(format_args!("{} in {:.1?}: {}", arguments[0], started.elapsed(), output.stdout.trim()));
    Ok(serde_json::from_str(&output.stdout)?)
}

async fn fail(cluster: &Cluster, arguments: &[&str], expected: &str) -> Outcome {
    let output = cluster.tool().run(arguments).await?;
    let text = output.stdout + &output.stderr;
    assert!(output.code == Some(1) && text.contains(expected), "{arguments:?}: {text}");
    Ok(())
}

async fn open_messages(client: &Client) -> Outcome<Vec<PeekedMessage>> {
    let mut messages = Vec::new();
    for state in [MessageState::Dead, MessageState::Waiting] {
        let options = PeekOptions { state: Some(state), ..PeekOptions::default() };
        messages.extend(client.queue("jobs").peek(options).await?.messages);
    }
    Ok(messages)
}

/// Creates a queue with a dead letter and a delayed retry whose records retention has deleted. The
/// message numbered 2 is leased, and the one numbered 3 was never delivered.
async fn create_trimmed_queue(client: &Client) -> Outcome {
    let (admin, queue) = (client.admin(), client.queue("jobs"));
    admin.create_topic(small_segments("jobs").config("retention.hold.bytes", "0")).await?;
    queue.create(QueueChange::default().topic("jobs").set("lease", "1h")).await?;
    produce(client, "jobs", (0..2).map(numbered)).await?;
    let taken = take(&queue, 2).await?;
    let later = Settled::retry_in(Duration::from_secs(3_600), "later");
    settle(&queue, [taken[0].settled(Settled::reject("broken")), taken[1].settled(later)]).await?;
    for _ in 0..16 {
        let mut value = vec![0; 12_000];
        duramen_client::Env::real().random.fill(&mut value);
        produce(client, "jobs", [ProducerRecord::new(value)]).await?;
    }
    settle(&queue, take(&queue, 16).await?.iter().map(|message| message.done())).await?;
    admin.alter_topic("jobs", [("retention.bytes".into(), "96KiB".into())].into(), vec![]).await?;
    let is_trimmed =
        async || Ok((batches(client, "jobs", 0).await?.0 > 2).then_some(()).ok_or("no")?);
    eventually("the queue's topic is trimmed", is_trimmed).await?;
    admin.alter_topic("jobs", [].into(), vec!["retention.bytes".into()]).await?;
    produce(client, "jobs", (2..4).map(numbered)).await?;
    take(&queue, 1).await.map(drop)
}

/// Commits the high watermark of the first partition of `events`, and returns it.
async fn commit_end(client: &Client) -> Outcome<u64> {
    let partition = named(client, "events", 0).await?;
    let end = client.backup().fetch(&partition, Start::Last(0), 1).await?.high_watermark;
    let offset =
        GroupOffset { metadata: "note".into(), ..GroupOffset::new(partition, Offset::new(end)) };
    assert!(client.groups().commit("billing", &[offset], None).await?.is_empty());
    Ok(end)
}

async fn check_consumers_and_workers(
    cluster: &Cluster,
    client: &Client,
    committed: u64,
) -> Outcome {
    let group = client.groups().describe("billing").await?;
    let saved = group.partitions.iter().find_map(|it| it.committed.as_ref()).ok_or("no offset")?;
    let end = produce(client, "events", [numbered(7).partition(PartitionId::ZERO)]).await?;
    assert!(
        (committed..=end).contains(&saved.offset.get()) && saved.metadata == "note",
        "{saved:?}"
    );
    let consume = ["consume", "events", "--group", "billing", "--template", "{partition} {offset}"];
    let lines = cluster.tool().succeed(&consume).await?.stdout;
    let offsets = lines.lines().filter_map(|line| line.strip_prefix("0 ")?.parse::<u64>().ok());
    assert!(offsets.eq(saved.offset.get()..=end), "{lines}");

    let queue = client.queue("jobs");
    let taken = take(&queue, 2).await?;
    assert!(
        taken.iter().map(|it| (number_of(&it.record), it.deliveries)).eq([(2, 2), (3, 1)]),
        "{taken:?}"
    );
    settle(&queue, taken.iter().map(|message| message.done())).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_under_load_is_restored_with_groups_and_queues() -> Outcome {
    let archive = tempfile::tempdir()?;
    let dir = archive.path().to_str().ok_or("not UTF-8")?;
    let (mut old, client) = cluster_with(NewTopic::new("events").partitions(2)).await?;
    Box::pin(create_trimmed_queue(&client)).await?;
    let (jobs, messages) = (batches(&client, "jobs", 0).await?, open_messages(&client).await?);
    let config = client.admin().describe_topic("jobs").await?.config;
    assert!(messages.iter().map(|it| it.error.as_str()).eq(["broken", "later"]));
    let options =
        LoadOptions { partitions: 2, pause: Duration::from_millis(5), ..LoadOptions::default() };
    let load = Load::start(&client, "events", options);
    load.wait_acknowledged(2, 50).await?;
    run(&old, &["backup", dir]).await?;
    load.wait_acknowledged(2, 10).await?;
    let committed = commit_end(&client).await?;
    let (leader, _) = old.leader("events", PartitionId::ZERO).await?;
    old.node(leader).kill().await?;
    let (backup, committing) =
        (["backup", dir], async { while commit_end(&client).await.is_ok() {} });
    let second = tokio::select! {
        result = run(&old, &backup) => result?,
        () = Box::pin(committing) => return Err("a commit failed".into()),
    };
    let (copied, total) = (second["copied_bytes"].as_u64(), second["total_bytes"].as_u64());
    assert!(copied > Some(0) && copied.map(|it| it + 90_000) < total);
    load.finish().await?;
    let events = [batches(&client, "events", 0).await?, batches(&client, "events", 1).await?];
    run(&old, &["backup", dir]).await?;
    assert_eq!(run(&old, &["backup", dir]).await?["copied_bytes"], 0);
    fail(&old, &["restore", dir], "exists").await?;
    old.passed();

    let mut new = Cluster::start(&program(), 3).await?;
    let client = new.client().await?;
    assert_eq!(run(&new, &["verify", dir]).await?["sound"], true);
    assert_eq!(run(&new, &["restore", dir, "--number", "2"]).await?["records"], second["records"]);
    assert!(client.new_producer_id().await?.get() >= 1_000);
    new.replace_replicas(1).await?;
    new.wait_in_sync("jobs", 3).await?;
    new.kill_all().await?;
    check_histories(&verify_all(&new).await?);
    new.start_all()?;
    new.wait_ready().await?;
    for (partition, (_, all)) in (0..).zip(&events) {
        let (_, restored) = batches(&client, "events", partition).await?;
        assert!(!restored.is_empty() && all.starts_with(&restored));
        say(format_args!("events-{partition}: {} batches are equal", restored.len()));
    }
    let records = read(&client, "events").await?.len() + read(&client, "jobs").await?.len();
    assert_eq!(second["records"], records);
    assert_eq!(batches(&client, "jobs", 0).await?, jobs);
    assert_eq!(open_messages(&client).await?, messages);
    assert_eq!(client.admin().describe_topic("jobs").await?.config, config);
    Box::pin(check_consumers_and_workers(&new, &client, committed)).await?;
    new.passed();
    Ok(())
}

/// Returns the files with the batches of a partition, oldest first.
fn chunks(dir: &str, partition: &NamedPartition) -> Outcome<Vec<PathBuf>> {
    let dir = Path::new(dir).join(format!("batches/{}/0", partition.topic_id));
    let mut files =
        std::fs::read_dir(dir)?.map(|it| Ok(it?.path())).collect::<Outcome<Vec<_>>>()?;
    files.sort();
    Ok(files)
}

/// Builds a batch of three records.
fn batch(offset: u64, producer: Option<(ProducerId, u32)>) -> Outcome<Bytes> {
    let mut builder = BatchBuilder::new(Compression::None);
    (0..3).try_for_each(|_| PlainRecord::default().append_to(&mut builder).map(drop))?;
    let epoch = ProducerEpoch::ZERO;
    let stamp =
        producer.map(|(id, it)| ProducerStamp { id, epoch, base_sequence: Sequence::new(it) });
    let mut bytes = builder.finish(stamp)?.to_vec();
    duramen_record::stamp(&mut bytes, Offset::new(offset), duramen_client::Term::ZERO)?;
    Ok(bytes.into())
}

async fn append(cluster: &Cluster, batch: Bytes) -> Outcome<v1::ProduceAck> {
    let payload = Some(v1::produce_request::Payload::Batches(batch));
    let request = v1::ProduceRequest { topic: "t".into(), payload, ..Default::default() };
    Ok(cluster.nodes[0].wire().send(request).await?.map_err(|error| error.message)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_stops_at_damage_and_resumes_after_the_backup_is_repaired() -> Outcome {
    let (old, new) = (Cluster::start(&program(), 1).await?, Cluster::start(&program(), 1).await?);
    let (client, dir) = (old.client().await?, &format!("{}/backups", old.dir().display()));
    client.admin().create_topic(NewTopic::new("t")).await?;
    produce(&client, "t", (0..2).map(numbered)).await?;
    run(&old, &["backup", dir]).await?;
    let deleted = named(&client, "t", 0).await?;
    client.admin().delete_topic("t").await?;
    client.admin().create_topic(NewTopic::new("t")).await?;
    produce(&client, "t", [numbered(9)]).await?;
    assert_eq!(run(&old, &["backup", dir]).await?["records"], 1);
    // No backup has the offsets 1 to 3, and the log starts within the next batch.
    append(&old, batch(0, None)?).await?;
    append(&old, batch(0, None)?).await?;
    old.tool()
        .succeed(&["topic", "delete-records", "t", "--partition", "0", "--before", "5"])
        .await?;
    assert_eq!(run(&old, &["backup", dir]).await?["records"], 2);
    append(&old, batch(0, None)?).await?;
    assert_eq!(run(&old, &["backup", dir, "--keep", "2"]).await?["number"], 4);
    let files = chunks(dir, &named(&client, "t", 0).await?)?;
    assert_eq!((chunks(dir, &deleted)?.len(), files.len()), (0, 2));

    let size = std::fs::read(&files[1])?.len();
    std::fs::write(&files[1], vec![1; size])?;
    fail(&old, &["verify", dir], "damaged backups: [4]").await?;
    fail(&new, &["restore", dir], "checksum is wrong").await?;
    assert!(
        append(&new, batch(0, None)?).await.is_err_and(|it| it.to_string().contains("restored"))
    );
    std::fs::remove_file(&files[1])?;
    assert_eq!(run(&old, &["backup", dir]).await?["copied_bytes"], size);
    fail(&new, &["restore", dir], "another backup").await?;
    assert_eq!(run(&new, &["restore", dir, "--number", "4"]).await?["copied_bytes"], size);
    assert_eq!(run(&new, &["restore", dir, "--number", "4"]).await?["copied_bytes"], 0);
    assert_eq!(batches(&new.client().await?, "t", 0).await?, batches(&client, "t", 0).await?);
    fail(&new, &["backup", dir], "another cluster").await?;

    // The archive now ends with another batch than the log.
    let name = format!("{:020}-{:020}-{:016x}-{size}-{:016x}", 7, 10, 1, 2);
    std::fs::rename(&files[1], files[1].with_file_name(name))?;
    fail(&old, &["backup", dir], "the cluster has lost").await?;
    old.passed();
    new.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_and_repeated_restore_steps_change_nothing() -> Outcome {
    const START: u64 = 5 << 30;
    let cluster = Cluster::start(&program(), 1).await?;
    let client = cluster.client().await?;
    let (admin, producer) = (client.backup(), client.new_producer_id().await?);
    let topic = v1::CatalogTopic { name: "t".into(), backup: "a".repeat(32), ..Default::default() };
    let request = v1::RestoreTopicRequest { topic: Some(topic), ..Default::default() };
    admin.restore_topic(&request).await?;
    assert!(
        client.admin().alter_topic("t", [].into(), vec!["restore.running".into()]).await.is_err()
    );
    let partition = named(&client, "t", 0).await?;
    let execute = async |step| admin.restore_partition(&partition, step).await.map(Offset::get);
    while execute(Step::SkipTo(START)).await? < START {}
    let saved = Step::Batches(batch(START, Some((producer, 40)))?);
    for end in futures::future::join_all([saved.clone(), saved.clone(), saved].map(&execute)).await
    {
        assert_eq!(end?, START + 3);
    }
    let complete =
        |end_offset| Step::Complete(v1::CompletePartition { end_offset, delete_before: 0 });
    let mut forged = batch(START + 3, None)?.to_vec();
    forged[70] ^= 1;
    for step in [
        Step::SkipTo(u64::MAX),
        Step::Batches(Bytes::new()),
        Step::Batches(forged.into()),
        Step::Batches(batch(START + 4, None)?),
        Step::Page(v1::LedgerPage { queue: String::new(), page: vec![9].into() }),
        complete(START),
    ] {
        let code = execute(step).await.err().and_then(|error| error.code());
        assert!(
            matches!(code, Some(ErrorCode::InvalidRequest | ErrorCode::CorruptBatch)),
            "{code:?}"
        );
    }
    execute(complete(START + 3)).await?;
    admin.restore_topic(&v1::RestoreTopicRequest { finish: true, ..request }).await?;
    assert!(execute(Step::Batches(batch(START + 3, None)?)).await.is_err());
    // A producer of this cluster has the same id as the restored one.
    assert_eq!(append(&cluster, batch(0, Some((producer, 0)))?).await?.base_offset, START + 3);
    assert!(read(&client, "t").await?.iter().map(|it| it.offset.get()).eq(START..START + 6));
    cluster.passed();
    Ok(())
}

/// Earlier versions acknowledged such batches.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lz4_frame_without_its_end_mark_is_restored_but_not_produced() -> Outcome {
    let mut builder = BatchBuilder::new(Compression::Lz4);
    let value = b"xyz".repeat(100);
    let record = RecordRef { timestamp: Timestamp::from_millis(1), key: None, value: Some(&value) };
    builder.append(record, [].into_iter())?;
    let mut saved = builder.finish(None)?.to_vec();
    saved.truncate(saved.len() - 4);
    let length = i32::try_from(saved.len() - 12)?;
    saved[8..12].copy_from_slice(&length.to_be_bytes());
    duramen_record::fuzz::seal_batches(&mut saved);
    let saved = Bytes::from(saved);

    let cluster = Cluster::start(&program(), 1).await?;
    let client = cluster.client().await?;
    let admin = client.backup();
    let topic = v1::CatalogTopic { name: "t".into(), backup: "a".repeat(32), ..Default::default() };
    let request = v1::RestoreTopicRequest { topic: Some(topic), ..Default::default() };
    admin.restore_topic(&request).await?;
    let partition = named(&client, "t", 0).await?;
    admin.restore_partition(&partition, Step::Batches(saved.clone())).await?;
    let complete = v1::CompletePartition { end_offset: 1, delete_before: 0 };
    admin.restore_partition(&partition, Step::Complete(complete)).await?;
    admin.restore_topic(&v1::RestoreTopicRequest { finish: true, ..request }).await?;
    let refusal = append(&cluster, saved).await.err().ok_or("the batch was accepted")?;
    assert!(refusal.to_string().contains("could not decompress"), "{refusal}");
    let records = read(&client, "t").await?;
    assert!(records.iter().map(|it| it.value.as_deref()).eq([Some(&value[..])]));
    cluster.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_backup_leaves_earlier_ones_sound_and_its_files_are_used() -> Outcome {
    let (mut cluster, client) = cluster_with(NewTopic::new("t").partitions(1)).await?;
    let dir = &format!("{}/backups", cluster.dir().display());
    let single = NewTopic::new("without-replicas").partitions(1).replication_factor(1);
    client.admin().create_topic(single).await?;
    produce(&client, "t", [numbered(0)]).await?;
    run(&cluster, &["backup", dir]).await?;
    produce(&client, "t", [numbered(1)]).await?;
    let partition = named(&client, "t", 0).await?;
    // The backup cannot finish without this node.
    let (needed, _) = cluster.leader("without-replicas", PartitionId::ZERO).await?;
    cluster.node(needed).kill().await?;
    let mut backup = cluster.tool().spawn(&["backup", dir, "--keep", "1"])?;
    eventually("the second record is copied", async || {
        let second = chunks(dir, &partition)?.into_iter().nth(1);
        Ok(second.filter(|it| !it.to_string_lossy().contains('#')).ok_or("not yet")?)
    })
    .await?;
    backup.kill().await?;
    assert_eq!(run(&cluster, &["verify", dir]).await?["backups"][0]["records"], 1);
    cluster.node(needed).start()?;
    cluster.wait_ready().await?;
    let next = run(&cluster, &["backup", dir]).await?;
    assert!(next["number"] == 2 && next["records"] == 2 && next["copied_bytes"] == 0, "{next}");
    assert_eq!(run(&cluster, &["verify", dir]).await?["sound"], true);
    cluster.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_continues_when_the_leader_is_killed_during_each_step() -> Outcome {
    let mut cluster = Cluster::start(&program(), 3).await?;
    let client = cluster.client().await?;
    let (admin, name, backup) = (client.backup(), "t".to_owned(), "a".repeat(32));
    let topic = v1::CatalogTopic { name, backup, replication_factor: 3, ..Default::default() };
    let request = v1::RestoreTopicRequest { topic: Some(topic), ..Default::default() };
    admin.restore_topic(&request).await?;
    let partition = named(&client, "t", 0).await?;
    let complete = Step::Complete(v1::CompletePartition { end_offset: 10, delete_before: 0 });
    for (step, end) in [(Step::SkipTo(7), 7), (Step::Batches(batch(7, None)?), 10), (complete, 10)]
    {
        let (leader, _) = cluster.leader("t", PartitionId::ZERO).await?;
        let node = cluster.node(leader);
        // The step reaches the leader at about the same time as the request for its health.
        let killing = async { node.health().await.and(node.kill().await) };
        let (reached, killed) = tokio::join!(admin.restore_partition(&partition, step), killing);
        killed?;
        assert_eq!(reached?.get(), end);
        cluster.node(leader).start()?;
        cluster.wait_ready().await?;
    }
    admin.restore_topic(&v1::RestoreTopicRequest { finish: true, ..request }).await?;
    assert!(read(&client, "t").await?.iter().map(|it| it.offset.get()).eq(7..10));
    cluster.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_queue_delivers_a_message_id_that_was_reused_after_the_window() -> Outcome {
    let cluster = Cluster::start(&program(), 1).await?;
    let (client, dir) = (cluster.client().await?, &format!("{}/backups", cluster.dir().display()));
    let queue = client.queue("t");
    client.admin().create_topic(NewTopic::new("t").partitions(1)).await?;
    queue.create(QueueChange::default().topic("t").set("dedup.window", "1h")).await?;
    let sent = [(0, "a", 1), (1, "a", 2), (2, "a", 7_200_000), (3, "b", 7_200_000)];
    let records = sent.map(|(number, id, millis)| {
        numbered(number).header("message-id", id).timestamp(Timestamp::from_millis(millis))
    });
    produce(&client, "t", records).await?;
    run(&cluster, &["backup", dir]).await?;
    queue.delete().await?;
    client.admin().delete_topic("t").await?;
    run(&cluster, &["restore", dir]).await?;
    let taken = take(&cluster.client().await?.queue("t"), 2).await?;
    assert!(taken.iter().map(|it| number_of(&it.record)).eq([0, 2]), "{taken:?}");
    cluster.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_from_a_recovered_cluster_discards_the_reserved_producer_ids() -> Outcome {
    let cluster = Cluster::start(&program(), 1).await?;
    let (client, producer_id_end) = (cluster.client().await?, (1 << 44) + 1);
    client.new_producer_id().await?;
    let topic = v1::CatalogTopic { name: "t".into(), backup: "a".repeat(32), ..Default::default() };
    let request =
        v1::RestoreTopicRequest { topic: Some(topic), producer_id_end, ..Default::default() };
    client.backup().restore_topic(&request).await?;
    assert!(client.new_producer_id().await?.get() >= producer_id_end);
    cluster.passed();
    Ok(())
}
