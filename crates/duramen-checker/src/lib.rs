//! Finds anomalies in recorded client histories of a replicated log.
//!
//! A test harness records in a [`History`] what its clients requested and received, along with
//! other observations of the cluster. [`check`] then reports every event that a correct log could
//! not have produced. The rules are those of Jepsen's Kafka checker (`jepsen/tests/kafka.clj`),
//! extended by our own. Queues have their own history and rules, in [`queue`], and so have
//! conditional [`appends`] and [`transactions`].
//!
//! ```text
//! clients ──invoke, complete──▶ ┌─────────┐
//! observers ──────observe─────▶ │ History │ ──check(options)──▶ Report: anomalies, figures
//! dumps, groups, producers ───▶ └─────────┘
//! ```
//!
//! The outcome of an operation without a response is unknown: it may have taken effect, or may
//! still do so. A send with an unknown outcome counts as successful if one of its values was read.
//!
//! There are no transactions: an operation either sends or polls. There are therefore no cycles of
//! writes and reads (G0, G1c), and a *precommitted read* is one that ended before the send of its
//! value started.
//!
//! This crate is independent of Duramen, so it does not share Duramen's mistakes. Except for
//! sorting, every check takes linear time.
//!
//! ```
//! use duramen_checker::{Call, History, Options, Outcome, Placed, Record, check};
//!
//! let mut history = History::default();
//! let send = history.invoke(0, 10, Call::Send(&[(7, 100)]));
//! history.complete(send, 20, Outcome::Sent(&[Placed { offset: Some(0), epoch: 1 }]));
//! history.invoke(1, 30, Call::Assign { keys: &[7], from_start: true });
//! let poll = history.invoke(1, 40, Call::Poll);
//! history.complete(poll, 50, Outcome::Polled(&[Record { key: 7, offset: 0, value: 100 }]));
//! let report = check(&history, &Options::default());
//! assert!(report.is_sound(), "{report}");
//! ```

mod anomaly;
pub mod appends;
mod check;
mod event;
mod group;
mod history;
pub mod queue;
mod report;
pub mod sessions;
pub mod transactions;

pub use anomaly::Anomaly;
pub use check::check;
pub use event::{Commit, CommitAnswer, Entry, GroupEvent, Observation, ProducedBatch, ReplicaDump};
pub use group::{GroupViolation, PartitionAudit};
pub use history::{
    Call, Fate, History, Key, Mark, Micros, OpId, Outcome, Placed, Process, Record, Sent, Value,
};
pub use report::{Figures, Finding, Options, Report};
