//! Removes the records that the settings of their topics no longer keep.

pub(crate) mod compaction;
pub(crate) mod trim;
