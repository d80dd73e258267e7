//! Bounds the time and the memory that hostile schemas can use.

use crate::error::RegistryError;
use crate::limits::STEPS_MAX;

/// Bytes of text that count as one step.
const TEXT_BYTES_PER_STEP: usize = 16;

/// The steps that a request has left.
#[derive(Debug)]
pub(crate) struct Budget(usize);

impl Budget {
    pub(crate) const fn new() -> Self {
        Self(STEPS_MAX)
    }

    pub(crate) const fn of(steps: usize) -> Self {
        Self(steps)
    }

    pub(crate) fn spend(&mut self, steps: usize) -> Result<(), RegistryError> {
        let left = self.0.checked_sub(steps);
        self.0 = left.unwrap_or(0);
        left.map(drop).ok_or_else(|| RegistryError::invalid("checking it takes too many steps"))
    }

    pub(crate) fn read(&mut self, text: &str) -> Result<(), RegistryError> {
        self.spend(1 + text.len() / TEXT_BYTES_PER_STEP)
    }

    /// Parses JSON. The parser rejects more than 127 levels, which bounds every recursion over the
    /// result.
    pub(crate) fn parse(&mut self, text: &str) -> Result<serde_json::Value, RegistryError> {
        self.read(text)?;
        serde_json::from_str(text).map_err(RegistryError::invalid)
    }
}
