//! Keeps the member of a Consume stream in its group, also when the coordinator changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_broker::ErrorCode;
use duramen_broker::limits::{MEMBER_REQUESTS_MAX, SESSION_MS};
use duramen_proto::v1;
use duramen_proto::v1::member_request::Request;
use duramen_proto::v1::member_response::Response;
use futures::StreamExt as _;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::Client;
use crate::error::status_of;
use crate::{anywhere, limits};

const SESSION: Duration = Duration::from_millis(SESSION_MS as u64);

/// Returns the status after which the client opens a new stream.
pub(super) fn lost(reason: &str) -> Status {
    let message = format!("{reason}: open a new stream");
    status_of(v1::Error { code: ErrorCode::Unavailable.into(), message, ..v1::Error::default() })
}

/// Returns how long to wait before a retry, or the status that ends the stream.
fn pause_after(error: v1::Error) -> Result<Duration, Status> {
    match error.code() {
        ErrorCode::NotLeader
        | ErrorCode::Unavailable
        | ErrorCode::UnknownOutcome
        | ErrorCode::Deadline
        | ErrorCode::ShuttingDown
        | ErrorCode::Overloaded
        | ErrorCode::DiskFull => {
            Ok(limits::ROUTING_RETRY.max(Duration::from_millis(error.retry_after_ms.into())))
        }
        ErrorCode::UnknownGroup
        | ErrorCode::UnknownMember
        | ErrorCode::StaleMemberEpoch
        | ErrorCode::OffsetBehind => Err(lost(&error.message)),
        _ => Err(status_of(error)),
    }
}

/// A request for the coordinator. Its sender is dropped if the connection breaks.
enum Command {
    Commit(v1::Commit, oneshot::Sender<v1::CommitReply>),
    Leave,
}

pub(super) struct Membership {
    commands: mpsc::Sender<Command>,
    assignments: watch::Receiver<v1::MemberAssignment>,
    acknowledged: watch::Sender<u64>,
    sure_until: watch::Receiver<Instant>,
}

impl Membership {
    /// The future does the work. It completes when the member has left, or has lost its place.
    pub(super) fn join(
        client: &Client,
        join: v1::JoinGroup,
    ) -> (Self, impl Future<Output = Result<(), Status>>) {
        let (commands, received) = mpsc::channel(1);
        let acknowledged = watch::Sender::new(0);
        let keeper = Keeper {
            client,
            join,
            commands: received,
            assignments: watch::Sender::default(),
            acknowledged: acknowledged.subscribe(),
            sure_until: watch::Sender::new(Instant::now()),
            active_at: None,
        };
        let (assignments, sure_until) =
            (keeper.assignments.subscribe(), keeper.sure_until.subscribe());
        (Self { commands, assignments, acknowledged, sure_until }, keeper.run())
    }

    /// Each new connection to a coordinator repeats the assignment. `group_active_at` is always the
    /// earliest known time.
    pub(super) fn assignments(&self) -> watch::Receiver<v1::MemberAssignment> {
        self.assignments.clone()
    }

    pub(super) fn acknowledge(&self, epoch: u64) {
        self.acknowledged.send_replace(epoch);
    }

    /// Waits until no other member can have been given this member's partitions.
    pub(super) async fn sure(&self) {
        drop(self.sure_until.clone().wait_for(|until| Instant::now() < *until).await);
    }

    /// Stores an offset. Returns `false` if the partition was reset or taken away.
    pub(super) async fn commit(
        &self,
        epoch: u64,
        offset: v1::OffsetCommit,
    ) -> Result<bool, Status> {
        loop {
            let (sender, reply) = oneshot::channel();
            let commit = v1::Commit { correlation_id: 0, epoch, offsets: vec![offset.clone()] };
            self.commands
                .send(Command::Commit(commit, sender))
                .await
                .map_err(|_| lost("the member has left"))?;
            let Ok(mut reply) = reply.await else { continue };
            match reply.error.or_else(|| reply.refused.pop()?.error) {
                None => return Ok(true),
                Some(error) if error.code() == ErrorCode::PartitionNotHeld => return Ok(false),
                Some(error) => sleep(pause_after(error)?).await,
            }
        }
    }

    pub(super) async fn leave(&self) {
        drop(self.commands.send(Command::Leave).await);
        self.commands.closed().await;
    }
}

struct Keeper<'a> {
    client: &'a Client,
    /// Has the epoch of the latest assignment.
    join: v1::JoinGroup,
    commands: mpsc::Receiver<Command>,
    assignments: watch::Sender<v1::MemberAssignment>,
    acknowledged: watch::Receiver<u64>,
    sure_until: watch::Sender<Instant>,
    active_at: Option<i64>,
}

/// The state of one stream to a coordinator.
struct Connection {
    /// Heartbeats carry the milliseconds since this time as their sequence.
    opened_at: Instant,
    /// `None` until the first assignment.
    next_beat: Option<Instant>,
    last_commit: u64,
    commits: BTreeMap<u64, oneshot::Sender<v1::CommitReply>>,
    is_leaving: bool,
}

impl Keeper<'_> {
    async fn run(mut self) -> Result<(), Status> {
        loop {
            let mut connection = Connection {
                opened_at: Instant::now(),
                next_beat: None,
                last_commit: 0,
                commits: BTreeMap::new(),
                is_leaving: false,
            };
            let pause = self.connect(&mut connection).await;
            if connection.is_leaving {
                return Ok(());
            }
            sleep(pause?).await;
        }
    }

    /// Serves one stream to the coordinator. Returns the pause before the next one.
    async fn connect(&mut self, connection: &mut Connection) -> Result<Duration, Status> {
        let Client { env, broker, session, account } = self.client;
        let (requests, sent) = mpsc::channel(2 * MEMBER_REQUESTS_MAX);
        let sent = ReceiverStream::new(sent).map(|it| Ok(v1::MemberRequest { request: Some(it) }));
        let mut responses = anywhere::member::stream(
            env,
            Arc::clone(broker),
            session.clone().into(),
            Box::pin(sent),
            account.clone(),
        );
        let mut request = Some(Request::Join(self.join.clone()));
        while request.take().is_none_or(|it| requests.try_send(it).is_ok()) {
            // A new coordinator starts all sessions again.
            let give_up_at = *self.sure_until.borrow() + SESSION;
            let is_open = connection.next_beat.is_some() && !connection.is_leaving;
            let has_room = is_open && connection.commits.len() < MEMBER_REQUESTS_MAX / 2;
            tokio::select! {
                biased;
                () = sleep_until(give_up_at) => return Err(lost("the group has no coordinator")),
                response = responses.next() => match response.transpose()?.and_then(|it| it.response) {
                    Some(Response::Error(error)) => return pause_after(error),
                    Some(response) => self.take(response, connection),
                    None => break,
                },
                () = sleep_until(connection.next_beat.unwrap_or(give_up_at)), if is_open => {
                    request = Some(connection.beat(self.join.epoch));
                }
                Ok(()) = self.acknowledged.changed(), if is_open => {
                    let epoch = *self.acknowledged.borrow_and_update();
                    request = Some(Request::Acknowledge(v1::Acknowledge { epoch }));
                }
                Some(command) = self.commands.recv(), if has_room => {
                    request = Some(connection.request(command, self.join.epoch));
                }
            }
        }
        Ok(limits::ROUTING_RETRY)
    }

    fn take(&mut self, response: Response, connection: &mut Connection) {
        match response {
            Response::Assignment(assignment) => {
                self.join.epoch = assignment.epoch;
                connection.next_beat.get_or_insert_with(Instant::now);
                let times =
                    [self.active_at, assignment.group_active_at, assignment.stream_opened_at];
                self.active_at = times.into_iter().flatten().min();
                self.assignments.send_replace(v1::MemberAssignment {
                    group_active_at: self.active_at,
                    ..assignment
                });
            }
            Response::Heartbeat(reply) => {
                let sent_at = connection.opened_at
                    + Duration::from_millis(reply.sequence).min(connection.opened_at.elapsed());
                self.sure_until.send_replace(
                    sent_at + SESSION.saturating_sub(Duration::from_millis(reply.unsure_ms.into())),
                );
            }
            Response::Commit(reply) => {
                if let Some(sender) = connection.commits.remove(&reply.correlation_id) {
                    drop(sender.send(reply));
                }
            }
            Response::Left(_) | Response::Error(_) => {}
        }
    }
}

impl Connection {
    fn beat(&mut self, epoch: u64) -> Request {
        self.next_beat = Some(Instant::now() + SESSION / 4);
        let sequence = u64::try_from(self.opened_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        Request::Heartbeat(v1::Heartbeat { sequence, epoch })
    }

    fn request(&mut self, command: Command, epoch: u64) -> Request {
        match command {
            Command::Commit(commit, sender) => {
                self.last_commit += 1;
                self.commits.insert(self.last_commit, sender);
                Request::Commit(v1::Commit { correlation_id: self.last_commit, ..commit })
            }
            Command::Leave => {
                self.is_leaving = true;
                Request::Leave(v1::Leave { epoch, returns: false })
            }
        }
    }
}
