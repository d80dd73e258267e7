//! Records the requests of clients and their outcomes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};

use duramen_checker::{Call, Fate, History, Key, Micros, OpId, Outcome, Process, Record, Value};
use tokio::time::Instant;

/// The next value. All recorders share it, so that two loads of a topic never send the same one.
static NEXT_VALUE: AtomicU64 = AtomicU64::new(1);

/// The next process number. Lower numbers are for producers that are numbered by their partition.
static NEXT_PROCESS: AtomicU32 = AtomicU32::new(100_000);

/// Returns the simulated time on a simulated host, and otherwise the time since the first call.
#[must_use]
pub fn now() -> Micros {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    let elapsed = turmoil::sim_elapsed().unwrap_or_else(|| START.elapsed());
    Micros::try_from(elapsed.as_micros()).unwrap_or(Micros::MAX)
}

/// Counters of a history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Acknowledged records.
    pub acknowledged: u64,
    /// Records with an unknown outcome, including those in flight.
    pub unknown: u64,
    /// Rejected records.
    pub refused: u64,
    /// Records read, including repeated ones.
    pub read: u64,
}

/// A history shared by several clients. Clones write to the same history.
#[derive(Clone, Debug, Default)]
pub struct Recorder(Arc<Mutex<State>>);

#[derive(Clone, Debug, Default)]
struct State {
    history: History,
    read: u64,
    /// For each key, when the latest of its acknowledged records was sent.
    served: BTreeMap<Key, Micros>,
}

/// A send without an outcome yet.
#[derive(Clone, Copy, Debug)]
pub struct PendingSend {
    pub(crate) op: OpId,
    pub(crate) key: Key,
    /// The value to send.
    pub value: Value,
    at: Micros,
}

impl Recorder {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a process number for a new client.
    pub(crate) fn new_process() -> Process {
        NEXT_PROCESS.fetch_add(1, Ordering::Relaxed)
    }

    /// Gives access to the history.
    pub fn with<T>(&self, act: impl FnOnce(&mut History) -> T) -> T {
        act(&mut self.lock().history)
    }

    /// Returns an independent copy.
    #[must_use]
    pub fn snapshot(&self) -> Self {
        Self(Arc::new(Mutex::new(self.lock().clone())))
    }

    /// Counts the records.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let state = self.lock();
        let mut counts = Counts { read: state.read, ..Counts::default() };
        for sent in state.history.sent() {
            match sent.fate {
                Fate::Acknowledged(_) => counts.acknowledged += 1,
                Fate::Failed => counts.refused += 1,
                Fate::Unknown => counts.unknown += 1,
            }
        }
        counts
    }

    /// Returns whether a record that was sent at or after `since` has been acknowledged.
    pub(crate) fn is_served(&self, key: Key, since: Micros) -> bool {
        self.lock().served.get(&key).is_some_and(|sent| *sent >= since)
    }

    /// Chooses a new value and records that it is being sent.
    #[must_use]
    pub fn begin_send(&self, process: Process, key: Key) -> PendingSend {
        let (value, at) = (NEXT_VALUE.fetch_add(1, Ordering::Relaxed), now());
        let op = self.lock().history.invoke(process, at, Call::Send(&[(key, value)]));
        PendingSend { op, key, value, at }
    }

    /// Records the outcome of a send.
    pub fn end_send(&self, send: PendingSend, fate: Fate) {
        let mut state = self.lock();
        let outcome = match &fate {
            Fate::Acknowledged(placed) => {
                let served = state.served.entry(send.key).or_default();
                *served = send.at.max(*served);
                Outcome::Sent(std::slice::from_ref(placed))
            }
            Fate::Failed => Outcome::Failed,
            Fate::Unknown => Outcome::Unknown,
        };
        state.history.complete(send.op, now(), outcome);
    }

    /// Adds the result of a poll to the history.
    pub(super) fn end_poll(&self, poll: OpId, records: &[Record]) {
        let mut state = self.lock();
        state.history.complete(poll, now(), Outcome::Polled(records));
        state.read += records.len() as u64;
    }
}
