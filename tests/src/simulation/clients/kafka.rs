//! Clients with Kafka's protocol: an idempotent producer, a consumer, a classic group and
//! transactions. Like Kafka clients, the producer retries a batch with the same sequence until the
//! outcome is known.

pub(super) mod committed;
mod consumer;
mod member;
mod schemas;
pub(super) mod session;
pub(super) mod transactions;

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use duramen_checker::{Fate, Placed};
use duramen_client::PartitionId;
use duramen_env::{Connection, Env};
use duramen_record::{BatchBuilder, Compression, ProducerStamp, RecordRef};
use duramen_types::{ProducerEpoch, ProducerId, Sequence, Timestamp};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{InitProducerIdRequest, MetadataRequest, ProduceRequest};
use kafka_protocol::protocol::{Request, StrBytes};
use tokio::time::Instant;

use super::super::plan::Plan;
use super::super::rng::Rng;
use super::super::world::{Phase, World};
use super::{CALL_TIMEOUT, RETRY, env};
use crate::kafka::KafkaWire;
use crate::workload::{Recorder, content_of};

/// How long a batch is retried before its outcome counts as unknown.
const DELIVERY: Duration = Duration::from_secs(15);

const OUT_OF_ORDER_SEQUENCE_NUMBER: i16 = 45;

/// Errors after which a producer needs a new id.
const FATAL: [i16; 3] = [OUT_OF_ORDER_SEQUENCE_NUMBER, 47, 59];

/// Runs all Kafka clients until the load ends. Together, they count as one producer of the run.
pub(super) async fn run(world: Rc<World>) {
    world.reached(Phase::Faults).await;
    let members = futures::future::join_all((0..3).map(|number| member::run(&world, number)));
    let (producer, consumer) = (Box::pin(run_producer(&world)), Box::pin(consumer::run(&world)));
    futures::future::join4(producer, consumer, members, Box::pin(schemas::run(&world))).await;
    world.producing.set(world.producing.get() - 1);
}

async fn run_producer(world: &World) {
    let rng = Rng::new(world.plan.seed, 400);
    let mut links = Links::new(world, 400);
    while !world.is_load_over() {
        let node = format!("{}:9092", Plan::node_name(rng.of(1..=world.plan.nodes)));
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        match links.call(&node, &request, 4).await {
            Ok(issued) if issued.error_code == 0 => {
                let id = u64::try_from(issued.producer_id.0).unwrap_or(0);
                produce(world, &rng, &mut links, ProducerId::new(id)).await;
            }
            _ => tokio::time::sleep(RETRY).await,
        }
    }
}

/// Sends batches until the outcome of one is unknown, or the load ends.
async fn produce(world: &World, rng: &Rng, links: &mut Links, producer: ProducerId) {
    let process = Recorder::new_process();
    let mut sequences: BTreeMap<u32, u32> = BTreeMap::new();
    while !world.is_load_over() {
        tokio::time::sleep(Duration::from_millis(rng.of(0..=100))).await;
        let topic = rng.place(world.plan.recorded);
        let partition = rng.of(0..=u64::from(world.plan.topics[topic].partitions) - 1);
        let partition = u32::try_from(partition).unwrap_or(0);
        let Some(key) = world.key(topic, PartitionId::new(partition)) else { continue };
        let sends: Vec<_> =
            (0..rng.of(1..=3)).map(|_| world.recorder.begin_send(process, key)).collect();
        let sequence = sequences.entry(key).or_default();
        let stamp = ProducerStamp {
            id: producer,
            epoch: ProducerEpoch::new(0),
            base_sequence: Sequence::new(*sequence),
        };
        let batch = batch(sends.iter().map(|send| content_of(send.value, 100)), Some(stamp));
        let name = &world.plan.topics[topic].name;
        let stored = deliver(world, links, (name, partition), &batch).await;
        for (place, send) in (0..).zip(&sends) {
            let outcome = match stored {
                // Kafka's response does not contain the epoch.
                Some(offset) => {
                    Fate::Acknowledged(Placed { offset: Some(offset + place), epoch: 0 })
                }
                None => Fate::Unknown,
            };
            world.note(format_args!("{} of a Kafka client: {outcome:?}", send.op));
            world.recorder.end_send(*send, outcome);
        }
        if stored.is_none() {
            return;
        }
        *sequence += u32::try_from(sends.len()).unwrap_or(0);
        world.acknowledged.set(world.acknowledged.get() + sends.len() as u64);
        world.acknowledged_key.set(Some(key));
    }
}

fn batch(values: impl Iterator<Item = Bytes>, stamp: Option<ProducerStamp>) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for value in values {
        let record = RecordRef { key: None, value: Some(&value[..]), timestamp: Timestamp::EPOCH };
        builder.append(record, std::iter::empty()).expect("the batch is small");
    }
    builder.finish(stamp).expect("the batch is small")
}

/// Sends a batch until it is stored. Returns its offset, or `None` if its outcome is unknown.
async fn deliver(
    world: &World,
    links: &mut Links,
    place: (&str, u32),
    batch: &Bytes,
) -> Option<u64> {
    let until = Instant::now() + DELIVERY;
    while Instant::now() < until && !world.is_violated() {
        match links.produce(&world.plan, place, batch).await {
            Ok((0, offset)) => return u64::try_from(offset).ok(),
            Ok((OUT_OF_ORDER_SEQUENCE_NUMBER, _)) => {
                world.violated(format!("the next batch for {place:?} was refused as out of order"));
            }
            Ok((code, _)) if FATAL.contains(&code) => return None,
            _ => tokio::time::sleep(RETRY).await,
        }
    }
    None
}

fn text<T: From<StrBytes>>(text: &str) -> T {
    StrBytes::from_string(text.to_owned()).into()
}

/// A producer that asks only its last leader for the metadata, as a client with one connection does.
pub(super) struct LoyalProducer(Links);

impl LoyalProducer {
    pub(super) fn new(world: &World, client: u64) -> Self {
        Self(Links::new(world, client))
    }

    /// Sends one record once.
    pub(super) async fn send(&mut self, plan: &Plan, place: (&str, u32)) -> io::Result<()> {
        self.0.trusted = self.0.leader(plan, place).await;
        match self.0.produce(plan, place, &batch(std::iter::once(Bytes::new()), None)).await? {
            (0, _) => Ok(()),
            (code, _) => Err(io::Error::other(format!("error {code} from {:?}", self.0.trusted))),
        }
    }
}

/// Connections to the nodes.
struct Links {
    env: Env,
    open: BTreeMap<String, KafkaWire<Connection>>,
    /// The node that was last asked for a leader or a coordinator.
    asked: u64,
    /// A node that is asked instead, for as long as its connection works.
    trusted: Option<String>,
}

impl Links {
    fn new(world: &World, client: u64) -> Self {
        Self { env: env(world, client), open: BTreeMap::new(), asked: 0, trusted: None }
    }

    /// Returns the addresses of the nodes in turn, because a disconnected node names stale leaders.
    fn next_node(&mut self, plan: &Plan) -> String {
        if let Some(address) = &self.trusted
            && self.open.contains_key(address)
        {
            return address.clone();
        }
        self.asked = self.asked % plan.nodes + 1;
        format!("{}:9092", Plan::node_name(self.asked))
    }

    /// Calls a node. A connection on which a call has failed is not used again.
    async fn call<R: Request>(
        &mut self,
        address: &str,
        request: &R,
        version: i16,
    ) -> io::Result<R::Response> {
        let calling = async {
            let mut link = match self.open.remove(address) {
                Some(link) => link,
                None => KafkaWire::new(self.env.net.connect(address).await?),
            };
            let answer = link.call(request, version).await?;
            self.open.insert(address.to_owned(), link);
            Ok(answer)
        };
        let called = tokio::time::timeout(CALL_TIMEOUT, calling).await;
        called.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Finds the leader of a partition.
    async fn leader(&mut self, plan: &Plan, (topic, partition): (&str, u32)) -> Option<String> {
        let asked = MetadataRequestTopic::default().with_name(Some(text(topic)));
        let request = MetadataRequest::default().with_topics(Some(vec![asked]));
        for _ in 0..plan.nodes {
            let address = self.next_node(plan);
            let Ok(found) = self.call(&address, &request, 7).await else { continue };
            let partitions = found.topics.iter().flat_map(|topic| &topic.partitions);
            let mut own =
                partitions.filter(|it| u32::try_from(it.partition_index) == Ok(partition));
            let leader = own.next().map(|found| found.leader_id);
            let leader = found.brokers.iter().find(|node| Some(node.node_id) == leader);
            if let Some(leader) = leader {
                return Some(format!("{}:{}", leader.host.as_str(), leader.port));
            }
        }
        None
    }

    /// Sends a batch once. Returns the error code and the offset.
    async fn produce(
        &mut self,
        plan: &Plan,
        place: (&str, u32),
        batch: &Bytes,
    ) -> io::Result<(i16, i64)> {
        let leader = self.leader(plan, place).await.ok_or(io::ErrorKind::NotFound)?;
        let partition = PartitionProduceData::default()
            .with_index(i32::try_from(place.1).unwrap_or(0))
            .with_records(Some(batch.clone()));
        let topic = TopicProduceData::default()
            .with_name(text(place.0))
            .with_partition_data(vec![partition]);
        let request = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(3_000)
            .with_topic_data(vec![topic]);
        let answer = self.call(&leader, &request, 9).await?;
        let stored = answer.responses.first().and_then(|topic| topic.partition_responses.first());
        let stored = stored.ok_or(io::ErrorKind::InvalidData)?;
        Ok((stored.error_code, stored.base_offset))
    }
}
