//! A worker's unanswered settlements. Combines them into calls, without I/O.
//!
//! Each partition has three lanes, and each lane has one call in flight. A partition without a
//! leader therefore delays no other partition, and a full outbox delays no extension.

use std::collections::{BTreeMap, VecDeque};

use duramen_proto::v1;

use super::message::{Place, count_for_call, settlement_bytes};
use super::{Settled, Settlement};
use crate::{ClientError, limits};

/// What a lane contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Extensions,
    Outcomes,
    /// Outcomes that found the outbox full. They are sent after a delay.
    Deferred,
}

pub(super) type LaneId = (Kind, Place);

#[derive(Debug, Default)]
pub(super) struct Unsent {
    /// No lane is empty.
    lanes: BTreeMap<LaneId, Lane>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Lane {
    settlements: VecDeque<Settlement>,
    /// The number of settlements at the front that are in flight.
    in_flight: usize,
    /// Reduces the size of calls during the search for an invalid settlement.
    limit: Option<usize>,
}

impl Unsent {
    pub(super) fn push(&mut self, kind: Kind, mut settlement: Settlement) {
        let bytes = settlement_bytes(&settlement.wire);
        if bytes > limits::SETTLE_BYTES {
            let error = ClientError::RecordTooLarge { bytes, limit: limits::SETTLE_BYTES };
            settlement = failed(&settlement, &error);
        }
        self.bytes += settlement_bytes(&settlement.wire);
        let lane = self.lanes.entry((kind, settlement.lease.place.clone())).or_default();
        lane.settlements.push_back(settlement);
    }

    pub(super) const fn is_full(&self) -> bool {
        self.bytes >= limits::UNSENT_BYTES
    }

    /// Returns all settlements except extensions.
    pub(super) fn outcomes(&self) -> impl Iterator<Item = &Settlement> {
        let lanes = self.lanes.iter().filter(|((kind, _), _)| *kind != Kind::Extensions);
        lanes.flat_map(|(_, lane)| &lane.settlements)
    }

    /// Discards the extensions that are not in flight.
    pub(super) fn discard_extensions(&mut self) {
        self.lanes.retain(|(kind, _), lane| {
            if *kind == Kind::Extensions {
                lane.settlements.truncate(lane.in_flight);
            }
            !lane.settlements.is_empty()
        });
    }

    /// Starts a call in a lane that has none in flight.
    pub(super) fn next_call(&mut self) -> Option<(LaneId, Vec<v1::Settlement>)> {
        let (id, lane) = self.lanes.iter_mut().find(|(_, lane)| lane.in_flight == 0)?;
        let all = lane.settlements.iter().map(|settlement| &settlement.wire);
        lane.in_flight = count_for_call(all.clone().take(lane.limit.unwrap_or(usize::MAX)));
        Some((id.clone(), all.take(lane.in_flight).cloned().collect()))
    }

    /// Ends a lane's call and passes each of its settlements to `visit`.
    pub(super) fn complete(&mut self, id: &LaneId, mut visit: impl FnMut(Settlement)) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        for settlement in lane.settlements.drain(..std::mem::take(&mut lane.in_flight)) {
            self.bytes -= settlement_bytes(&settlement.wire);
            visit(settlement);
        }
        lane.limit = lane.limit.and_then(|limit| limit.checked_mul(2));
        if lane.settlements.is_empty() {
            self.lanes.remove(id);
        }
    }

    /// Handles a rejected call. One invalid settlement fails a whole call, so calls are halved
    /// until it is alone, and it then becomes a retry. Returns `false`, and changes nothing, if no
    /// handler can have caused the error.
    pub(super) fn isolate(&mut self, id: &LaneId, error: &ClientError) -> bool {
        let Some(lane) = self.lanes.get_mut(id) else { return false };
        if !lane.settlements.iter().take(lane.in_flight).any(Settlement::may_be_invalid) {
            return false;
        }
        if lane.in_flight > 1 {
            lane.limit = Some(std::mem::take(&mut lane.in_flight) / 2);
            return true;
        }
        let mut retry = None;
        self.complete(id, |invalid| retry = Some(failed(&invalid, error)));
        if let Some(retry) = retry {
            self.push(id.0, retry);
            // It keeps its place before the later messages of its series.
            self.lanes.entry(id.clone()).or_default().settlements.rotate_right(1);
        }
        true
    }
}

fn failed(invalid: &Settlement, error: &ClientError) -> Settlement {
    let topic = &*invalid.lease.place.topic;
    tracing::warn!(topic, %error, "the result of a handler was refused; retrying its message");
    invalid.receipt().settled(Settled::retry(format!("invalid result of the handler: {error}")))
}
