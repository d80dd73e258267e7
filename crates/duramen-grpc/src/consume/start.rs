//! Checks the first message of a Consume stream.

use std::time::Duration;

use duramen_broker::limits::SESSION_MS;
use duramen_broker::{BrokerError, Operation, Position, Resource};
use duramen_proto::v1;

use super::Client;
use crate::limits;
use crate::translate::{self, invalid};

/// The options of a stream.
pub(super) struct Start {
    position: Position,
    pub(super) records_max: usize,
    pub(super) processing: Duration,
}

impl Start {
    /// Returns the options, and the request that joins the group.
    pub(super) fn check(
        client: &Client,
        wire: v1::ConsumeStart,
    ) -> Result<(Self, v1::JoinGroup), BrokerError> {
        let or = |given: u32, usual: u32| if given == 0 { usual } else { given };
        let processing_ms = or(wire.max_processing_ms, limits::PROCESSING_MS_DEFAULT);
        if !limits::PROCESSING_MS.contains(&processing_ms) {
            let (least, most) = limits::PROCESSING_MS.into_inner();
            return Err(invalid("max_processing_ms", &format!("must be from {least} to {most}")));
        }
        if wire.topics.is_empty() && wire.pattern.is_empty() {
            return Err(invalid("topics", "must not be empty without a pattern"));
        }
        // A member that cannot read would take partitions from the others first.
        for topic in &wire.topics {
            if !topic.starts_with("__") && !duramen_metadata::is_topic_name(topic) {
                return Err(invalid(
                    "topics",
                    "must be names of letters, digits, '.', '_' and '-'",
                ));
            }
            client.session.authorize(Operation::Read, Resource::Topic(topic))?;
        }
        let start = Self {
            position: wire
                .position
                .map_or(Ok(Position::First), |it| translate::position(Some(it)))?,
            records_max: or(wire.max_records, limits::CONSUMED_RECORDS_DEFAULT) as usize,
            processing: Duration::from_millis(processing_ms.into()),
        };
        let random = &client.env.random;
        let join = v1::JoinGroup {
            group: wire.group,
            member_id: format!("{:016x}{:016x}", random.next_u64(), random.next_u64()),
            client: wire.client,
            subscription: Some(v1::Subscription { topics: wire.topics, pattern: wire.pattern }),
            session_ms: SESSION_MS,
            revocation_ms: processing_ms + SESSION_MS,
            ..v1::JoinGroup::default()
        };
        Ok((start, join))
    }

    /// Returns where to start without a committed offset. All records of a new partition are new.
    pub(super) fn position_in(
        &self,
        granted: &v1::GrantedPartition,
        active_at: Option<i64>,
    ) -> Position {
        match (self.position, granted.topic_created_at.zip(active_at)) {
            (Position::Last(_), Some((created, active))) if created >= active => Position::First,
            (position, _) => position,
        }
    }
}
