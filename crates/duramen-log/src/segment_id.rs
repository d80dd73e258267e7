//! The id that ties frames and indexes to their segment.

use std::fmt;

/// A random id, renewed for each use of a file, so that old frames in a reused file are not valid.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentId(pub(crate) [u8; 16]);

impl fmt::Debug for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}
