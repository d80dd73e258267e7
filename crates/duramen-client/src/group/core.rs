//! The state of a group member and the messages that it sends. It has no I/O except for stopping
//! slots: time is an argument, messages are values, and one lock makes each step atomic.
//!
//! ```text
//!              join                    assignment (epoch 0 → n)
//!   Run ──────────────▶ link open ─────────────────────────────▶ member: heartbeats, commits
//!    ▲                      ▲ link broken: the epoch stays                │
//!    │ next call            └─────────────────────────────────────────────┤
//!   Parked ◀── Left ── Leave(Park) ◀── processing timeout ────────────────┤
//!   Ended  ◀── Left ── Leave(Close) ◀── close ────────────────────────────┘
//! ```
//!
//! Invariants:
//! - A record is returned only while the member runs, its lease is valid, its partition is granted,
//!   and the partition's position has not been reset since.
//! - At most one commit is in flight. A revoked partition is released only when it has no
//!   unprocessed records and no pending or in-flight commit.

mod assignment;
mod commits;
mod hands;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_proto::v1::{self, ErrorCode, member_request, member_response};
use duramen_types::{Offset, TopicPartition};
use futures::task::AtomicWaker;
use tokio::time::Instant;

use super::event::{EventQueue, GroupEvent};
use super::lease::{Lease, Moment};
use super::part::{Part, StartPart};
use crate::consumer::fetcher::Credit;
use crate::{ClientError, GroupOptions, GroupSubscription, NamedPartition, limits};
use commits::Commits;
use commits::is_lost;

/// The state that the consumer wants to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    /// Be a member and read records.
    Run,
    /// Commit processed records and leave the group.
    Leave(Exit),
    /// Stay out of the group until a record is requested.
    Parked,
    /// The consumer has ended.
    Ended,
}

/// Why the member leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exit {
    /// The consumer was closed.
    Close {
        /// Whether the static member will restart, so that it keeps its partitions.
        returns: bool,
    },
    /// Processing a record took too long.
    Park,
}

/// A stream to the coordinator.
#[derive(Debug)]
struct Link {
    join_sent: Instant,
    first_join: Moment,
    /// Whether the member joined with this stream instead of resuming its membership.
    fresh: bool,
    /// Whether the first assignment has arrived.
    answered: bool,
    next_heartbeat: Instant,
    /// Version of the last subscription sent to the coordinator.
    subscribed: u64,
    /// Whether the subscription was changed on this stream.
    subscribing: bool,
    /// The epoch acknowledged since the last heartbeat.
    acknowledged: Option<u64>,
    left_at: Option<Instant>,
}

/// Why a stream ended.
#[derive(Debug)]
pub(super) enum LinkEnd {
    /// The member has left.
    Left,
    /// The coordinator rejected a request.
    Refused(Box<v1::Error>),
}

/// The state of a group member.
#[derive(Debug)]
pub(super) struct Core {
    pub(super) group: Arc<str>,
    pub(super) options: GroupOptions,
    client: String,
    pub(super) parts: BTreeMap<TopicPartition, Part>,
    /// Partitions to release, with the epoch of their revocation.
    revoked: BTreeMap<TopicPartition, u64>,
    pub(super) member_id: String,
    /// The highest epoch of this membership; 0 if not joined.
    pub(super) epoch: u64,
    session: Duration,
    heartbeat: Duration,
    /// How long to wait for responses that the coordinator must first replicate.
    patience: Duration,
    pub(super) lease: Lease,
    subscription: GroupSubscription,
    /// Incremented when the subscription changes.
    subscription_version: u64,
    /// When the subscription began: the local time, and the cluster's time in milliseconds.
    subscribed_at: Option<(Instant, i64)>,
    /// When the group was active before this consumer first joined, by the cluster's time.
    group_active_at: Option<i64>,
    /// The time and subscription version of this membership's first join request. A repeated join
    /// changes neither the session nor the subscription.
    first_join: Option<(Moment, u64)>,
    pub(super) commits: Commits,
    pub(super) intent: Intent,
    link: Option<Link>,
    lives: u64,
    /// Returned records that are unprocessed or wait for an earlier unprocessed one, in all
    /// partitions.
    pub(super) held: usize,
    /// Whether each partition may use only a part of `unprocessed_max`.
    pub(super) limits_partitions: bool,
    /// Whether a partition may have an abandoned record to report. Avoids a scan for each record.
    pub(super) may_have_abandoned: bool,
    /// The error to return from the next call.
    failure: Option<ClientError>,
    rejoin: bool,
    pub(super) events: Arc<EventQueue>,
    waker: Arc<AtomicWaker>,
    credit: Credit,
}

/// The arguments of [`Core::new`].
pub(super) struct NewCore {
    pub(super) group: Arc<str>,
    pub(super) options: GroupOptions,
    pub(super) subscription: GroupSubscription,
    pub(super) client: String,
    pub(super) member_id: String,
    pub(super) patience: Duration,
    pub(super) lease: Lease,
    pub(super) credit: Credit,
    pub(super) waker: Arc<AtomicWaker>,
    pub(super) events: Arc<EventQueue>,
}

impl Core {
    pub(super) fn new(new: NewCore) -> Self {
        Self {
            group: new.group,
            client: new.client,
            parts: BTreeMap::new(),
            revoked: BTreeMap::new(),
            member_id: new.member_id,
            epoch: 0,
            session: new.options.session,
            heartbeat: new.options.session / 4,
            patience: new.patience,
            lease: new.lease,
            subscription: new.subscription,
            subscription_version: 0,
            subscribed_at: None,
            group_active_at: None,
            first_join: None,
            commits: Commits::new(Instant::now()),
            intent: Intent::Run,
            link: None,
            lives: 0,
            held: 0,
            limits_partitions: false,
            may_have_abandoned: false,
            failure: None,
            rejoin: false,
            events: new.events,
            waker: new.waker,
            credit: new.credit,
            options: new.options,
        }
    }

    /// Starts a stream. Returns its first message.
    pub(super) fn join(&mut self, now: Instant) -> v1::MemberRequest {
        let fresh = self.epoch == 0;
        let (first_join, joined_version) =
            *self.first_join.get_or_insert((self.lease.moment(now), self.subscription_version));
        self.link = Some(Link {
            join_sent: now,
            first_join,
            fresh,
            answered: false,
            next_heartbeat: now,
            subscribed: joined_version,
            subscribing: false,
            acknowledged: None,
            left_at: None,
        });
        let millis = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        message(member_request::Request::Join(v1::JoinGroup {
            group: self.group.to_string(),
            member_id: self.member_id.clone(),
            instance_id: self.options.instance_id.clone().unwrap_or_default(),
            client: self.client.clone(),
            rack: self.options.rack.clone(),
            subscription: Some(self.subscription.to_wire()),
            session_ms: millis(self.options.session),
            revocation_ms: millis(self.options.revocation),
            epoch: self.epoch,
        }))
    }

    /// Handles a message of the coordinator. Returns the partitions to start.
    pub(super) fn receive(
        &mut self,
        now: Instant,
        response: v1::MemberResponse,
    ) -> Result<Vec<StartPart>, LinkEnd> {
        match response.response {
            Some(member_response::Response::Assignment(assignment)) => {
                return Ok(self.assigned(now, assignment));
            }
            Some(member_response::Response::Heartbeat(reply)) => {
                let unsure = Duration::from_millis(reply.unsure_ms.into());
                if self.lease.answered(reply.sequence, self.session, unsure) {
                    self.waker.wake();
                }
            }
            Some(member_response::Response::Commit(reply)) => self.committed(now, reply)?,
            Some(member_response::Response::Left(v1::Left {})) => return Err(LinkEnd::Left),
            Some(member_response::Response::Error(error)) => {
                return Err(LinkEnd::Refused(Box::new(error)));
            }
            None => {}
        }
        Ok(Vec::new())
    }

    /// Returns the messages to send now, in this order.
    pub(super) fn drive(&mut self, now: Instant) -> Vec<v1::MemberRequest> {
        self.check_processing(now);
        let mut out = Vec::new();
        let epoch = self.epoch;
        let version = self.subscription_version;
        let Some(link) = self.link.as_mut().filter(|link| link.answered) else { return out };
        if link.left_at.is_some() {
            return out;
        }
        if link.subscribed != version {
            link.subscribed = version;
            link.subscribing = true;
            let subscription = Some(self.subscription.to_wire());
            out.push(message(member_request::Request::Subscribe(v1::Subscribe {
                epoch,
                subscription,
            })));
        }
        if let Some(commit) = self.plan_commit(now) {
            out.push(message(member_request::Request::Commit(commit)));
        }
        if let Some(epoch) = self.plan_acknowledgement() {
            out.push(message(member_request::Request::Acknowledge(v1::Acknowledge { epoch })));
        }
        if let Intent::Leave(exit) = self.intent
            && self.may_leave()
            && let Some(link) = &mut self.link
        {
            link.left_at = Some(now);
            let returns = exit == Exit::Close { returns: true };
            out.push(message(member_request::Request::Leave(v1::Leave { epoch, returns })));
            return out;
        }
        if let Some(link) = self.link.as_mut().filter(|link| now >= link.next_heartbeat) {
            link.next_heartbeat = now + self.heartbeat;
            // Acknowledge again if the coordinator still expects it.
            link.acknowledged = None;
            let sequence = self.lease.sent(now);
            out.push(message(member_request::Request::Heartbeat(v1::Heartbeat {
                sequence,
                epoch,
            })));
        }
        out
    }

    /// When to call `drive` again if nothing else happens.
    pub(super) fn deadline(&self, now: Instant) -> Instant {
        let mut deadline = now + self.heartbeat;
        let mut at = |time: Instant| deadline = deadline.min(time);
        if let Some(silent) = self.silent_at() {
            at(silent);
        }
        if let Some(link) = self.link.as_ref().filter(|link| link.answered) {
            if link.left_at.is_none() {
                at(link.next_heartbeat);
            }
            if let Some(commit) = self.commits.wakes_at(&self.options) {
                at(commit);
            }
        }
        if let Some((_, _, limit)) = self.processing_deadline() {
            at(limit);
        }
        // Overdue work waits for another event.
        if deadline <= now { now + limits::MEMBER_TICK } else { deadline }
    }

    /// When the coordinator counts as silent.
    fn silent_at(&self) -> Option<Instant> {
        let link = self.link.as_ref()?;
        if !link.answered {
            return Some(link.join_sent + self.patience);
        }
        let silence = limits::MEMBER_SILENCE.max(self.session / 4);
        let heartbeat = self.lease.waiting_since().map(|sent| sent + silence);
        let commit = self.commits.waiting_since().map(|sent| sent + self.patience);
        let left = link.left_at.map(|sent| sent + self.patience);
        [heartbeat, commit, left].into_iter().flatten().min()
    }

    /// Whether the coordinator has been silent for too long, so that the stream should be replaced.
    pub(super) fn is_silent(&self, now: Instant) -> bool {
        self.silent_at().is_some_and(|at| now >= at)
    }

    /// Whether the coordinator has responded on the current stream.
    pub(super) fn is_answered(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.answered)
    }

    /// Whether an error code means that the membership is lost. A new subscription may be rejected
    /// as stale because it crossed with a new assignment. In that case, the member reconnects
    /// first.
    pub(super) fn is_over(&self, code: ErrorCode) -> bool {
        let subscribing = self.link.as_ref().is_some_and(|link| link.answered && link.subscribing);
        is_lost(code) && !(subscribing && code == ErrorCode::StaleMemberEpoch)
    }

    /// Handles the end of a stream. The membership may still be valid.
    pub(super) fn link_ended(&mut self) {
        self.link = None;
        self.lease.forget_sent();
        self.commits.link_ended();
    }

    /// Handles the loss of the membership. All uncommitted progress is discarded.
    pub(super) fn lost(&mut self, next_id: String) {
        let lost = self.drop_parts();
        if !lost.is_empty() {
            self.events.push(GroupEvent::Lost(lost));
        }
        self.forget_membership(next_id);
        self.commits.fail(&ClientError::GroupFenced {
            group: Arc::clone(&self.group),
            code: ErrorCode::UnknownMember,
        });
    }

    /// Handles a completed leave.
    pub(super) fn left(&mut self, next_id: String) {
        let parts = self.drop_parts();
        let parked = self.intent == Intent::Leave(Exit::Park);
        if !parts.is_empty() {
            let event = if parked { GroupEvent::Lost } else { GroupEvent::Released };
            self.events.push(event(parts));
        }
        self.forget_membership(next_id);
        self.commits.fail(&ClientError::Closed { what: "group consumer" });
    }

    fn forget_membership(&mut self, next_id: String) {
        self.link = None;
        self.revoked.clear();
        self.epoch = 0;
        self.first_join = None;
        self.lease.end();
        self.member_id = next_id;
        self.intent = match self.intent {
            Intent::Leave(Exit::Close { .. }) => Intent::Ended,
            Intent::Leave(Exit::Park) if !self.rejoin => Intent::Parked,
            Intent::Leave(Exit::Park) => Intent::Run,
            intent => intent,
        };
        if self.intent == Intent::Run {
            self.rejoin = false;
        }
        self.waker.wake();
    }

    fn drop_parts(&mut self) -> Vec<NamedPartition> {
        self.held = 0;
        let parts = std::mem::take(&mut self.parts);
        parts
            .into_values()
            .map(|mut part| {
                part.stop();
                part.name
            })
            .collect()
    }

    /// Ends the consumer after a permanent error.
    pub(super) fn fail(&mut self, error: ClientError) {
        let lost = self.drop_parts();
        if !lost.is_empty() {
            self.events.push(GroupEvent::Lost(lost));
        }
        self.commits.fail(&error);
        self.failure = Some(error);
        self.end();
    }

    /// Ends the consumer without informing the coordinator.
    pub(super) fn end(&mut self) {
        drop(self.drop_parts());
        self.intent = Intent::Ended;
        self.link = None;
        self.lease.end();
        self.commits.fail(&ClientError::Closed { what: "group consumer" });
        self.events.end();
        self.waker.wake();
    }

    /// Takes the error to return before anything else.
    pub(super) fn take_failure(&mut self) -> Option<ClientError> {
        let failure = self.failure.take()?;
        match self.intent {
            Intent::Parked => self.intent = Intent::Run,
            Intent::Leave(Exit::Park) => self.rejoin = true,
            _ => {}
        }
        Some(failure)
    }

    /// Leaves the group after committing the processed records.
    pub(super) fn close(&mut self, returns: bool) {
        match self.intent {
            Intent::Ended => {}
            Intent::Parked => self.end(),
            _ => self.intent = Intent::Leave(Exit::Close { returns }),
        }
    }

    /// Leaves the group and joins again, so that all partitions start at their committed offsets.
    /// The coordinator rejects every commit of this membership that arrives afterwards.
    pub(super) fn restart(&mut self) {
        if self.intent == Intent::Run {
            (self.intent, self.rejoin) = (Intent::Leave(Exit::Park), true);
        }
    }

    pub(super) fn subscribe(&mut self, subscription: GroupSubscription) {
        if self.subscription != subscription {
            self.subscription = subscription;
            self.subscription_version += 1;
            self.subscribed_at = self.subscribed_at.map(|(local, cluster)| {
                let elapsed = i64::try_from(local.elapsed().as_millis()).unwrap_or(0);
                (Instant::now(), cluster.saturating_add(elapsed))
            });
        }
    }

    /// Returns the unprocessed record whose time limit ends first, and the end of that limit.
    fn processing_deadline(&self) -> Option<(&Part, Offset, Instant)> {
        if self.intent != Intent::Run {
            return None;
        }
        let deadlines = self.parts.values().filter_map(|part| {
            let (offset, since) = part.progress.first_unprocessed()?;
            Some((part, offset, since.checked_add(self.options.max_processing)?))
        });
        deadlines.min_by_key(|(_, _, deadline)| *deadline)
    }

    /// Leaves the group if processing a record takes too long.
    fn check_processing(&mut self, now: Instant) {
        let Some((part, offset, deadline)) = self.processing_deadline() else { return };
        if now < deadline {
            return;
        }
        let name = part.name.clone();
        self.failure = Some(ClientError::ProcessingTimeout {
            topic: name.topic,
            partition: name.partition,
            offset,
            after: self.options.max_processing,
        });
        self.intent = Intent::Leave(Exit::Park);
        self.rejoin = false;
        self.waker.wake();
    }
}

fn message(request: member_request::Request) -> v1::MemberRequest {
    v1::MemberRequest { request: Some(request) }
}
