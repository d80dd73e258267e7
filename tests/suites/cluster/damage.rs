//! Tests damaged files. A torn end is truncated. Other damage is detected, and never served or
//! removed by truncation.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use duramen_client::{
    Client, ClientOptions, ConsumerOptions, ErrorCode, ErrorKind, NewTopic, PartitionId, Start,
};
use duramen_proto::v1::fetch_response::Data;
use duramen_tests::processes::{
    Cluster, Load, LoadOptions, Outcome, Wire, append_garbage, eventually, flip_bit, segments,
};
use duramen_tests::workload::Recorder;

use super::{check_histories, cluster_with, small_segments, verify_all};

const TOPIC: &str = "rings";

/// Returns the directory of a node's only partition replica.
fn replica(cluster: &mut Cluster, node: u64) -> Outcome<PathBuf> {
    let dirs = cluster.node(node).replica_dirs()?;
    Ok(dirs.into_iter().next().ok_or("no replica")?)
}

async fn follower(cluster: &Cluster) -> Outcome<u64> {
    let (leader, _) = cluster.leader(TOPIC, PartitionId::new(0)).await?;
    Ok(if leader == 1 { 2 } else { 1 })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn torn_end_is_truncated() {
    let (mut cluster, client) = cluster_with(NewTopic::new(TOPIC)).await.unwrap();
    let options = LoadOptions { records: 100, ..LoadOptions::default() };
    let history = Load::start(&client, TOPIC, options).complete().await.unwrap();
    cluster.wait_in_sync(TOPIC, 3).await.unwrap();

    let follower = follower(&cluster).await.unwrap();
    cluster.node(follower).kill().await.unwrap();
    let dir = replica(&mut cluster, follower).unwrap();
    let segment = segments(&dir).unwrap().pop().unwrap();
    let end = cluster.tool().end_of_frames(&segment).await.unwrap();
    append_garbage(&segment, end).unwrap();
    let torn = cluster.tool().verify(&[&dir]).await.unwrap();
    assert!(torn.sound && torn.findings[0].torn, "a torn end is not damage: {torn:?}");

    cluster.node(follower).start().unwrap();
    cluster.wait_in_sync(TOPIC, 3).await.unwrap();
    Load::resume(&client, TOPIC, options, &history).complete().await.unwrap();
    let counts = history.check(&client, TOPIC).await.unwrap();
    assert_eq!(counts.acknowledged, 200);
    cluster.terminate_all().await.unwrap();
    let verified = verify_all(&cluster).await.unwrap();
    check_histories(&verified);
    assert!(verified.findings.iter().all(|finding| !finding.torn), "{verified:?}");
    cluster.passed();
}

/// Starts a cluster whose partition has several sealed segments. Returns its history.
async fn cluster_with_segments() -> Outcome<(Cluster, Client, Recorder)> {
    let (cluster, client) = cluster_with(small_segments(TOPIC)).await?;
    let options = LoadOptions { value_bytes: 1_000, records: 300, ..LoadOptions::default() };
    let history = Load::start(&client, TOPIC, options).complete().await?;
    cluster.wait_in_sync(TOPIC, 3).await?;
    Ok((cluster, client, history))
}

/// Flips a bit in the middle of a node's second segment, which is sealed, and checks that `verify`
/// finds it. Returns the segment and its damaged content.
async fn damage(cluster: &mut Cluster, node: u64) -> Outcome<(PathBuf, Vec<u8>)> {
    let dir = replica(cluster, node)?;
    let segments = segments(&dir)?;
    assert!(segments.len() > 3, "the second segment is sealed and in the middle: {segments:?}");
    let path = segments[1].clone();
    flip_bit(&path, std::fs::metadata(&path)?.len() / 2)?;
    let verified = cluster.tool().verify(&[&dir]).await?;
    assert!(!verified.sound && !verified.findings[0].problems.is_empty(), "{verified:?}");
    let bytes = std::fs::read(&path)?;
    Ok((path, bytes))
}

/// Waits until a node's damaged replica has been deleted and replaced by a new one.
async fn wait_replaced(cluster: &mut Cluster, node: u64, damaged: &Path) -> Outcome {
    let node = cluster.node(node);
    eventually("the damaged replica is replaced", async || {
        let dirs = node.replica_dirs()?;
        let out = node.metric("duramen_replicas_out").await?;
        let is_none_out = out.is_some_and(|count| count.abs() < f64::EPSILON);
        if dirs.len() == 1 && dirs[0] != damaged && is_none_out {
            return Ok(());
        }
        Err(format!("{dirs:?}; duramen_replicas_out is {out:?}").into())
    })
    .await?;
    cluster.wait_in_sync(TOPIC, 3).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_a_flipped_bit_is_excluded_and_replaced() {
    let (mut cluster, client, history) = cluster_with_segments().await.unwrap();
    let victim = follower(&cluster).await.unwrap();
    let damaged = replica(&mut cluster, victim).unwrap();
    cluster.node(victim).terminate().await.unwrap();
    damage(&mut cluster, victim).await.unwrap();
    cluster.node(victim).clear_log().unwrap();
    cluster.node(victim).start().unwrap();
    cluster.node(victim).wait_ready().await.unwrap();

    // The node must report the damage and reject requests for the replica. The other nodes serve
    // all records.
    let node = cluster.node(victim);
    eventually("the damage is logged", async || {
        let log = node.log()?;
        let is_said = log.contains("a replica is out of service") && log.contains("damaged");
        if is_said { Ok(()) } else { Err("the log does not mention it".into()) }
    })
    .await
    .unwrap();
    let refusal = node.wire().fetch_here(TOPIC, 0, 0).await.unwrap().unwrap_err();
    let is_elsewhere = [ErrorCode::NotLeader, ErrorCode::CorruptReplica].contains(&refusal.code());
    assert!(is_elsewhere, "{refusal:?}");
    let options = LoadOptions { value_bytes: 1_000, records: 100, ..LoadOptions::default() };
    Load::resume(&client, TOPIC, options, &history).complete().await.unwrap();
    wait_replaced(&mut cluster, victim, &damaged).await.unwrap();

    // The new replica must be a full voter: together with one other replica, it acknowledges
    // records.
    let other = (1..=3).find(|id| *id != victim).unwrap();
    cluster.node(other).kill().await.unwrap();
    let options = LoadOptions { value_bytes: 1_000, records: 100, ..LoadOptions::default() };
    Load::resume(&client, TOPIC, options, &history).complete().await.unwrap();
    cluster.node(other).start().unwrap();
    cluster.wait_in_sync(TOPIC, 3).await.unwrap();
    let counts = history.check(&client, TOPIC).await.unwrap();
    assert_eq!(counts.acknowledged, 500);
    cluster.terminate_all().await.unwrap();
    let verified = verify_all(&cluster).await.unwrap();
    assert!(verified.sound, "{verified:?}");
    check_histories(&verified);
    cluster.passed();
}

/// Makes a log's metadata look as if the next version of Duramen had written it. The file has two
/// slots, each with its version at byte 8 and its CRC-32 at the end.
fn make_newer(path: &Path) -> Outcome<Vec<u8>> {
    let mut bytes = std::fs::read(path)?;
    for slot in bytes.chunks_mut(4096).filter(|slot| slot[0] != 0) {
        slot[8] = 2;
        let (hashed, crc) = slot.split_at_mut(4092);
        crc.copy_from_slice(&crc32fast::hash(hashed).to_le_bytes());
    }
    std::fs::write(path, &bytes)?;
    Ok(bytes)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_of_a_newer_version_stops_the_node_and_is_kept() {
    let (mut cluster, _) = cluster_with(NewTopic::new(TOPIC)).await.unwrap();
    cluster.node(1).terminate().await.unwrap();
    let path = replica(&mut cluster, 1).unwrap().join("meta");
    let bytes = make_newer(&path).unwrap();
    let node = cluster.node(1);
    node.clear_log().unwrap();
    node.start().unwrap();
    let status = node.ended().await.unwrap();
    let log = node.log().unwrap();
    assert!(!status.success() && log.contains("written by a newer version of Duramen"), "{log}");
    assert!(std::fs::read(&path).unwrap() == bytes, "the file was changed");
    let entries = std::fs::read_dir(&node.dir).unwrap();
    let names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
    assert!(!names.iter().any(|name| name.as_encoded_bytes().starts_with(b"quarantine")));
    cluster.passed();
}

/// Returns whether this value was acknowledged at this offset.
fn was_acknowledged(history: &Recorder, offset: u64, value: Option<Bytes>) -> bool {
    history.was_acknowledged(0, offset, &value.unwrap_or_default())
}

/// Fetches from one node until it rejects a request. Returns the error code. All returned records
/// must match the acknowledged ones.
async fn fetch_until_refused(mut wire: Wire, history: &Recorder) -> Outcome<ErrorCode> {
    let mut next = 0;
    loop {
        let answer = match wire.fetch_here(TOPIC, 0, next).await? {
            Ok(answer) => answer,
            Err(refusal) => return Ok(refusal.code()),
        };
        let Some(Data::Records(given)) = answer.data else { return Err("no records".into()) };
        for record in given.records {
            assert!(was_acknowledged(history, record.offset, record.value), "{}", record.offset);
        }
        if answer.next_offset == next {
            return Err(format!("no data and no error at {next}").into());
        }
        next = answer.next_offset;
    }
}

/// Reads from the first record until an error. All returned records must match the acknowledged
/// ones.
async fn read_until_error(client: &Client, history: &Recorder) -> Outcome<(u64, ErrorKind)> {
    let options = ConsumerOptions::default().start(Start::First);
    let mut consumer = client.consumer(TOPIC, options).await?;
    let mut given = 0;
    while let Some(record) = consumer.next().await {
        let record = match record {
            Ok(record) => record,
            Err(error) => return Ok((given, error.kind())),
        };
        assert_eq!(record.offset.get(), given, "a record was skipped");
        assert!(was_acknowledged(history, given, record.value), "record {given} differs");
        given += 1;
    }
    Err("the consumer ended without an error".into())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_of_all_replicas_causes_an_error_instead_of_wrong_data() {
    let (mut cluster, _, history) = cluster_with_segments().await.unwrap();
    cluster.terminate_all().await.unwrap();
    let mut damaged = Vec::new();
    for node in 1..=3 {
        damaged.push(damage(&mut cluster, node).await.unwrap());
    }
    cluster.start_all().unwrap();
    cluster.wait_ready().await.unwrap();
    eventually("a node reports the damage", async || {
        let mut codes = Vec::new();
        for node in &cluster.nodes {
            codes.push(fetch_until_refused(node.wire(), &history).await?);
        }
        let is_said = codes.contains(&ErrorCode::CorruptReplica);
        if is_said { Ok(()) } else { Err(format!("{codes:?}").into()) }
    })
    .await
    .unwrap();

    let request_timeout = Duration::from_secs(10);
    let options = ClientOptions { request_timeout, ..ClientOptions::new(cluster.addresses()) };
    let client = Client::connect(options).await.unwrap();
    let read = tokio::time::timeout(4 * request_timeout, read_until_error(&client, &history));
    let answer = read.await.expect("a reader of a damaged partition receives an error");
    match answer {
        Ok((given, kind)) => {
            assert!(given < 300, "the damaged record was skipped");
            assert_eq!(kind, ErrorKind::Corrupt, "after {given} records");
        }
        // The error may come before the first record.
        Err(error) => {
            let error = error.downcast::<duramen_client::ClientError>().expect("a client's error");
            assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
            assert!(
                error.to_string().contains("damaged"),
                "the error does not mention the damage: {error}"
            );
        }
    }
    // New replicas would need a majority, so the damaged files must be kept for a manual recovery.
    for (path, bytes) in damaged {
        assert!(std::fs::read(&path).unwrap() == bytes, "{} was changed", path.display());
    }
    cluster.passed();
}
