//! The epochs that Kafka's clients get for old records.

use duramen_env::{DiskCall, Fault};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{ListOffsetsRequest, OffsetForLeaderEpochRequest};

use super::harness::{Scene, pass, play_with};
use super::kafka::name;

const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

async fn epoch_at(scene: &Scene, position: i64) -> Result<i32, i16> {
    let partition = ListOffsetsPartition::default().with_timestamp(position);
    let topic = ListOffsetsTopic::default().with_name(name()).with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default().with_topics(vec![topic]);
    let answer = scene.call(&request, 7).await.topics.remove(0).partitions.remove(0);
    if answer.error_code == 0 { Ok(answer.leader_epoch) } else { Err(answer.error_code) }
}

async fn end_of(scene: &Scene, epoch: i32) -> Result<i64, i16> {
    let partition = OffsetForLeaderPartition::default().with_leader_epoch(epoch);
    let topic = OffsetForLeaderTopic::default().with_topic(name()).with_partitions(vec![partition]);
    let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
    let answer = scene.call(&request, 4).await.topics.remove(0).partitions.remove(0);
    if answer.error_code == 0 { Ok(answer.end_offset) } else { Err(answer.error_code) }
}

#[test]
fn failed_read_is_not_taken_for_a_trim() {
    let script = async |scene: &Scene| {
        scene.create(1, &[("remote.storage.enable", "false")]).await.unwrap();
        scene.elect(2).await;
        scene.write(0..20).await;
        scene.elect(1).await;
        scene.write(20..80).await;
        // An idle partition empties its cache and closes its files.
        pass(30).await;
        scene.wake().await;
        scene.disks[0].inject(Fault::new(DiskCall::Open).path_contains(".log").times(u64::MAX));
        let answers = (epoch_at(scene, EARLIEST).await, end_of(scene, 0).await);
        let error = ResponseError::KafkaStorageError.code();
        assert_eq!(answers, (Err(error), Err(error)));
        scene.disks[0].clear_faults();
        let first = epoch_at(scene, EARLIEST).await.unwrap();
        assert!(first < epoch_at(scene, LATEST).await.unwrap());
        assert_eq!(end_of(scene, first).await, Ok(20));
    };
    play_with(3, |_| (), script);
}
