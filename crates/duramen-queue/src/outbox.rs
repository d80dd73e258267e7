//! The replicated state of a partition's unsent outputs. Their records stay in the ledger entries.

use std::collections::{BTreeMap, VecDeque};

use duramen_record::PlainRecord;
use duramen_types::{LedgerEntry, ProducerId, Sequence, TopicPartition};

use crate::format::{Change, Place, RouteChange};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Outbox {
    pub(crate) routes: BTreeMap<TopicPartition, Route>,
    /// Size of all unsent outputs.
    pub(crate) bytes: u64,
}

/// An output, as its ledger entry has it.
#[derive(Clone, Debug)]
pub(crate) struct Outgoing {
    pub(crate) record: PlainRecord,
    /// Whether it is only for its [`Owner`](crate::private::Owner).
    pub(crate) is_private: bool,
}

impl From<Outgoing> for RouteChange {
    fn from(Outgoing { record, is_private }: Outgoing) -> Self {
        if is_private { Self::PrivateOutput(record.into()) } else { Self::Output(record.into()) }
    }
}

/// The outputs for one destination, and the idempotent producer that sends them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Route {
    /// The producer id, and the sequence number of the first unsent output.
    pub(crate) producer: Option<(ProducerId, Sequence)>,
    /// The entries with unsent outputs, oldest first.
    pub(crate) unsent: VecDeque<Place>,
    /// Number of those entries that the current request covers; 0 if there is no request.
    pub(crate) sending: usize,
    /// Size of the unsent outputs.
    pub(crate) bytes: u64,
}

impl Outbox {
    /// Applies a change. An `Output` must be converted to `Unsent` first, because only the caller
    /// knows its entry.
    pub(crate) fn apply(&mut self, destination: TopicPartition, change: &RouteChange) {
        let route = self.routes.entry(destination).or_default();
        match *change {
            RouteChange::Unsent(place) => {
                let same_entry = route.unsent.pop_back_if(|last| last.entry == place.entry);
                let before = same_entry.map_or(0, |last| last.bytes);
                let bytes = before.saturating_add(place.bytes);
                route.unsent.push_back(Place { bytes, ..place });
                self.bytes += u64::from(bytes - before);
                route.bytes += u64::from(bytes - before);
            }
            RouteChange::Producer(id, sequence) => route.producer = Some((id, sequence)),
            RouteChange::Send(entries) => route.sending = entries.min(route.unsent.len()),
            RouteChange::Sent(records) => {
                let sent = bytes_of(route.unsent.drain(..std::mem::take(&mut route.sending)));
                self.bytes -= sent;
                route.bytes -= sent;
                route.producer = route.producer.map(|(id, next)| (id, next.advance(records)));
            }
            RouteChange::Delete => {
                self.bytes -= bytes_of(route.unsent.drain(..));
                self.routes.remove(&destination);
            }
            RouteChange::Output(_) | RouteChange::PrivateOutput(_) => {}
        }
    }

    pub(crate) fn oldest_entry(&self) -> Option<LedgerEntry> {
        self.routes.values().filter_map(|route| Some(route.unsent.front()?.entry)).min()
    }

    /// Returns the changes that rebuild this outbox.
    pub(crate) fn snapshot(&self) -> impl Iterator<Item = Change> {
        self.routes.iter().flat_map(|(destination, route)| {
            let unsent = route.unsent.iter().copied().map(RouteChange::Unsent);
            unsent
                .chain(route.producer.map(|(id, sequence)| RouteChange::Producer(id, sequence)))
                .chain([RouteChange::Send(route.sending)])
                .map(|change| Change::Route(*destination, change))
        })
    }
}

fn bytes_of(places: impl Iterator<Item = Place>) -> u64 {
    places.map(|place| u64::from(place.bytes)).sum()
}
