//! Single Kafka requests to the first node. They show what the SDK's retries would hide.

use std::ops::Range;

use duramen_record::{BatchBuilder, Compression, ProducerStamp, RecordRef, split_batches};
use duramen_tests::kafka::KafkaWire;
use duramen_types::{ProducerEpoch, ProducerId, Sequence};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    EndTxnRequest, FetchRequest, FindCoordinatorRequest, InitProducerIdRequest, ProduceRequest,
};
use kafka_protocol::protocol::{Request, StrBytes};

use super::harness::{Scene, TOPIC, pass, timestamp, value};

/// The name of the topic, which is also the transactional id.
pub(super) fn name<T: From<StrBytes>>() -> T {
    StrBytes::from_static_str(TOPIC).into()
}

/// Returns the offsets of a response whose batches have one record each.
pub(super) fn offsets(data: &PartitionData) -> Vec<u64> {
    let batches = split_batches(data.records.clone().unwrap_or_default());
    batches.map(|batch| batch.unwrap().header().base_offset.get()).collect()
}

impl Scene {
    pub(super) async fn call<R: Request>(&self, request: &R, version: i16) -> R::Response {
        let stream = self.env.net.connect("node1:9092").await.unwrap();
        KafkaWire::new(stream).call(request, version).await.unwrap()
    }

    /// Fetches one committed batch of each partition, and waits at most 100 ms.
    pub(super) async fn fetch(&self, partitions: Range<i32>, offset: u64) -> Vec<PartitionData> {
        let wanted = FetchPartition::default()
            .with_fetch_offset(offset.cast_signed())
            .with_partition_max_bytes(6_000);
        let partitions = partitions.map(|it| wanted.clone().with_partition(it)).collect();
        let topic = FetchTopic::default().with_topic(name()).with_partitions(partitions);
        let request = FetchRequest::default()
            .with_isolation_level(1)
            .with_min_bytes(1)
            .with_max_wait_ms(100)
            .with_topics(vec![topic]);
        self.call(&request, 12).await.responses.remove(0).partitions
    }

    /// Repeats a fetch until it has the record.
    pub(super) async fn fetch_record(&self, offset: u64) -> PartitionData {
        loop {
            let data = self.fetch(0..1, offset).await.remove(0);
            assert_ne!(data.error_code, 1, "{offset} is out of range");
            if let Some(first) = offsets(&data).first() {
                assert_eq!(*first, offset);
                return data;
            }
        }
    }

    /// Writes records in a transaction. Returns the request that aborts it.
    pub(super) async fn begin(&self, offsets: Range<u64>) -> EndTxnRequest {
        let find = FindCoordinatorRequest::default().with_key(name()).with_key_type(1);
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(name()))
            .with_transaction_timeout_ms(60_000);
        let producer = loop {
            self.call(&find, 3).await;
            let answer = self.call(&init, 4).await;
            if answer.error_code == 0 {
                break answer;
            }
            pass(1).await;
        };
        for (sequence, offset) in (0..).zip(offsets) {
            let (mut builder, value) = (BatchBuilder::new(Compression::None), value(offset));
            let record =
                RecordRef { key: None, value: Some(&value[..]), timestamp: timestamp(offset) };
            builder.append(record, std::iter::empty()).unwrap();
            let stamp = ProducerStamp {
                id: ProducerId::new(producer.producer_id.0.cast_unsigned()),
                epoch: ProducerEpoch::new(producer.producer_epoch.cast_unsigned()),
                base_sequence: Sequence::new(sequence),
            };
            let data = PartitionProduceData::default()
                .with_records(builder.finish_transactional(stamp).ok());
            let topic =
                TopicProduceData::default().with_name(name()).with_partition_data(vec![data]);
            let request = ProduceRequest::default()
                .with_transactional_id(Some(name()))
                .with_acks(-1)
                .with_timeout_ms(3_000)
                .with_topic_data(vec![topic]);
            assert_eq!(
                self.call(&request, 12).await.responses[0].partition_responses[0].error_code,
                0
            );
        }
        EndTxnRequest::default()
            .with_transactional_id(name())
            .with_producer_id(producer.producer_id)
            .with_producer_epoch(producer.producer_epoch)
    }

    pub(super) async fn end(&self, request: &EndTxnRequest) {
        assert_eq!(self.call(request, 5).await.error_code, 0);
    }
}
