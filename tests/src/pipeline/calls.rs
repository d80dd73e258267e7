//! Single commits with outputs, mostly sent without the SDK. Each function runs a scenario, and
//! returns the error of any part of it.

#![expect(clippy::missing_errors_doc, reason = "the module's comment describes them")]

use std::ops::Range;
use std::time::Duration;

use duramen_broker::SCHEMAS_TOPIC;
use duramen_broker::limits::COMMIT_OUTPUT_BYTES_MAX;
use duramen_client::{
    BatchOutcome, Client, ErrorCode, NewTopic, Pipeline, ProducerOptions, ProducerRecord,
};
use duramen_net::Channel;
use duramen_proto::v1;
use duramen_proto::v1::group_service_client::GroupServiceClient;
use duramen_types::FeatureLevel;
use prost::Message as _;
use tokio::time::{Instant, sleep, timeout};

use super::{DURATION_MAX, GROUP, OUTPUTS, TICK, create_outputs, join, read};
use crate::simulation::{SimError, step};
use crate::small_cluster::{TOPIC, build, name, set_up};

/// A member that holds the only partition of the source, which has three records.
struct Member {
    client: Client,
    pipeline: Pipeline,
    coordinator: GroupServiceClient<Channel>,
    description: duramen_client::GroupMember,
}

impl Member {
    async fn start() -> Result<Self, SimError> {
        let (env, client) = set_up(1).await?;
        create_outputs(&client).await?;
        let producer = client.producer(TOPIC, ProducerOptions::default()).await?;
        for value in ["a", "b", "c"] {
            producer.send_now(ProducerRecord::new(value)).await?;
        }
        let pipeline = join(&client).await?;
        let mut group = loop {
            let group = client.groups().describe(GROUP).await?;
            if group.partitions.iter().any(|it| it.committed.is_some()) {
                break group;
            }
            sleep(Duration::from_millis(50)).await;
        };
        let address = format!("{}:7650", name(group.coordinator.ok_or("no coordinator")?.get()));
        let coordinator = GroupServiceClient::new(Channel::new(&env, &address));
        Ok(Self { client, pipeline, coordinator, description: group.members.remove(0) })
    }

    /// Returns a request with one output for each topic.
    fn request(&self, offsets: Range<u64>) -> v1::CommitWithOutputsRequest {
        let offset = v1::AdvancedOffset {
            partition: Some(v1::TopicPartition { topic: TOPIC.into(), ..Default::default() }),
            since: self.description.epoch,
            from_offset: offsets.start,
            to_offset: offsets.end,
            leader_epoch: 0,
        };
        v1::CommitWithOutputsRequest {
            group: GROUP.into(),
            member_id: self.description.member_id.clone(),
            offsets: vec![offset],
            outputs: OUTPUTS.map(|topic| output(topic, 1)).into(),
        }
    }

    /// Returns whether the request was a duplicate.
    async fn send(&self, request: v1::CommitWithOutputsRequest) -> Result<bool, ErrorCode> {
        match self.coordinator.clone().commit_with_outputs(request).await {
            Ok(response) => Ok(response.into_inner().duplicate),
            Err(status) => {
                let trailer = status.metadata().get_bin(v1::ERROR_TRAILER);
                let error = trailer.and_then(|it| v1::Error::decode(it.to_bytes().ok()?).ok());
                Err(error.unwrap_or_default().code())
            }
        }
    }

    /// Returns the committed offset, and the number of outputs in each topic.
    async fn stored(&self) -> Result<[u64; 3], SimError> {
        let mut group = self.client.groups().describe(GROUP).await?;
        let committed = group.partitions.remove(0).committed.ok_or("no offset")?;
        let mut stored = [committed.offset.get(); 3];
        for (count, topic) in stored[1..].iter_mut().zip(OUTPUTS) {
            *count = read(&self.client, topic).await?.values().flatten().count() as u64;
        }
        Ok(stored)
    }
}

fn output(topic: &str, bytes: usize) -> v1::Output {
    let record = v1::Record { value: Some(vec![7; bytes].into()), ..Default::default() };
    v1::Output { topic: topic.into(), partition: None, record: Some(record) }
}

fn simulate(
    level: FeatureLevel,
    scenario: impl AsyncFnOnce(Member) -> Result<(), SimError> + 'static,
) -> Result<(), SimError> {
    let (mut sim, machines) = build(1, TICK, DURATION_MAX, 0);
    machines.values().for_each(|machine| machine.level.set(level));
    sim.client("client", Box::pin(async { scenario(Box::pin(Member::start()).await?).await }));
    while !step(&mut sim)? {}
    Ok(())
}

/// Sends a commit again, after a later one, and after its member was removed.
pub fn repeat() -> Result<(), SimError> {
    simulate(FeatureLevel::NEWEST, async |member| {
        let send = |offsets| member.send(member.request(offsets));
        let both = tokio::join!(send(0..1), send(0..1));
        assert!(matches!(both, (Ok(false), Err(_)) | (Err(_), Ok(false))), "{both:?}");
        assert_eq!(send(0..1).await, Ok(true));
        assert_eq!(send(0..2).await, Err(ErrorCode::GroupChanged));
        assert_eq!(member.stored().await?, [1, 1, 1]);
        assert_eq!(send(1..2).await, Ok(false));
        assert_eq!(send(0..1).await, Err(ErrorCode::GroupChanged));
        member.client.groups().remove_member(GROUP, &member.description.member_id).await?;
        assert_eq!(send(2..3).await, Err(ErrorCode::UnknownMember));
        assert_eq!(member.stored().await?, [2, 2, 2]);
        Ok(())
    })
}

/// Cancels a commit at each of its steps.
pub fn cancel() -> Result<(), SimError> {
    simulate(FeatureLevel::NEWEST, async |member| {
        let (mut next, mut unfinished, mut patience) = (0, 0, Duration::ZERO);
        while timeout(patience, member.send(member.request(next..next + 1))).await.is_err() {
            let cancelled = Instant::now();
            sleep(Duration::from_millis(100)).await;
            while !member.client.admin().list_transactions().await?.is_empty() {
                assert!(cancelled.elapsed() < Duration::from_secs(2), "after {patience:?}");
                unfinished += 1;
                sleep(Duration::from_millis(250)).await;
            }
            let stored = member.stored().await?;
            (next, patience) = (stored[0], patience + 3 * TICK);
            assert_eq!(stored, [next; 3]);
        }
        assert!(unfinished > 0 && next > 0, "{unfinished} {next}");
        assert_eq!(member.stored().await?, [next + 1; 3]);
        Ok(())
    })
}

/// Sends commits that exceed a limit, and then the largest one.
pub fn reject() -> Result<(), SimError> {
    simulate(FeatureLevel::NEWEST, async |member| {
        let compacted = NewTopic::new("keyed").config("cleanup.policy", "compact");
        member.client.admin().create_topic(compacted).await?;
        let valid = member.request(0..1);
        let with = |outputs: Vec<v1::Output>| v1::CommitWithOutputsRequest {
            outputs: [&valid.outputs[1..], &outputs].concat(),
            ..valid.clone()
        };
        // The second topic has one output with one byte.
        let overhead = duramen_record::overhead_bytes(0);
        let mut largest = vec![output(OUTPUTS[0], COMMIT_OUTPUT_BYTES_MAX / 16 - overhead); 15];
        largest.push(output(OUTPUTS[0], COMMIT_OUTPUT_BYTES_MAX / 16 - 2 * overhead - 1));
        let twice = [&valid.offsets[..], &valid.offsets].concat();
        let missing = v1::Output { partition: Some(2), ..output(OUTPUTS[0], 1) };
        for (request, code) in [
            (with([&largest[..], &[output(OUTPUTS[0], 0)]].concat()), ErrorCode::InvalidRequest),
            (with(vec![output(TOPIC, 20_000)]), ErrorCode::RecordTooLarge),
            (with(vec![output("keyed", 1)]), ErrorCode::InvalidRequest),
            (with(vec![output("unknown", 1)]), ErrorCode::UnknownTopic),
            (with(vec![output(SCHEMAS_TOPIC, 1)]), ErrorCode::UnknownTopic),
            (with(vec![missing]), ErrorCode::UnknownPartition),
            (member.request(0..0), ErrorCode::InvalidRequest),
            (
                v1::CommitWithOutputsRequest { offsets: twice, ..valid.clone() },
                ErrorCode::InvalidRequest,
            ),
        ] {
            assert_eq!(member.send(request).await, Err(code));
        }
        assert_eq!(member.stored().await?, [0, 0, 0]);
        assert_eq!(member.send(with(largest)).await, Ok(false));
        assert_eq!(member.stored().await?, [1, 16, 1]);
        Ok(())
    })
}

/// Drops a batch, lets the commit of the next one fail, and commits the third.
pub fn drop_batch() -> Result<(), SimError> {
    simulate(FeatureLevel::NEWEST, async |mut member| {
        for topic in [None, Some("unknown"), Some(OUTPUTS[0])] {
            let batch = member.pipeline.next_batch(1).await.ok_or("no batch")??;
            assert_eq!(batch.records().iter().map(|it| it.offset.get()).collect::<Vec<_>>(), [0]);
            let Some(topic) = topic else { continue };
            let outcome = batch.commit([(topic, ProducerRecord::new("x"))]).await;
            assert_eq!(outcome.ok(), (topic == OUTPUTS[0]).then_some(BatchOutcome::Committed));
        }
        let batch = member.pipeline.next_batch(1).await.ok_or("no batch")??;
        assert_eq!(batch.records()[0].offset.get(), 1);
        batch.commit(Vec::<(String, _)>::new()).await?;
        assert_eq!(member.stored().await?, [2, 1, 0]);
        Ok(())
    })
}

/// Removes a member while it processes a batch, and commits that batch and its repetition.
pub fn fence() -> Result<(), SimError> {
    simulate(FeatureLevel::NEWEST, async |mut member| {
        for outcome in [BatchOutcome::Fenced, BatchOutcome::Committed] {
            let batch = member.pipeline.next_batch(1).await.ok_or("no batch")??;
            if outcome == BatchOutcome::Fenced {
                member.client.groups().remove_member(GROUP, &member.description.member_id).await?;
            }
            assert_eq!(batch.commit([(OUTPUTS[0], ProducerRecord::new("x"))]).await?, outcome);
        }
        assert_eq!(member.stored().await?, [1, 1, 0]);
        Ok(())
    })
}

/// Sends a commit to a cluster whose upgrade is not finalized.
pub fn old_level() -> Result<(), SimError> {
    simulate(FeatureLevel::FIVE, async |member| {
        assert_eq!(member.send(member.request(0..1)).await, Err(ErrorCode::InvalidRequest));
        assert_eq!(member.stored().await?, [0, 0, 0]);
        Ok(())
    })
}
