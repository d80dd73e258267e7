//! Bounds the time and the memory that hostile schemas can use.

use std::sync::{Arc, Weak};

use crate::error::RegistryError;
use crate::json::JsonSize;
use crate::large_work::{LargeWork, Turn};
use crate::limits::{FORM_STEPS, LARGE_WORK_BYTES, STEPS_MAX, VALIDATION_STEPS};

/// Bytes of text that count as one step.
const TEXT_BYTES_PER_STEP: usize = 16;

/// Memory of parsed JSON that counts as one step: one list or object.
const TREE_BYTES_PER_STEP: usize = 400;

/// The steps that a request has left.
#[derive(Debug)]
pub struct Budget {
    steps: usize,
    lifeline: Option<Weak<()>>,
    /// The estimated memory of all schemas that were parsed.
    parsed_bytes: usize,
    /// The queue to join when that memory becomes large.
    large_work: Option<Arc<LargeWork>>,
    turn: Option<Turn>,
}

/// A request holds this while it waits for work on another thread. Dropping it ends that work.
#[derive(Debug, Default)]
pub struct Lifeline(Arc<()>);

impl Lifeline {
    /// Returns the budget for the request's schemas. Work with it may block its thread.
    #[must_use]
    pub fn budget(&self, large_work: &Arc<LargeWork>) -> Budget {
        Budget {
            lifeline: Some(Arc::downgrade(&self.0)),
            large_work: Some(Arc::clone(large_work)),
            ..Budget::new()
        }
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self::new()
    }
}

impl Budget {
    /// Returns the budget for work that cannot be cancelled.
    #[must_use]
    pub const fn new() -> Self {
        Self::of(STEPS_MAX)
    }

    pub(crate) const fn of(steps: usize) -> Self {
        Self { steps, lifeline: None, parsed_bytes: 0, large_work: None, turn: None }
    }

    /// Returns the budget for checking all messages of the same request.
    #[must_use]
    pub fn for_messages(&self) -> Self {
        Self { lifeline: self.lifeline.clone(), ..Self::of(VALIDATION_STEPS) }
    }

    /// Runs optional work with steps of its own, so that it cannot make its request fail.
    pub(crate) fn aside<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let steps = std::mem::replace(&mut self.steps, FORM_STEPS);
        let result = work(self);
        self.steps = steps;
        result
    }

    /// Whether no step is left.
    #[must_use]
    pub const fn is_used_up(&self) -> bool {
        self.steps == 0
    }

    pub(crate) fn spend(&mut self, steps: usize) -> Result<(), RegistryError> {
        if let Some(lifeline) = &self.lifeline
            && lifeline.strong_count() == 0
        {
            return Err(self.exhaust("its request has ended"));
        }
        if steps > self.steps {
            return Err(self.exhaust("checking it takes too many steps"));
        }
        self.steps -= steps;
        Ok(())
    }

    /// Counts the memory of a schema before it is parsed. Large work waits for its turn.
    pub(crate) fn reserve(&mut self, bytes: usize) -> Result<(), RegistryError> {
        self.parsed_bytes += bytes;
        if self.parsed_bytes > LARGE_WORK_BYTES && self.turn.is_none() {
            self.turn = self.large_work.as_ref().map(LargeWork::wait_for_turn);
        }
        // The request may have ended meanwhile.
        self.spend(0)
    }

    /// Fails all further steps, so that a costly schema is not skipped like an unreadable one.
    pub(crate) fn exhaust(&mut self, reason: &str) -> RegistryError {
        self.steps = 0;
        RegistryError::invalid(reason)
    }

    /// Pays for parsing JSON, by its length or its tree, whichever costs more.
    pub(crate) fn read_json(&mut self, text: &[u8]) -> Result<JsonSize, RegistryError> {
        let text_steps = 1 + text.len() / TEXT_BYTES_PER_STEP;
        self.spend(text_steps)?;
        let size = JsonSize::of(text);
        self.spend((size.tree_bytes() / TREE_BYTES_PER_STEP).saturating_sub(text_steps))?;
        Ok(size)
    }

    pub(crate) fn read(&mut self, text: &str) -> Result<(), RegistryError> {
        self.spend(1 + text.len() / TEXT_BYTES_PER_STEP)
    }

    /// Parses JSON. The parser rejects more than 127 levels, which bounds every recursion over the
    /// result.
    pub(crate) fn parse(&mut self, text: &str) -> Result<serde_json::Value, RegistryError> {
        let size = self.read_json(text.as_bytes())?;
        self.reserve(text.len() + size.tree_bytes())?;
        serde_json::from_str(text).map_err(RegistryError::invalid)
    }
}
