//! The requests of clients and their outcomes, in the order in which they happened.

use std::fmt;
use std::ops::Range;

use crate::event::{
    AnsweredWatermark, Commit, GroupEvent, InGroup, Observation, Observed, Produced, ProducedBatch,
    ReplicaDump,
};

/// A partition. The harness assigns the numbers.
pub type Key = u32;
/// The content of a record. Must be unique within its key.
pub type Value = u64;
/// A client: a producer, a consumer, or both. Its polls are sequential.
pub type Process = u32;
/// Microseconds since a moment that is the same for the whole history.
pub type Micros = u64;

/// Placeholder for an unknown offset.
const UNKNOWN_OFFSET: u64 = u64::MAX;

/// An operation of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OpId(pub(crate) usize);

impl fmt::Display for OpId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "op {}", self.0)
    }
}

/// A moment in a history. Events recorded later happened later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark(pub(crate) u64);

/// A client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call<'a> {
    /// Store these values, in this order for each key.
    Send(&'a [(Key, Value)]),
    /// Return the next records.
    Poll,
    /// Read only these keys from now on.
    Assign {
        /// The keys.
        keys: &'a [Key],
        /// Whether to start at the first retained record instead of the last position of the
        /// process or its group.
        from_start: bool,
    },
    /// Read the keys that the group assigns, out of these, from now on.
    Subscribe(&'a [Key]),
    /// Continue reading this key at another position.
    Seek(Key),
    /// The client crashed. Another client continues under the same number.
    Crash,
}

/// Where a value was stored, according to the acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placed {
    /// The offset, if the acknowledgement contained it.
    pub offset: Option<u64>,
    /// The leader's epoch; 0 if the acknowledgement did not contain it.
    pub epoch: u64,
}

/// A record that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// Its key.
    pub key: Key,
    /// Its offset.
    pub offset: u64,
    /// Its value.
    pub value: Value,
}

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome<'a> {
    /// All values of the send are stored. The places are in the order of the call.
    Sent(&'a [Placed]),
    /// The records that the poll returned, in this order for each key. Also used for a poll that
    /// returned records and then failed.
    Polled(&'a [Record]),
    /// Any other request succeeded.
    Done,
    /// The request had no effect and never will.
    Failed,
    /// The request may have taken effect, or may still do so. After an unknown send, the order of
    /// earlier and later sends is not checked, as after a crash. The same applies to polls.
    Unknown,
}

/// The outcome of a value that was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It is stored.
    Acknowledged(Placed),
    /// It is not stored.
    Failed,
    /// It may or may not be stored, or the producer is still waiting.
    Unknown,
}

/// A value that was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sent {
    /// The operation.
    pub op: OpId,
    /// Its process.
    pub process: Process,
    /// The key.
    pub key: Key,
    /// The value.
    pub value: Value,
    /// Its outcome.
    pub fate: Fate,
    /// When it was sent.
    pub invoked: Micros,
    /// When its producer learned the outcome.
    pub completed: Option<Micros>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Send,
    Poll,
    Assign { from_start: bool },
    Subscribe,
    Seek,
    Crash,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Ok,
    Failed,
    Unknown,
}

/// An operation. Its data is in the array that belongs to its kind.
#[derive(Clone, Debug)]
pub(crate) struct Op {
    pub(crate) process: Process,
    pub(crate) kind: Kind,
    pub(crate) end: End,
    pub(crate) invoked: Micros,
    pub(crate) completed: Option<Micros>,
    pub(crate) began: Mark,
    pub(crate) ended: Mark,
    pub(crate) payload: Range<usize>,
}

/// A value of a send.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pair {
    pub(crate) key: Key,
    pub(crate) value: Value,
    offset: u64,
    pub(crate) epoch: u64,
}

impl Pair {
    /// Returns the acknowledged offset, if it is known.
    pub(crate) fn offset(&self) -> Option<u64> {
        (self.offset != UNKNOWN_OFFSET).then_some(self.offset)
    }
}

/// The events of a test run in the order of recording. If a send is recorded after the response to
/// another one, it must have been sent after this response. Clients in several threads therefore
/// share one history behind a lock.
///
/// A process may have several sends in flight. They are ordered by the time of their call.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub(crate) ops: Vec<Op>,
    pub(crate) pairs: Vec<Pair>,
    pub(crate) records: Vec<Record>,
    pub(crate) keys: Vec<Key>,
    pub(crate) rebalanced: Vec<(usize, Key)>,
    pub(crate) watermarks: Vec<AnsweredWatermark>,
    pub(crate) observed: Vec<Observed>,
    pub(crate) dumps: Vec<ReplicaDump>,
    pub(crate) groups: Vec<InGroup>,
    pub(crate) produced: Vec<Produced>,
    now: u64,
}

impl History {
    /// Records a client's request. It has an unknown outcome until [`History::complete`] is called.
    pub fn invoke(&mut self, process: Process, time: Micros, call: Call<'_>) -> OpId {
        let (kind, payload) = match call {
            Call::Send(values) => {
                let pair =
                    |&(key, value): &_| Pair { key, value, offset: UNKNOWN_OFFSET, epoch: 0 };
                (Kind::Send, append(&mut self.pairs, values.iter().map(pair)))
            }
            Call::Poll => (Kind::Poll, 0..0),
            Call::Assign { keys, from_start } => {
                (Kind::Assign { from_start }, append(&mut self.keys, keys.iter().copied()))
            }
            Call::Subscribe(keys) => {
                (Kind::Subscribe, append(&mut self.keys, keys.iter().copied()))
            }
            Call::Seek(key) => (Kind::Seek, append(&mut self.keys, [key])),
            Call::Crash => (Kind::Crash, 0..0),
        };
        let began = self.next();
        let op = Op {
            process,
            kind,
            end: End::Unknown,
            invoked: time,
            completed: None,
            began,
            ended: Mark(u64::MAX),
            payload,
        };
        self.ops.push(op);
        OpId(self.ops.len() - 1)
    }

    /// Records the outcome of a request.
    ///
    /// # Panics
    /// If the operation already has an outcome, or the outcome does not fit the request. Both are
    /// defects of the harness.
    pub fn complete(&mut self, op: OpId, time: Micros, outcome: Outcome<'_>) {
        let ended = self.next();
        let op = &mut self.ops[op.0];
        assert!(op.completed.is_none(), "the operation already has an outcome");
        op.completed = Some(time);
        op.ended = ended;
        match outcome {
            Outcome::Sent(placed) => {
                assert_eq!(op.kind, Kind::Send, "only a send can have this outcome");
                let pairs = &mut self.pairs[op.payload.clone()];
                assert_eq!(pairs.len(), placed.len(), "one place for each value");
                for (pair, placed) in pairs.iter_mut().zip(placed) {
                    pair.offset = placed.offset.unwrap_or(UNKNOWN_OFFSET);
                    pair.epoch = placed.epoch;
                }
            }
            Outcome::Polled(records) => {
                assert_eq!(op.kind, Kind::Poll, "only a poll returns records");
                op.payload = append(&mut self.records, records.iter().copied());
            }
            Outcome::Done => {
                let has_more = matches!(op.kind, Kind::Send | Kind::Poll);
                assert!(!has_more, "sends and polls have their own outcomes");
            }
            Outcome::Failed | Outcome::Unknown => {}
        }
        op.end = match outcome {
            Outcome::Failed => End::Failed,
            Outcome::Unknown => End::Unknown,
            Outcome::Sent(_) | Outcome::Polled(_) | Outcome::Done => End::Ok,
        };
    }

    /// Records that the group assigned or revoked the key during this poll. The records of this key
    /// may then be skipped or repeated.
    pub fn rebalanced(&mut self, poll: OpId, key: Key) {
        self.rebalanced.push((poll.0, key));
    }

    /// Records the high watermark that the response to a poll contained: the offset after the last
    /// readable record of the key.
    pub fn answered_watermark(&mut self, poll: OpId, key: Key, high_watermark: u64) {
        self.watermarks.push(AnsweredWatermark { op: poll.0, key, high_watermark });
    }

    /// Records an observation of a key.
    pub fn observe(&mut self, observer: u32, key: Key, what: Observation) {
        let mark = self.next();
        self.observed.push(Observed { mark, observer, key, what });
    }

    /// Records the entries that a replica has on disk. The time of the dump does not matter,
    /// because committed entries never change.
    pub fn dump(&mut self, dump: ReplicaDump) {
        self.dumps.push(dump);
    }

    /// Records an event in a consumer group.
    pub fn group(&mut self, group: u32, event: GroupEvent) {
        let mark = self.next();
        self.groups.push(InGroup { mark, group, event });
    }

    /// Records a batch that is in the log at the end. The harness must record all batches of a log,
    /// in any order.
    pub fn stored_batch(&mut self, batch: ProducedBatch) {
        self.produced.push(Produced { is_stored: true, batch });
    }

    /// Records an acknowledgement of a batch. Call it once for each acknowledgement.
    pub fn acknowledged_batch(&mut self, batch: ProducedBatch) {
        self.produced.push(Produced { is_stored: false, batch });
    }

    /// Appends another history, whose events all happened after this one.
    pub fn extend(&mut self, later: Self) {
        let (ops, mark) = (self.ops.len(), self.now);
        let later_mark = |at: Mark| Mark(at.0.saturating_add(mark));
        for mut op in later.ops {
            let shift = match op.kind {
                Kind::Send => self.pairs.len(),
                Kind::Poll => self.records.len(),
                _ => self.keys.len(),
            };
            op.payload = op.payload.start + shift..op.payload.end + shift;
            (op.began, op.ended) = (later_mark(op.began), later_mark(op.ended));
            self.ops.push(op);
        }
        self.pairs.extend(later.pairs);
        self.records.extend(later.records);
        self.keys.extend(later.keys);
        self.rebalanced.extend(later.rebalanced.into_iter().map(|(op, key)| (op + ops, key)));
        for mut answer in later.watermarks {
            answer.op += ops;
            self.watermarks.push(answer);
        }
        for mut seen in later.observed {
            seen.mark = later_mark(seen.mark);
            self.observed.push(seen);
        }
        for mut one in later.groups {
            one.mark = later_mark(one.mark);
            match &mut one.event {
                GroupEvent::Committed(Commit { asked, .. }) | GroupEvent::Fetched { asked, .. } => {
                    *asked = later_mark(*asked)
                }
                _ => {}
            }
            self.groups.push(one);
        }
        self.dumps.extend(later.dumps);
        self.produced.extend(later.produced);
        self.now += later.now;
    }

    /// Returns the current moment.
    #[must_use]
    pub const fn mark(&self) -> Mark {
        Mark(self.now)
    }

    /// Returns all values that were sent, in the order of sending.
    pub fn sent(&self) -> impl Iterator<Item = Sent> + '_ {
        let sends = self.ops.iter().enumerate().filter(|(_, op)| op.kind == Kind::Send);
        sends.flat_map(|(id, op)| {
            self.pairs[op.payload.clone()].iter().map(move |pair| {
                let placed = Placed { offset: pair.offset(), epoch: pair.epoch };
                Sent {
                    op: OpId(id),
                    process: op.process,
                    key: pair.key,
                    value: pair.value,
                    fate: match op.end {
                        End::Ok => Fate::Acknowledged(placed),
                        End::Failed => Fate::Failed,
                        End::Unknown => Fate::Unknown,
                    },
                    invoked: op.invoked,
                    completed: op.completed,
                }
            })
        })
    }

    /// Returns the number of recorded operations.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.ops.len()
    }

    /// Returns whether no operation was recorded.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    const fn next(&mut self) -> Mark {
        self.now += 1;
        Mark(self.now)
    }
}

/// Appends elements to an array and returns their range.
fn append<T>(array: &mut Vec<T>, more: impl IntoIterator<Item = T>) -> Range<usize> {
    let start = array.len();
    array.extend(more);
    start..array.len()
}
