//! Deletions that a node derives from settings, and their confirmation.
//!
//! A node's copy of the metadata can be arbitrarily old: it gets no updates while the node is cut off,
//! and it lacks the last commands after a crash. So each such deletion takes three steps:
//!
//! 1. Plan it from the local copy, and fix its bound: an index, an offset or an id.
//! 2. Confirm it (`confirmed`): read the current metadata, and check the plan against it.
//! 3. Execute it, never beyond the bound. The calls that destroy data need the [`Confirmed`] plan.
//!
//! The bound is older than the read, and the settings are at least as new. Everything within the
//! bound was therefore due under settings that were in force, however long the third step takes.
//! `docs/internals/design/deletion.md` lists all deletions.

mod confirmed;
mod objects;
mod records;

pub(crate) use self::confirmed::{Confirmed, Deletion, confirm};
pub(crate) use self::objects::{DeletedTopic, TierTrim};
pub(crate) use self::records::{Compaction, CompactionSettings, Trim};
