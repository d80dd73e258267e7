//! A member of a classic Kafka group that reads the first topic. It joins again after every failed
//! call to the coordinator, and continues at the committed offsets.

use bytes::Bytes;
use duramen_checker::{Commit, CommitAnswer, GroupEvent};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    FindCoordinatorRequest, HeartbeatRequest, JoinGroupRequest, OffsetCommitRequest,
    OffsetFetchRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::{Request, StrBytes};

use super::super::RETRY;
use super::consumer::{Fetcher, PAUSE};
use super::{Links, text};
use crate::simulation::world::World;

const GROUP: &str = "kafka-group";

/// The group's number in the history.
const NUMBER: u32 = 2;

/// Timeout of sessions and rebalances. It is shorter than the timeout of a call, so that joins
/// finish in time, and a member whose fetch hangs is removed before it commits.
const SESSION_MS: i32 = 3_000;

/// The kind of call that shows the progress of the group.
const COMMITS: &str = "commits of a Kafka group";

const ILLEGAL_GENERATION: i16 = 22;
const UNKNOWN_MEMBER_ID: i16 = 25;
const REBALANCE_IN_PROGRESS: i16 = 27;
const MEMBER_ID_REQUIRED: i16 = 79;

/// Runs one member until the load ends.
pub(super) async fn run(world: &World, number: u32) {
    let mut member = Member {
        world,
        number,
        links: Links::new(world, 420 + u64::from(number)),
        coordinator: String::new(),
        id: StrBytes::default(),
        generation: 0,
    };
    world.advance(COMMITS);
    while !world.is_load_over() {
        Box::pin(member.read()).await;
        tokio::time::sleep(RETRY).await;
    }
}

/// A member. Its methods return `None` if it has to join again.
struct Member<'a> {
    world: &'a World,
    number: u32,
    links: Links,
    coordinator: String,
    id: StrBytes,
    generation: i32,
}

impl<'a> Member<'a> {
    /// Joins a generation, and reads the assigned partitions until it ends.
    async fn read(&mut self) -> Option<()> {
        self.find_coordinator().await?;
        let members = self.join().await?;
        let partitions = self.sync(&members).await?;
        let mut fetchers = self.resume(&partitions).await?;
        while !self.world.is_load_over() {
            for fetcher in &mut fetchers {
                let records = fetcher.poll(&mut self.links).await;
                let Some(first) = records.first() else { continue };
                let (key, offsets) = (fetcher.key, first.offset..fetcher.offset);
                self.record(GroupEvent::Delivered { member: self.number, key, offsets });
                self.commit(fetcher).await?;
            }
            self.heartbeat().await?;
            tokio::time::sleep(PAUSE).await;
        }
        Some(())
    }

    fn record(&self, event: GroupEvent) {
        self.world.recorder.with(|history| history.group(NUMBER, event));
    }

    async fn call<R: Request>(&mut self, request: &R, version: i16) -> Option<R::Response> {
        self.links.call(&self.coordinator, request, version).await.ok()
    }

    /// Handles the error code of a response.
    fn check(&mut self, code: i16) -> Option<()> {
        if code == UNKNOWN_MEMBER_ID {
            self.id = StrBytes::default();
        }
        (code == 0).then_some(())
    }

    async fn find_coordinator(&mut self) -> Option<()> {
        let node = self.links.next_node(&self.world.plan);
        let request = FindCoordinatorRequest::default().with_key(text(GROUP));
        let found = self.links.call(&node, &request, 3).await.ok()?;
        self.coordinator = format!("{}:{}", found.host.as_str(), found.port);
        // Asking a silent node in turn would outlast each new session.
        self.links.trusted = Some(self.coordinator.clone());
        self.check(found.error_code)
    }

    /// Joins the group. Returns all members if this one is the leader.
    async fn join(&mut self) -> Option<Vec<JoinGroupResponseMember>> {
        let request = JoinGroupRequest::default()
            .with_group_id(text(GROUP))
            .with_member_id(self.id.clone())
            .with_session_timeout_ms(SESSION_MS)
            .with_rebalance_timeout_ms(SESSION_MS)
            .with_protocol_type(text("simulation"))
            .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("rotating"))]);
        let joined = self.call(&request, 5).await?;
        if matches!(joined.error_code, 0 | MEMBER_ID_REQUIRED) {
            (self.id, self.generation) = (joined.member_id, joined.generation_id);
        }
        self.check(joined.error_code)?;
        Some(joined.members)
    }

    /// Assigns the partitions to `members`, differently in each generation. Returns this member's
    /// assignment, which has one byte for each partition.
    async fn sync(&mut self, members: &[JoinGroupResponseMember]) -> Option<Bytes> {
        let count = u8::try_from(self.world.plan.topics[0].partitions).ok()?;
        let shift = usize::try_from(self.generation).ok()?;
        let assignments = members.iter().enumerate().map(|(place, member)| {
            let partitions = (0..count).skip((place + shift) % members.len());
            SyncGroupRequestAssignment::default()
                .with_member_id(member.member_id.clone())
                .with_assignment(partitions.step_by(members.len()).collect())
        });
        let request = SyncGroupRequest::default()
            .with_group_id(text(GROUP))
            .with_member_id(self.id.clone())
            .with_generation_id(self.generation)
            .with_assignments(assignments.collect());
        let synced = self.call(&request, 3).await?;
        self.check(synced.error_code)?;
        // The keys of the first topic are the numbers of its partitions.
        let keys = synced.assignment.iter().copied().map(u32::from).collect();
        let generation = u64::try_from(self.generation).ok()?;
        self.record(GroupEvent::Claimed { member: self.number, generation, keys });
        Some(synced.assignment)
    }

    /// Returns fetchers that start at the committed offsets.
    async fn resume(&mut self, partitions: &[u8]) -> Option<Vec<Fetcher<'a>>> {
        let request = OffsetFetchRequest::default().with_group_id(text(GROUP)).with_topics(None);
        let asked = self.world.recorder.with(|history| history.mark());
        let found = self.call(&request, 7).await?;
        self.check(found.error_code)?;
        let mut fetchers = Vec::new();
        for &partition in partitions {
            let mut all = found.topics.iter().flat_map(|topic| &topic.partitions);
            let committed = all.find(|it| it.partition_index == i32::from(partition));
            let offset = committed.and_then(|it| u64::try_from(it.committed_offset).ok());
            let fetcher = Fetcher::new(self.world, (0, partition.into()), offset.unwrap_or(0));
            self.record(GroupEvent::Fetched { asked, key: fetcher.key, offset });
            fetchers.push(fetcher);
        }
        Some(fetchers)
    }

    async fn heartbeat(&mut self) -> Option<()> {
        let request = HeartbeatRequest::default()
            .with_group_id(text(GROUP))
            .with_member_id(self.id.clone())
            .with_generation_id(self.generation);
        let code = self.call(&request, 3).await?.error_code;
        self.check(code)
    }

    async fn commit(&mut self, fetcher: &Fetcher<'_>) -> Option<()> {
        let (member, key, offset) = (self.number, fetcher.key, fetcher.offset);
        let generation = u64::try_from(self.generation).ok()?;
        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(fetcher.partition.cast_signed())
            .with_committed_offset(offset.cast_signed());
        let topic = OffsetCommitRequestTopic::default()
            .with_name(text(&self.world.plan.topics[0].name))
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(text(GROUP))
            .with_member_id(self.id.clone())
            .with_generation_id_or_member_epoch(self.generation)
            .with_topics(vec![topic]);
        let asked = self.world.recorder.with(|history| history.mark());
        let response = self.call(&request, 7).await;
        let code = response.and_then(|it| Some(it.topics.first()?.partitions.first()?.error_code));
        let answer = match code {
            Some(0) => CommitAnswer::Accepted,
            Some(ILLEGAL_GENERATION | UNKNOWN_MEMBER_ID | REBALANCE_IN_PROGRESS) => {
                CommitAnswer::Refused
            }
            _ => CommitAnswer::Unknown,
        };
        self.world.note(format_args!("Kafka member {member} commits {key}/{offset}: {answer:?}"));
        if code == Some(0) {
            self.world.advance(COMMITS);
        }
        let commit = Commit { asked, member, generation, key, offset, answer };
        self.record(GroupEvent::Committed(commit));
        // A request without a response may arrive after a later commit and lower the offset. The
        // member therefore joins with a new id, which ends the generation.
        self.check(code.unwrap_or(UNKNOWN_MEMBER_ID))
    }
}
