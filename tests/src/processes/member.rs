//! A member of a consumer group that uses the protocol directly and sends only what a test
//! requests.

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_proto::v1;
use duramen_proto::v1::member_request::Request;
use duramen_proto::v1::member_response::Response;
use futures::channel::mpsc;
use tonic::Streaming;

use super::{Cluster, Outcome, Wire, eventually, refused};

/// Timeout of a response.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// Returns the node that coordinates a group, with its clients.
///
/// # Errors
/// No coordinator is known in time.
pub async fn coordinator(cluster: &Cluster, group: &str) -> Outcome<(u64, Wire)> {
    let request = v1::FindCoordinatorRequest { group: group.to_owned() };
    eventually("a group has a coordinator", async || {
        for address in cluster.addresses() {
            let mut wire = Wire::new(&address);
            if let Ok(found) = wire.groups.find_coordinator(request.clone()).await {
                let node = found.into_inner().coordinator.ok_or("a response without a node")?;
                let wire = Wire::new(&node.address);
                let asked = v1::DescribeGroupRequest { group: group.to_owned(), after: None };
                let coordinates = match wire.groups.clone().describe_group(asked).await {
                    Ok(_) => true,
                    Err(status) => refused(&status)?.code() == v1::ErrorCode::UnknownGroup,
                };
                if coordinates {
                    return Ok((node.id, wire));
                }
            }
        }
        Err("no coordinator yet".into())
    })
    .await
}

/// A group member.
pub struct Member {
    /// The member id.
    pub id: String,
    /// The last assignment received.
    pub told: v1::MemberAssignment,
    requests: mpsc::UnboundedSender<v1::MemberRequest>,
    answers: Streaming<v1::MemberResponse>,
}

impl std::fmt::Debug for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Member").field("id", &self.id).field("told", &self.told).finish()
    }
}

/// Creates a request to join with a session of ten seconds.
fn join_of(group: &str, id: &str, topics: &[&str]) -> v1::JoinGroup {
    v1::JoinGroup {
        group: group.to_owned(),
        member_id: id.to_owned(),
        client: "test".to_owned(),
        subscription: Some(v1::Subscription {
            topics: topics.iter().map(ToString::to_string).collect(),
            pattern: String::new(),
        }),
        ..v1::JoinGroup::default()
    }
}

impl Member {
    /// Joins a group and subscribes to topics.
    ///
    /// # Errors
    /// The request was rejected.
    pub async fn join(cluster: &Cluster, group: &str, id: &str, topics: &[&str]) -> Outcome<Self> {
        Self::join_as(cluster, join_of(group, id, topics)).await
    }

    /// Joins a group and subscribes to all topics that match a pattern.
    ///
    /// # Errors
    /// The request was rejected.
    pub async fn join_matching(
        cluster: &Cluster,
        group: &str,
        id: &str,
        pattern: &str,
    ) -> Outcome<Self> {
        let mut join = join_of(group, id, &[]);
        join.subscription = Some(v1::Subscription { topics: vec![], pattern: pattern.to_owned() });
        Self::join_as(cluster, join).await
    }

    /// Joins a group as a static member.
    ///
    /// # Errors
    /// The request was rejected.
    pub async fn join_static(
        cluster: &Cluster,
        group: &str,
        (id, instance): (&str, &str),
        topics: &[&str],
    ) -> Outcome<Self> {
        let join = join_of(group, id, topics);
        Self::join_as(cluster, v1::JoinGroup { instance_id: instance.to_owned(), ..join }).await
    }

    /// Joins a group with the given session timeout in milliseconds.
    ///
    /// # Errors
    /// The request was rejected.
    pub async fn join_for(
        cluster: &Cluster,
        group: &str,
        (id, session_ms): (&str, u32),
        topics: &[&str],
    ) -> Outcome<Self> {
        let join = join_of(group, id, topics);
        Self::join_as(cluster, v1::JoinGroup { session_ms, ..join }).await
    }

    /// Opens a stream with this first message.
    ///
    /// # Errors
    /// The request was rejected.
    pub async fn join_as(cluster: &Cluster, join: v1::JoinGroup) -> Outcome<Self> {
        let (_, mut wire) = coordinator(cluster, &join.group).await?;
        let (requests, sent) = mpsc::unbounded();
        let id = join.member_id.clone();
        requests.unbounded_send(v1::MemberRequest { request: Some(Request::Join(join)) })?;
        let answers = wire.groups.member(sent).await?.into_inner();
        let mut member = Self { id, told: v1::MemberAssignment::default(), requests, answers };
        member.assigned().await?;
        Ok(member)
    }

    /// Sends a request. If the stream has ended, the next response contains the reason.
    pub fn send(&self, request: Request) {
        drop(self.requests.unbounded_send(v1::MemberRequest { request: Some(request) }));
    }

    /// Returns the next response. Remembers assignments.
    ///
    /// # Errors
    /// The stream ended, or there is no response in time.
    pub async fn answer(&mut self) -> Outcome<Response> {
        let answer = tokio::time::timeout(ANSWER_WITHIN, self.answers.message()).await??;
        let response = answer.and_then(|answer| answer.response).ok_or("the stream ended")?;
        if let Response::Assignment(assignment) = &response
            && assignment.epoch >= self.told.epoch
        {
            self.told = assignment.clone();
        }
        Ok(response)
    }

    /// Waits for the next assignment.
    ///
    /// # Errors
    /// The stream ended.
    pub async fn assigned(&mut self) -> Outcome<&v1::MemberAssignment> {
        loop {
            match self.answer().await? {
                Response::Assignment(_) => return Ok(&self.told),
                Response::Error(error) => return Err(error.message.into()),
                _ => {}
            }
        }
    }

    /// Waits until it has exactly `count` partitions and none to return.
    ///
    /// # Errors
    /// The stream ended.
    pub async fn reads(&mut self, count: usize) -> Outcome<BTreeSet<(String, u32)>> {
        while self.told.granted.len() != count || !self.told.revoked.is_empty() {
            self.assigned().await?;
        }
        Ok(self.partitions())
    }

    /// Returns the partitions that it may read.
    #[must_use]
    pub fn partitions(&self) -> BTreeSet<(String, u32)> {
        let granted = self.told.granted.iter().filter_map(|granted| granted.partition.as_ref());
        granted.map(|partition| (partition.topic.clone(), partition.partition)).collect()
    }

    /// Waits until it has to return partitions. Returns them.
    ///
    /// # Errors
    /// The stream ended.
    pub async fn revoked(&mut self) -> Outcome<BTreeSet<(String, u32)>> {
        while self.told.revoked.is_empty() {
            self.assigned().await?;
        }
        let revoked = self.told.revoked.iter();
        Ok(revoked.map(|partition| (partition.topic.clone(), partition.partition)).collect())
    }

    /// Acknowledges the revocation.
    pub fn give_back(&self) {
        self.send(Request::Acknowledge(v1::Acknowledge { epoch: self.told.epoch }));
    }

    /// Follows its assignments until it has exactly `count` partitions.
    ///
    /// # Errors
    /// The stream ended.
    pub async fn settle(&mut self, count: usize) -> Outcome<BTreeSet<(String, u32)>> {
        loop {
            if !self.told.revoked.is_empty() {
                self.give_back();
            } else if self.told.granted.len() == count {
                return Ok(self.partitions());
            }
            self.assigned().await?;
        }
    }

    /// Sends a heartbeat and waits for the response.
    ///
    /// # Errors
    /// The stream ended.
    pub async fn beat(&mut self, sequence: u64) -> Outcome<Result<v1::HeartbeatReply, v1::Error>> {
        let epoch = self.told.epoch;
        self.send(Request::Heartbeat(v1::Heartbeat { sequence, epoch }));
        loop {
            match self.answer().await? {
                Response::Heartbeat(reply) if reply.sequence == sequence => return Ok(Ok(reply)),
                Response::Error(error) => return Ok(Err(error)),
                _ => {}
            }
        }
    }

    /// Commits an offset with the given epoch. Returns the error code if the commit is rejected.
    ///
    /// # Errors
    /// The stream ended.
    pub async fn commit(
        &mut self,
        (topic, partition): (&str, u32),
        offset: u64,
        epoch: u64,
    ) -> Outcome<Option<v1::ErrorCode>> {
        let partition = v1::TopicPartition {
            topic: topic.to_owned(),
            partition,
            ..v1::TopicPartition::default()
        };
        let offsets =
            vec![v1::OffsetCommit { partition: Some(partition), offset, ..Default::default() }];
        self.send(Request::Commit(v1::Commit { correlation_id: offset, epoch, offsets }));
        loop {
            match self.answer().await? {
                Response::Commit(reply) if reply.correlation_id == offset => {
                    let one = reply.refused.into_iter().find_map(|refused| refused.error);
                    return Ok(reply.error.or(one).map(|error| error.code()));
                }
                Response::Error(error) => return Ok(Some(error.code())),
                _ => {}
            }
        }
    }

    /// Leaves the group and waits for the confirmation.
    ///
    /// # Errors
    /// The stream ended earlier.
    pub async fn leave(mut self, returns: bool) -> Outcome {
        self.send(Request::Leave(v1::Leave { epoch: self.told.epoch, returns }));
        loop {
            match self.answer().await? {
                Response::Left(_) => return Ok(()),
                Response::Error(error) => return Err(error.message.into()),
                _ => {}
            }
        }
    }
}
