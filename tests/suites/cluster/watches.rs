//! Tests how a node waits for a change of a partition that a fetch session does not read.

use std::time::Duration;

use duramen_broker::{Broker, FetchTarget, Isolation, PartitionName};
use duramen_client::{Client, ClientOptions};
use duramen_env::Env;
use duramen_proto::v1;
use duramen_tests::processes::{Outcome, Wire};
use duramen_types::{MetadataIndex, Offset, PartitionId, TopicId};
use futures::FutureExt as _;

use super::panics::{open, request};

const TOPIC: &str = "rings";

async fn watch_after_a_deletion(broker: &Broker) -> Outcome {
    while broker.ready().is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let mut wire = Wire::new(&broker.identify().seeds.remove(0));
    let topic = v1::CreateTopicRequest { name: TOPIC.into(), ..Default::default() };
    wire.admin.create_topic(topic).await?;
    for _ in 0..3 {
        wire.log.produce(request(TOPIC)).await?;
    }
    let client = Client::connect(ClientOptions::new(broker.identify().seeds)).await?;
    client.admin().delete_records(TOPIC, PartitionId::new(0), Offset::new(2)).await?;
    let watch = |log_start, end| {
        let partition = PartitionName {
            topic: TOPIC.into(),
            topic_id: TopicId::NIL,
            partition: PartitionId::new(0),
            metadata_index: MetadataIndex::ZERO,
        };
        let (offset, isolation) = (Offset::new(end), Isolation::Uncommitted);
        let target = FetchTarget {
            partition,
            leader_epoch: None,
            offset,
            bytes_max: 1,
            isolation,
            rack: "".into(),
        };
        broker.log().watch_partition(&target, Offset::new(log_start))
    };
    assert!(watch(0, 3).is_none() && watch(2, 2).is_none(), "the client knows too little");
    let mut changed = watch(2, 3).ok_or("the client knows all")?;
    assert!((&mut changed).now_or_never().is_none());
    wire.log.produce(request(TOPIC)).await?;
    Ok(tokio::time::timeout(Duration::from_secs(30), changed).await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partition_with_deleted_records_is_watched_until_it_grows() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, peers) = open(&Env::real(), dir.path()).await.unwrap();
    tokio::select! {
        ended = broker.run(peers) => panic!("the node ended: {ended:?}"),
        outcome = watch_after_a_deletion(&broker) => outcome.unwrap(),
    }
}
