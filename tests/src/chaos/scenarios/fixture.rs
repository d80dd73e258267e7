//! The environment of a scenario: a cluster of three nodes, a topic under load, and another topic
//! for the scenario's own requests.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use duramen_client::{Client, NewTopic, PartitionId};
use duramen_proto::v1;
use duramen_proto::v1::fetch_response::Data;

use crate::chaos::load::{LOAD, start_load};
use crate::chaos::{Disks, Network, Testbed, TestbedOptions, audit};
use crate::processes::{Load, Outcome, eventually};
use crate::workload::{Counts, Recorder, now};

/// The topic under load.
pub(super) const TOPIC: &str = "chaos";

/// The topic for the scenario's own requests, with one partition.
pub(super) const ASIDE: &str = "aside";

/// Maximum time for a partition to become available.
const SERVING_MAX: Duration = Duration::from_secs(60);

/// The environment of a scenario.
pub(super) struct Fixture {
    pub(super) testbed: Testbed,
    pub(super) client: Client,
    pub(super) recorder: Recorder,
    /// The longest time until all partitions were available.
    pub(super) slowest: Duration,
    /// Number of repetitions of repeatable scenarios.
    pub(super) turns: usize,
    load: Option<Load>,
}

impl Fixture {
    /// Starts three nodes and the load.
    pub(super) async fn set(program: &Path, turns: usize) -> Outcome<Self> {
        let options = TestbedOptions {
            program: program.to_owned(),
            nodes: 3,
            disks: Disks::Plain,
            network: Network::Proxies,
        };
        let testbed = Testbed::start(&options).await?;
        let client = testbed.create_topic(NewTopic::new(TOPIC).partitions(LOAD.partitions)).await?;
        let recorder = Recorder::default();
        let load = start_load(&testbed, &client, TOPIC, &recorder, LOAD);
        let slowest = Duration::ZERO;
        let mut fixture = Self { testbed, client, recorder, slowest, turns, load: Some(load) };
        fixture.serves().await?;
        Ok(fixture)
    }

    /// Creates the topic for the scenario's own requests.
    pub(super) async fn create_aside(&self, topic: NewTopic) -> Outcome {
        self.client.admin().create_topic(topic.replication_factor(3)).await?;
        self.leader(ASIDE).await.map(drop)
    }

    /// Waits until every partition under load has acknowledged a record that is sent from now on.
    pub(super) async fn serves(&mut self) -> Outcome {
        let load = self.load.as_ref().ok_or("the load has ended")?;
        let waited = load.wait_serving(now(), SERVING_MAX).await?;
        self.slowest = self.slowest.max(waited);
        Ok(())
    }

    /// Stops the load and waits for its pending operations.
    pub(super) async fn end_load(&mut self) -> Outcome {
        match self.load.take() {
            Some(load) => load.finish().await.map(drop),
            None => Ok(()),
        }
    }

    /// Returns the leader and the epoch of a topic's first partition.
    pub(super) async fn leader(&self, topic: &str) -> Outcome<(u64, u64)> {
        self.testbed.cluster.leader(topic, PartitionId::new(0)).await
    }

    /// Returns all nodes except this one.
    pub(super) fn others(&self, node: u64) -> Vec<u64> {
        self.testbed.ids().into_iter().filter(|id| *id != node).collect()
    }

    /// Returns all nodes.
    pub(super) fn all(&self) -> BTreeSet<u64> {
        self.testbed.ids().into_iter().collect()
    }

    /// Kills all nodes at the same time and starts them again.
    pub(super) async fn kill_and_start_all(&mut self) -> Outcome {
        let all = self.all();
        self.testbed.kill(&all).await?;
        self.testbed.start_nodes(&all)?;
        self.testbed.cluster.wait_ready().await
    }

    /// Sends a request to the current leader until it is acknowledged.
    pub(super) async fn produce(&self, request: &v1::ProduceRequest) -> Outcome<v1::ProduceAck> {
        self.produce_at(&self.testbed.ids(), request).await
    }

    /// Like `produce`, but only accepts leaders among these nodes.
    pub(super) async fn produce_at(
        &self,
        ids: &[u64],
        request: &v1::ProduceRequest,
    ) -> Outcome<v1::ProduceAck> {
        eventually("the request is acknowledged", async || {
            let mut refusals = Vec::new();
            let nodes = self.testbed.cluster.nodes.iter();
            for node in nodes.filter(|node| node.is_started() && ids.contains(&node.id)) {
                match node.wire().send(request.clone()).await {
                    Ok(Ok(ack)) => return Ok(ack),
                    Ok(Err(refusal)) => refusals.push(refusal.message),
                    Err(error) => refusals.push(error.to_string()),
                }
            }
            Err(format!("{refusals:?}").into())
        })
        .await
    }

    /// Reads all retained records of the scenario's own topic from its current leader.
    pub(super) async fn read_aside(&self) -> Outcome<Vec<v1::Record>> {
        eventually("the scenario's topic is read", async || {
            let (leader, _) = self.leader(ASIDE).await?;
            let nodes = &self.testbed.cluster.nodes;
            let node = nodes.iter().find(|node| node.id == leader).ok_or("no such node")?;
            let mut wire = node.wire();
            let topic = wire.clone().describe_topic(ASIDE).await?;
            let partition = topic.partitions.first().ok_or("a topic without partitions")?;
            let mut next = partition.log_start_offset.ok_or("no replica here")?;
            let mut records = Vec::new();
            loop {
                let answer = wire.fetch(ASIDE, 0, next).await?.map_err(|error| error.message)?;
                let Some(Data::Records(given)) = answer.data else { return Ok(records) };
                if given.records.is_empty() {
                    return Ok(records);
                }
                records.extend(given.records);
                next = answer.next_offset;
            }
        })
        .await
    }

    /// Ends the load and runs the full audit.
    pub(super) async fn audit(&mut self) -> Outcome<Counts> {
        self.end_load().await?;
        let audit = audit(&mut self.testbed, &self.client, TOPIC, &self.recorder).await?;
        let findings = audit.findings();
        if findings.is_empty() {
            Ok(self.recorder.counts())
        } else {
            Err(findings.join("; ").into())
        }
    }
}
