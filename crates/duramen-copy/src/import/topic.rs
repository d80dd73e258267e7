//! Copies the partitions of a topic, several at a time.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bytes::Bytes;
use duramen_client::{Client, ClientError, NamedPartition, PartitionId, ProducerOptions};
use duramen_command::error::CliError;
use duramen_env::panics::lock;
use duramen_kafka::KafkaSource;
use duramen_proto::v1::restore_partition_request::Step;
use duramen_types::FeatureLevel;
use futures::future::try_join_all;
use indicatif::ProgressBar;

use super::progress::{Progress, Saved};
use super::target::Target;
use super::{partition, renumbered};

/// A copied topic.
#[derive(Debug)]
pub(super) struct TopicCopy {
    pub(super) name: String,
    /// The partitions in their order.
    pub(super) partitions: Vec<Progress>,
    /// Records written by this round.
    pub(super) written: u64,
    /// Why the records do not keep their offsets.
    pub(super) obstacle: Option<String>,
}

impl TopicCopy {
    /// Copies all records that are currently in the source. Each reader works on one partition.
    pub(super) async fn run(
        client: &Client,
        readers: &mut [KafkaSource],
        name: &str,
        (group, saved): (&str, &Saved),
        bar: &ProgressBar,
    ) -> Result<Self, CliError> {
        let topic = client.admin().describe_topic(name).await?;
        let named = |id| NamedPartition { topic_id: topic.id, ..NamedPartition::new(name, id) };
        let bounds = client.admin().list_offsets(name, &BTreeMap::new()).await?;
        let is_empty = bounds.values().all(|it| it.high_watermark.get() == 0);
        let obstacle = match saved.values().map(|it| it.renumbered_from.is_some()).min() {
            Some(false) => None,
            Some(true) if !is_empty => Some("an earlier import renumbered this topic".to_owned()),
            _ => obstacle_to_offsets(client, named(PartitionId::new(0))).await?,
        };
        let is_renumbered = obstacle.is_some();
        let mut producer = None;
        if is_renumbered {
            let options = ProducerOptions::for_copy(&topic);
            producer = Some(client.producer(name, options).await?);
        }
        let waiting = Mutex::new(bounds);
        let take = || lock(&waiting).pop_first();
        let copying = readers.iter_mut().map(|source| async {
            let mut copied = Vec::new();
            while let Some((id, offsets)) = take() {
                let (partition, saved) = (
                    named(id),
                    saved
                        .get(&id)
                        .copied()
                        .filter(|it| it.renumbered_from.is_some() == is_renumbered),
                );
                let (start, end) = (
                    offsets.log_start_offset.max(offsets.compacted_offset),
                    offsets.high_watermark,
                );
                let target = Target { client, group, bar, partition, saved, start, end };
                copied.push((
                    id,
                    match &producer {
                        Some(producer) => renumbered::copy(&target, producer, source).await?,
                        None => partition::copy(&target, source).await?,
                    },
                ));
            }
            Ok::<_, CliError>(copied)
        });
        let copied = BTreeMap::from_iter(try_join_all(copying).await?.into_iter().flatten());
        if let Some(producer) = producer {
            producer.close().await?;
        }
        Ok(Self {
            name: name.to_owned(),
            obstacle,
            written: copied.values().map(|(_, written)| written).sum(),
            partitions: copied.into_values().map(|(progress, _)| progress).collect(),
        })
    }
}

async fn obstacle_to_offsets(
    client: &Client,
    first: NamedPartition,
) -> Result<Option<String>, CliError> {
    let asking = async {
        if client.admin().describe_cluster().await?.level < FeatureLevel::EIGHT.get() {
            return Ok(false);
        }
        client
            .backup()
            .restore_partition(&first, Step::ImportedBatches(Bytes::new()))
            .await
            .map(|_| true)
    };
    match asking.await {
        Ok(true) => Ok(None),
        Ok(false) => Ok(Some("the cluster needs `duramen cluster finalize`".to_owned())),
        Err(ClientError::Denied { message }) => {
            Ok(Some(format!("keeping them needs Alter on the cluster, and {message}")))
        }
        Err(error) => Err(error.into()),
    }
}
