//! Reads topics and committed offsets from a Kafka cluster for imports. Skips records of aborted
//! transactions.

mod link;
mod login;
mod offsets;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use duramen_env::Env;
use duramen_record::{Batch, BatchError, split_batches};
use duramen_types::{Offset, ProducerId, TopicId};

use crate::api::Api;
use crate::error::code;
use crate::format::Wire;
use crate::limits;
use crate::messages::*;
use link::Link;
pub use login::SourceLogin;

/// The resource type of topics in requests for settings.
const TOPIC: i8 = 2;

/// The source of settings that were set for the topic.
const SET_FOR_TOPIC: i8 = 1;

/// Settings that decide which records a topic keeps. They are imported even if the topic inherits
/// them, because the defaults of the new cluster could delete or reject records.
const ALWAYS_IMPORTED: [&str; 4] =
    ["cleanup.policy", "max.message.bytes", "retention.bytes", "retention.ms"];

/// The isolation level that excludes open and aborted transactions.
const READ_COMMITTED: i8 = 1;
const READ_UNCOMMITTED: i8 = 0;

/// The timestamps that stand for the ends of a partition.
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

/// Why a Kafka cluster cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// A node is unreachable, or its response is invalid.
    #[error("could not call the Kafka node {address}")]
    Link {
        /// The node's address.
        address: String,
        /// The cause.
        source: io::Error,
    },
    /// A node has returned an error.
    #[error("the Kafka cluster returned error {code} for {call}")]
    Refused {
        /// The name of the API.
        call: &'static str,
        /// Kafka's error code.
        code: i16,
    },
    /// The partition does not exist.
    #[error("the Kafka cluster has no partition {partition} of topic {topic:?}")]
    UnknownPartition {
        /// The topic's name.
        topic: String,
        /// The partition's number.
        partition: u32,
    },
    /// The partition currently has no leader.
    #[error("partition {partition} of topic {topic:?} has no leader in the Kafka cluster")]
    NoLeader {
        /// The topic's name.
        topic: String,
        /// The partition's number.
        partition: u32,
    },
    /// A record batch is damaged or has a format from before 2017.
    #[error("a record batch of the Kafka cluster cannot be read")]
    Batch(#[from] BatchError),
}

impl SourceError {
    /// Whether a retry with new metadata may succeed.
    const fn is_temporary(&self) -> bool {
        match self {
            Self::Link { .. } | Self::NoLeader { .. } => true,
            Self::Refused { code, .. } => matches!(
                *code,
                code::LEADER_NOT_AVAILABLE
                    | code::NOT_LEADER_OR_FOLLOWER
                    | code::REQUEST_TIMED_OUT
                    | code::COORDINATOR_LOADING
                    | code::COORDINATOR_NOT_AVAILABLE
                    | code::NOT_COORDINATOR
                    | code::OFFSET_NOT_AVAILABLE
            ),
            Self::UnknownPartition { .. } | Self::Batch(_) => false,
        }
    }
}

/// The result of a fetch.
#[derive(Clone, Debug, Default)]
pub struct SourceBatches {
    /// Batches of committed records in order. The first one may begin before the requested offset.
    pub batches: Vec<Batch>,
    /// The offset to continue at.
    pub next_offset: Offset,
}

/// A committed offset of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceOffset {
    /// The group's name.
    pub group: String,
    /// The topic's name.
    pub topic: String,
    /// The partition's number.
    pub partition: u32,
    /// The next offset that the group reads.
    pub offset: Offset,
    /// The metadata of the committed offset.
    pub metadata: String,
}

/// A Kafka cluster to import from.
#[derive(Debug)]
pub struct KafkaSource {
    env: Env,
    login: Option<SourceLogin>,
    seeds: Vec<String>,
    /// The cluster's id, or the first address if it has none.
    cluster: String,
    nodes: BTreeMap<i32, String>,
    /// The id of each topic, and the leaders of its partitions; -1 for none.
    topics: BTreeMap<String, (TopicId, Vec<i32>)>,
    links: BTreeMap<String, Link>,
}

impl KafkaSource {
    /// Connects to a cluster through some of its nodes, and discovers the others.
    ///
    /// # Errors
    /// [`SourceError::Link`] if none of them is reachable.
    pub async fn connect(
        env: Env,
        seeds: Vec<String>,
        login: Option<SourceLogin>,
    ) -> Result<Self, SourceError> {
        let (cluster, nodes, topics) = Default::default();
        let mut source = Self { env, login, seeds, cluster, nodes, topics, links: BTreeMap::new() };
        source.refresh().await?;
        Ok(source)
    }

    /// Returns the same cluster with separate connections.
    #[must_use]
    pub fn another(&self) -> Self {
        Self {
            env: self.env.clone(),
            login: self.login.clone(),
            seeds: self.seeds.clone(),
            cluster: self.cluster.clone(),
            nodes: self.nodes.clone(),
            topics: self.topics.clone(),
            links: BTreeMap::new(),
        }
    }

    /// Takes over the nodes and topics that another source of the same cluster knows.
    pub fn learn_from(&mut self, other: &Self) {
        self.nodes.clone_from(&other.nodes);
        self.topics.clone_from(&other.topics);
    }

    /// Returns the cluster's id.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns the topics and their numbers of partitions, without internal topics.
    pub fn topics(&self) -> impl Iterator<Item = (&str, usize)> {
        self.topics.iter().map(|(name, (_, leaders))| (name.as_str(), leaders.len()))
    }

    /// Returns a topic's id. Old clusters have none.
    #[must_use]
    pub fn topic_id(&self, name: &str) -> Option<TopicId> {
        self.topics.get(name).map(|(id, _)| *id).filter(|id| *id != TopicId::NIL)
    }

    /// Updates the nodes, topics and leaders.
    ///
    /// # Errors
    /// [`SourceError::Link`] if no node is reachable.
    pub async fn refresh(&mut self) -> Result<(), SourceError> {
        let request = MetadataRequest {
            topics: None,
            allow_auto_topic_creation: false,
            ..Default::default()
        };
        let addresses: Vec<String> = self.nodes.values().chain(&self.seeds).cloned().collect();
        let mut outcome =
            Err(SourceError::Refused { call: "Metadata", code: code::REQUEST_TIMED_OUT });
        for address in addresses {
            match self.call::<MetadataResponse>(&address, Api::Metadata, 12, &request).await {
                Ok(found) => {
                    self.learn(found, address);
                    return Ok(());
                }
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    fn learn(&mut self, found: MetadataResponse, address: String) {
        self.cluster = found.cluster_id.unwrap_or(address);
        let node = |it: MetadataResponseBroker| (it.node_id, format!("{}:{}", it.host, it.port));
        self.nodes = found.brokers.into_iter().map(node).collect();
        let own = found.topics.into_iter().filter(|topic| !topic.is_internal);
        let topic = |mut topic: MetadataResponseTopic| {
            topic.partitions.sort_by_key(|partition| partition.partition_index);
            let leaders = topic.partitions.iter().map(|partition| partition.leader_id).collect();
            Some((topic.name?, (topic.topic_id, leaders)))
        };
        self.topics = own.filter_map(topic).collect();
    }

    /// Calls a node.
    async fn call<A: Wire>(
        &mut self,
        address: &str,
        api: Api,
        version_max: i16,
        request: &impl Wire,
    ) -> Result<A, SourceError> {
        let calling = async {
            // Kafka closes idle connections, and all calls only read.
            if let Some(mut link) = self.links.remove(address)
                && let Ok(answer) = link.call(api, version_max, request).await
            {
                self.links.insert(address.to_owned(), link);
                return Ok(answer);
            }
            let mut link = Link::open(&self.env, address).await?;
            if let Some(login) = &self.login {
                login.run(&self.env, &mut link).await?;
            }
            let answer = link.call(api, version_max, request).await?;
            // A connection on which a call has failed is not used again.
            self.links.insert(address.to_owned(), link);
            Ok(answer)
        };
        let called = tokio::time::timeout(limits::SOURCE_TIMEOUT, calling).await;
        let answer = called.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        answer.map_err(|source| SourceError::Link { address: address.to_owned(), source })
    }

    fn leader(&self, topic: &str, partition: u32) -> Result<String, SourceError> {
        let leaders = self.topics.get(topic).map(|(_, it)| it.as_slice()).unwrap_or_default();
        let place = usize::try_from(partition).unwrap_or(usize::MAX);
        let topic = topic.to_owned();
        match leaders.get(place) {
            None => Err(SourceError::UnknownPartition { topic, partition }),
            Some(leader) => {
                let address = self.nodes.get(leader).cloned();
                address.ok_or(SourceError::NoLeader { topic, partition })
            }
        }
    }

    /// Calls the leader of a partition. Retries with new metadata after temporary errors.
    async fn call_leader<A: Wire>(
        &mut self,
        (topic, partition): (&str, u32),
        (api, version_max): (Api, i16),
        request: &impl Wire,
        error_code: impl Fn(&A) -> i16 + Send,
    ) -> Result<A, SourceError> {
        let mut attempt = 1;
        loop {
            let called = match self.leader(topic, partition) {
                Ok(address) => self.call::<A>(&address, api, version_max, request).await,
                Err(error) => Err(error),
            };
            let answer = called.and_then(|answer| match error_code(&answer) {
                code::NONE => Ok(answer),
                code => Err(SourceError::Refused { call: api.name(), code }),
            });
            match answer {
                Err(error) if error.is_temporary() && attempt < limits::SOURCE_ATTEMPTS => {
                    tracing::info!(%error, topic, partition, "retrying");
                }
                answer => return answer,
            }
            attempt += 1;
            tokio::time::sleep(limits::SOURCE_RETRY).await;
            if let Err(error) = self.refresh().await {
                tracing::info!(%error, "could not update the metadata of the Kafka cluster");
            }
        }
    }

    /// Returns the first offset of a partition, and the offset after its last committed record.
    ///
    /// # Errors
    /// [`SourceError`].
    pub async fn bounds(
        &mut self,
        topic: &str,
        partition: u32,
    ) -> Result<(Offset, Offset), SourceError> {
        let first = self.list_offset((topic, partition), EARLIEST, READ_COMMITTED).await?;
        Ok((first, self.list_offset((topic, partition), LATEST, READ_COMMITTED).await?.max(first)))
    }

    /// Returns the number of offsets that open transactions hold back.
    ///
    /// # Errors
    /// [`SourceError`].
    pub async fn held_back(&mut self, topic: &str, partition: u32) -> Result<u64, SourceError> {
        let end = self.list_offset((topic, partition), LATEST, READ_UNCOMMITTED).await?;
        Ok(end.distance_from(self.list_offset((topic, partition), LATEST, READ_COMMITTED).await?))
    }

    async fn list_offset(
        &mut self,
        (topic, partition): (&str, u32),
        timestamp: i64,
        isolation_level: i8,
    ) -> Result<Offset, SourceError> {
        let partition_index = index(partition);
        let asked = ListOffsetsPartition { partition_index, timestamp, ..Default::default() };
        let asked = ListOffsetsTopic { name: topic.to_owned(), partitions: vec![asked] };
        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level,
            topics: vec![asked],
            ..Default::default()
        };
        let one = |answer: &ListOffsetsResponse| {
            answer.topics.first().and_then(|topic| topic.partitions.first()).cloned()
        };
        let found = self
            .call_leader((topic, partition), (Api::ListOffsets, 7), &request, |answer| {
                one(answer).map_or(code::NONE, |found| found.error_code)
            })
            .await?;
        Ok(offset(one(&found).map_or(0, |found| found.offset)))
    }

    /// Reads records, starting at an offset. Waits for a short time if there are none.
    ///
    /// # Errors
    /// [`SourceError`].
    pub async fn fetch(
        &mut self,
        topic: &str,
        partition: u32,
        from: Offset,
    ) -> Result<SourceBatches, SourceError> {
        let asked = FetchPartition {
            partition: index(partition),
            fetch_offset: i64::try_from(from.get()).unwrap_or(i64::MAX),
            partition_max_bytes: limits::SOURCE_FETCH_BYTES,
            ..Default::default()
        };
        let asked =
            FetchTopic { topic: topic.to_owned(), partitions: vec![asked], ..Default::default() };
        let request = FetchRequest {
            max_wait_ms: 500,
            min_bytes: 1,
            max_bytes: limits::SOURCE_FETCH_BYTES,
            isolation_level: READ_COMMITTED,
            topics: vec![asked],
            ..Default::default()
        };
        // Later versions identify topics by id.
        let answer: FetchResponse = self
            .call_leader(
                (topic, partition),
                (Api::Fetch, 12),
                &request,
                |answer: &FetchResponse| {
                    let part = answer.responses.first().and_then(|topic| topic.partitions.first());
                    part.map_or(answer.error_code, |part| part.error_code)
                },
            )
            .await?;
        let parts = answer.responses.into_iter().flat_map(|topic| topic.partitions);
        let mut read = SourceBatches { batches: Vec::new(), next_offset: from };
        for part in parts {
            let aborted = part.aborted_transactions.unwrap_or_default();
            let bytes = part.records.into_pieces().pop().unwrap_or_default();
            read = committed(bytes, &aborted, from)?;
        }
        Ok(read)
    }

    /// Returns the settings that were set for a topic, and those that decide which records it keeps.
    ///
    /// # Errors
    /// [`SourceError`].
    pub async fn settings(&mut self, topic: &str) -> Result<BTreeMap<String, String>, SourceError> {
        let asked = DescribeConfigsResource {
            resource_type: TOPIC,
            resource_name: topic.to_owned(),
            configuration_keys: None,
        };
        let request = DescribeConfigsRequest { resources: vec![asked], ..Default::default() };
        let answer: DescribeConfigsResponse = self
            .call_leader(
                (topic, 0),
                (Api::DescribeConfigs, 4),
                &request,
                |answer: &DescribeConfigsResponse| {
                    answer.results.first().map_or(code::NONE, |result| result.error_code)
                },
            )
            .await?;
        let settings = answer.results.into_iter().flat_map(|result| result.configs);
        let own = settings.filter(|setting| is_imported(&setting.name, setting.config_source));
        Ok(own.filter_map(|setting| Some((setting.name, setting.value?))).collect())
    }
}

/// Whether an import copies a setting from this source.
fn is_imported(name: &str, source: i8) -> bool {
    source == SET_FOR_TOPIC || ALWAYS_IMPORTED.contains(&name)
}

const fn check(api: Api, code: i16) -> Result<(), SourceError> {
    match code {
        code::NONE => Ok(()),
        code => Err(SourceError::Refused { call: api.name(), code }),
    }
}

fn index(partition: u32) -> i32 {
    i32::try_from(partition).unwrap_or(i32::MAX)
}

fn offset(number: i64) -> Offset {
    Offset::new(u64::try_from(number).unwrap_or(0))
}

/// Removes the batches of aborted transactions, and transaction markers.
fn committed(
    bytes: Bytes,
    aborted: &[AbortedTransaction],
    from: Offset,
) -> Result<SourceBatches, SourceError> {
    let mut read = SourceBatches { batches: Vec::new(), next_offset: from };
    let mut ahead: Vec<_> =
        aborted.iter().map(|it| (offset(it.first_offset), it.producer_id)).collect();
    ahead.sort_unstable();
    let mut ahead = ahead.into_iter().peekable();
    let mut aborting = BTreeSet::new();
    for batch in split_batches(bytes) {
        let batch = match batch {
            Ok(batch) => batch,
            // The last batch of a response may be incomplete.
            Err(BatchError::Truncated { .. }) if read.next_offset > from => break,
            Err(error) => return Err(error.into()),
        };
        let header = batch.header();
        read.next_offset = header.next_offset().max(from);
        while let Some((_, producer)) = ahead.next_if(|(first, _)| *first <= header.last_offset()) {
            aborting.insert(ProducerId::new(producer.unsigned_abs()));
        }
        let producer = header.producer.map(|stamp| stamp.id);
        let attributes = header.attributes;
        let is_aborted = attributes.is_transactional()
            && producer.is_some_and(|producer| aborting.contains(&producer));
        if attributes.is_control() {
            // The marker ends the transaction of its producer.
            aborting.retain(|aborted| producer != Some(*aborted));
        } else if !is_aborted && header.record_count > 0 && header.next_offset() > from {
            batch.view().verify_checksum()?;
            read.batches.push(batch);
        }
    }
    Ok(read)
}

#[cfg(test)]
mod tests {
    use duramen_record::{BatchBuilder, Compression, ProducerStamp, RecordRef, stamp};
    use duramen_types::{ProducerEpoch, Sequence, Term};

    use super::*;

    const TRANSACTIONAL: u8 = 1 << 4;
    const CONTROL: u8 = 1 << 5;

    /// A batch of one record with these flags.
    fn batch(base_offset: u64, producer: u64, flags: u8) -> Vec<u8> {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.append(RecordRef::default(), [].into_iter()).unwrap();
        let (id, epoch) = (ProducerId::new(producer), ProducerEpoch::new(0));
        let base_sequence = Sequence::new(0);
        let bytes = builder.finish(Some(ProducerStamp { id, epoch, base_sequence })).unwrap();
        let mut bytes = bytes.to_vec();
        stamp(&mut bytes, Offset::new(base_offset), Term::new(1)).unwrap();
        // The attributes are the first field after the checksum, which covers them.
        bytes[22] |= flags;
        let crc = crc32c::crc32c(&bytes[21..]);
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
        bytes
    }

    #[test]
    fn records_of_aborted_transactions_are_skipped() {
        let log = [
            batch(10, 1, TRANSACTIONAL),
            batch(11, 2, TRANSACTIONAL),
            batch(12, 3, 0),
            batch(13, 1, TRANSACTIONAL | CONTROL),
            batch(14, 1, TRANSACTIONAL),
            batch(15, 2, TRANSACTIONAL | CONTROL),
            batch(16, 1, TRANSACTIONAL | CONTROL),
        ];
        let aborted = [AbortedTransaction { producer_id: 1, first_offset: 10 }];
        let mut bytes = log.concat();
        bytes.extend(&log[2][..30]);
        let read = committed(bytes.into(), &aborted, Offset::new(10)).unwrap();
        let bases = read.batches.iter().map(|batch| batch.header().base_offset.get());
        assert_eq!(bases.collect::<Vec<_>>(), [11, 12, 14]);
        assert_eq!(read.next_offset.get(), 17, "markers have offsets");
    }

    #[test]
    fn damaged_batches_are_an_error() {
        let mut bytes = batch(0, 1, 0);
        *bytes.last_mut().unwrap() ^= 1;
        assert!(committed(bytes.into(), &[], Offset::ZERO).is_err());
        assert!(committed(Bytes::from_static(&[0; 20]), &[], Offset::ZERO).is_err());
    }

    #[test]
    fn retention_is_imported_even_if_the_topic_inherits_it() {
        const SET_FOR_BROKER: i8 = 4;
        for name in ["retention.ms", "retention.bytes", "cleanup.policy", "max.message.bytes"] {
            assert!(is_imported(name, SET_FOR_BROKER), "{name}");
        }
        assert!(is_imported("segment.bytes", SET_FOR_TOPIC));
        assert!(!is_imported("segment.bytes", SET_FOR_BROKER));
    }
}
