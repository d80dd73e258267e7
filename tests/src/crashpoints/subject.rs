//! The interface of the crash-point tests: how to run a trace for some kind of durable data, and
//! what recovery may return.

use std::fmt;

use duramen_env::SimDisk;

/// One kind of durable data with one configuration.
#[derive(Clone, Copy, Debug)]
pub struct Subject {
    /// Its name on command lines.
    pub name: &'static str,
    /// Number of operations per trace.
    pub operations: u64,
    /// Only one in this many points of a trace is tested. Different seeds test different points.
    pub stride: u64,
    /// Whether opening the data writes nothing new, so that a second recovery must leave the same
    /// files as the first.
    pub quiet: bool,
    /// Creates new data on its own disk. The seed determines the trace.
    pub begin: fn(u64) -> Box<dyn Trace>,
}

/// A trace of operations on durable data.
pub trait Trace {
    /// The disk with all the data.
    fn disk(&self) -> &SimDisk;

    /// Runs the next operation.
    fn step(&mut self) -> Step;
}

/// One operation of a trace.
pub struct Step {
    /// The operation's name.
    pub operation: &'static str,
    /// What recovery may return if the power fails during the operation.
    pub during: Box<dyn Expected>,
    /// What recovery may return after the operation.
    pub after: Box<dyn Expected>,
    /// Whether the trace ended with an error, after which a real process would stop.
    pub is_over: bool,
    /// A violation of a guarantee by the operation itself.
    pub violation: Option<Violation>,
}

impl fmt::Debug for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Step").field("operation", &self.operation).finish_non_exhaustive()
    }
}

/// The result of a recovery as text. Equal states have equal texts.
pub type Recovered = String;

/// The content that may be found on a disk.
pub trait Expected {
    /// Opens the data like a starting process and checks the content.
    ///
    /// # Errors
    /// [`Violation`] if the content is not allowed.
    fn recover(&self, disk: &SimDisk) -> Result<Recovered, Violation>;

    /// Opens the data again, writes more, cuts the power and checks that everything is still there.
    ///
    /// # Errors
    /// [`Violation`] if the data is unusable or something was lost.
    fn check_usable(&self, disk: &SimDisk) -> Result<(), Violation>;
}

/// How a guarantee was violated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ViolationKind {
    /// Acknowledged data was lost.
    Lost,
    /// Data exists that was never written or was removed.
    Changed,
    /// A power failure or a failed call was reported as damage, or the data could not be opened.
    Refused,
    /// A second recovery had another result.
    Unstable,
}

/// A violation of a guarantee.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The kind of violation.
    pub kind: ViolationKind,
    /// A description of what was found.
    pub what: String,
}

impl Violation {
    /// Acknowledged data was lost.
    pub fn lost(what: impl fmt::Display) -> Self {
        Self { kind: ViolationKind::Lost, what: what.to_string() }
    }

    /// Data exists that should not exist.
    pub fn changed(what: impl fmt::Display) -> Self {
        Self { kind: ViolationKind::Changed, what: what.to_string() }
    }

    /// The data could not be opened or was reported as damaged.
    pub fn refused(what: impl fmt::Display) -> Self {
        Self { kind: ViolationKind::Refused, what: what.to_string() }
    }
}

/// Formats an error with all its causes in one line.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text.push_str(&format!(": {error}"));
        source = error.source();
    }
    text
}
