//! The client that creates the topics of a mixed run, changes their settings, and reads them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use duramen_client::{
    Client, ClientError, ConsumerOptions, NewTopic, Offset, PartitionDescription, QueueChange,
};
use duramen_types::TopicPartition;

use super::history::{
    BALANCES, Change, DRAFTS, JOBS, Reading, Seen, Settings, Source, Survey, TOMBSTONE_RETENTION,
    TOPICS, Topic,
};
use super::stage::{Failure, PARTITION, Stage, WORKERS, id_of};
use crate::simulation::SimError;
use crate::simulation::rng::Rng;

/// The operator of one cluster.
pub(super) struct Operator<'a> {
    pub(super) stage: &'a Stage,
    pub(super) client: Client,
    pub(super) rng: Rng,
    partitions: RefCell<BTreeMap<Topic, TopicPartition>>,
}

impl<'a> Operator<'a> {
    pub(super) fn new(stage: &'a Stage, client: Client) -> Self {
        Self { stage, client, rng: stage.rng(0), partitions: RefCell::default() }
    }

    /// Waits for all nodes, and creates the topics and the queue.
    pub(super) async fn set_up(&self) -> Result<(), Failure> {
        let (stage, admin) = (self.stage, self.client.admin());
        let join = async || {
            let nodes = admin.describe_cluster().await.map_or(0, |it| it.nodes.len());
            if nodes == stage.nodes.len() { Ok(()) } else { Err(format!("{nodes} nodes")) }
        };
        stage.retry("a node does not join", join).await?;
        for topic in TOPICS {
            let is_compacted = [BALANCES, JOBS].contains(&topic) && !self.is_tiered(topic);
            let settings = if is_compacted { Settings::COMPACT } else { Settings::KEEP };
            let change = Change { topic, settings, asked: Duration::ZERO, acknowledged: None };
            stage.history.borrow_mut().changes.push(change);
            let new = self.new_topic(topic, settings);
            let create = async || admin.ensure_topic(new.clone()).await;
            let id = stage.retry("no topic is created", create).await?.id;
            stage.world.note(format_args!("the topic {topic} is {id}"));
            self.partitions
                .borrow_mut()
                .insert(topic, TopicPartition { topic: id, partition: PARTITION });
        }
        let change = QueueChange::default().topic(JOBS).set("start", "earliest").set("lease", "2s");
        let change = change.set("max.deliveries", "1000").set("retry", "none");
        let created = self.client.queue(WORKERS).create(change).await;
        created.map(drop).map_err(|error| format!("could not create the queue: {error}"))
    }

    /// Returns a topic whose segments are sealed and compacted within seconds.
    fn new_topic(&self, topic: Topic, settings: Settings) -> NewTopic {
        let mut new = NewTopic::new(topic)
            .replication_factor(if topic == DRAFTS { 1 } else { 3 })
            .config("segment.bytes", "64KiB")
            .config("max.message.bytes", "60000")
            .config("segment.ms", self.rng.pick(&["1000", "2000"]))
            .config("max.compaction.lag.ms", self.rng.pick(&["1000", "3000"]))
            .config("delete.retention.ms", TOMBSTONE_RETENTION.as_millis().to_string());
        if self.is_tiered(topic) {
            new = new.config("remote.storage.enable", "true").config("local.retention.ms", "1000");
        }
        keys_of(settings).into_iter().fold(new, |new, (key, value)| new.config(key, value))
    }

    /// Returns the name by which the witness and the disks know a topic's partition.
    pub(super) fn group(&self, topic: Topic) -> String {
        self.partition(topic).to_string()
    }

    pub(super) fn partition(&self, topic: Topic) -> TopicPartition {
        self.partitions.borrow()[topic]
    }

    /// Asks once for new settings.
    pub(super) async fn try_change(&self, topic: Topic, settings: Settings) -> Result<(), Failure> {
        let settings = match (self.is_tiered(topic), settings.policy) {
            (false, _) => settings,
            (true, "compact") => Settings::KEEP,
            (true, _) => Settings { policy: "delete", ..settings },
        };
        let Stage { world, history, .. } = self.stage;
        world.note(format_args!("{topic} gets {settings:?}"));
        let at = history.borrow().changes.len();
        let change = Change { topic, settings, asked: world.now(), acknowledged: None };
        history.borrow_mut().changes.push(change);
        if let Err(error) = self.client.admin().alter_topic(topic, keys_of(settings), vec![]).await
        {
            self.stage.count("changes_unanswered");
            return Err(error.to_string());
        }
        history.borrow_mut().changes[at].acknowledged = Some(world.now());
        self.stage.count("changes_acknowledged");
        Ok(())
    }

    /// Asks for new settings until they are acknowledged.
    pub(super) async fn change(&self, topic: Topic, settings: Settings) -> Result<(), Failure> {
        self.stage
            .retry("no change succeeds", async || self.try_change(topic, settings).await)
            .await
    }

    /// Waits until no replica of a topic is being replaced. Returns the nodes of its replicas.
    pub(super) async fn replicas(&self, topic: Topic) -> Result<Vec<u64>, Failure> {
        let describe = async || -> Result<_, SimError> {
            match self.client.admin().describe_topic(topic).await?.partitions.pop() {
                Some(PartitionDescription { replacement: None, replicas, .. }) => Ok(replicas),
                other => Err(format!("{:?}", other.and_then(|it| it.replacement)).into()),
            }
        };
        let problem = format!("a replacement in {topic} does not finish");
        Ok(self.stage.retry(problem, describe).await?.into_iter().map(|id| id.get()).collect())
    }

    /// Waits until a topic has a leader. Returns its last stable offset.
    pub(super) async fn end(&self, topic: Topic) -> Result<u64, Failure> {
        let ask = async || self.bounds(topic).await.map(|offsets| offsets.end);
        self.stage.retry(format!("{topic} has no leader"), ask).await
    }

    async fn bounds(&self, topic: Topic) -> Result<Range<u64>, ClientError> {
        let ends = self.client.admin().list_offsets(topic, &BTreeMap::new()).await?;
        Ok(ends
            .get(&PARTITION)
            .map_or(0..0, |it| it.log_start_offset.get()..it.high_watermark.get()))
    }

    /// Reads topics, and adds the result to the history.
    pub(super) async fn survey(&self, source: Source, topics: &[Topic]) -> Result<(), Failure> {
        let read = |topic: Topic| async move {
            self.end(topic).await?;
            let read = async || self.try_read(topic).await;
            self.stage.retry(format!("{topic} cannot be read"), read).await
        };
        let readings = futures::future::try_join_all(topics.iter().copied().map(read)).await?;
        self.stage.history.borrow_mut().surveys.push(Survey { source, readings });
        Ok(())
    }

    /// Waits until all transactions have their markers, and reads all topics.
    pub(super) async fn read_everything(&self) -> Result<(), Failure> {
        let finish = async || -> Result<(), SimError> {
            let open = self.client.admin().list_transactions().await?.pop();
            open.map_or(Ok(()), |it| Err(format!("{it:?}").into()))
        };
        self.stage.retry("a transaction does not finish", finish).await?;
        self.survey(Source::Finished, &TOPICS).await
    }

    /// Fails if a trim overtakes the consumer, so that only compaction leaves gaps in a reading.
    async fn try_read(&self, topic: Topic) -> Result<Reading, ClientError> {
        let started = self.stage.world.now();
        let Range { start, end } = self.bounds(topic).await?;
        let options = ConsumerOptions::default().until(PARTITION, Offset::new(end));
        let (mut consumer, mut records) = (self.client.consumer(topic, options).await?, Vec::new());
        while let Some(record) = consumer.next().await.transpose()? {
            let (offset, id) = (record.offset.get(), id_of(&record));
            let (key, value) = (record.key.unwrap_or_default(), record.value);
            records.push(Seen { offset, id, key, value });
        }
        let offsets: Vec<_> = records.iter().map(|seen| seen.offset).collect();
        self.stage.world.note(format_args!("{topic} has {offsets:?} in {start}..{end}"));
        Ok(Reading { topic, during: started..self.stage.world.now(), start, end, records })
    }
}

fn keys_of(Settings { policy, retention, retention_bytes }: Settings) -> BTreeMap<String, String> {
    let unlimited = || "-1".to_owned();
    let keys = [
        ("cleanup.policy", policy.to_owned()),
        ("retention.ms", retention.map_or_else(unlimited, |it| it.as_millis().to_string())),
        ("retention.bytes", retention_bytes.map_or_else(unlimited, |it| it.to_string())),
    ];
    keys.map(|(key, value)| (key.to_owned(), value)).into()
}
